"""The minimal permissions for tasks, as the reference lists them: together they suffice, and each one is needed."""

import os
import runpy
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

import kafkalite
from kafkalite.errors import StoreFullError, StorePermissionError
from kafkalite.tasks import TaskFailedError, TaskNotFoundError

SHOP = """
import os
from datetime import timedelta
from kafkalite.tasks import Tasks

app = Tasks({target!r}, config={config!r}, result_ttl=timedelta(days=int(os.environ.get("SHOP_TTL_DAYS", 7))))

@app.task
def first(text: str) -> str:
    return text[0]

@app.task
def noise(text: str) -> bytes:
    return os.urandom(200_000)

if __name__ == "__main__":
    app.run(burst=True)
"""
LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.username": "shop", "sasl.password": "secret"}
LARGE_TEXT = "x" * 1000
"""As an argument, this gets a record of its own."""

# A right is an operation, and "group", "cluster", or a topic's name without the prefix.
OPEN = {"DESCRIBE *", "DESCRIBE_CONFIGS *"}
ENQUEUE = OPEN | {"WRITE queue.*", "WRITE unfinished", "WRITE arguments"}
UNIQUE = ENQUEUE | {"READ keys", "WRITE keys", "READ unfinished", "READ arguments"}
READ_RESULTS = OPEN | {"READ unfinished", "READ successful", "READ failed", "READ keys"}
CHANGE = ENQUEUE - {"WRITE arguments"}
CANCEL = CHANGE | {"READ unfinished", "WRITE failed", "WRITE keys"}
RETRY = CHANGE | {"READ unfinished", "READ successful", "READ failed", "READ arguments", "WRITE failed"}
COUNT = OPEN | {"READ unfinished", "READ failed"}
MAKE_ROOM = ENQUEUE | {"READ successful", "READ arguments", "DELETE successful", "ALTER cluster"}
WORK = {"READ *", "WRITE *", "CREATE *", "ALTER_CONFIGS *", "READ group"}


def acl_of(right: str) -> kafkalite.Acl:
    operation: Any
    operation, resource = right.split()
    if resource == "cluster":
        return kafkalite.Acl("User:shop", operation, "CLUSTER", "kafka-cluster")
    if resource == "group":
        return kafkalite.Acl("User:shop", operation, "GROUP", "tasks")
    if resource.endswith("*"):
        return kafkalite.Acl("User:shop", operation, "TOPIC", f"tasks.{resource[:-1]}", "PREFIXED")
    return kafkalite.Acl("User:shop", operation, "TOPIC", f"tasks.{resource}")


def load_shop(path: Path, target: str, config: dict[str, str]) -> Any:
    path.parent.mkdir()
    path.write_text(SHOP.format(target=target, config=config))
    return SimpleNamespace(**runpy.run_path(str(path), run_name="shop"))


@pytest.fixture
def owner(tmp_path: Path) -> Iterator[Any]:
    """The application on the store's file, where no ACL applies."""
    shop = load_shop(tmp_path / "owner" / "shop.py", str(tmp_path / "jobs.klite"), {})
    with closing(shop.app):
        shop.app.task_store.topics.queue("default", "normal")
        shop.app.store.admin.add_user("shop", "secret")
        yield shop


@pytest.fixture
def client(owner: Any, tmp_path: Path) -> Iterator[Any]:
    """The same application as a user of a server. It connects on first use."""
    with kafkalite.serve(owner.app.store, port=0) as server:
        shop = load_shop(tmp_path / "client" / "shop.py", f"kafka://{server.bootstrap}", LOGIN)
        with closing(shop.app):
            yield shop


def enqueue(owner: Any, client: Any) -> None:
    client.first.enqueue(LARGE_TEXT)
    client.first.using(run_after=timedelta(hours=1)).enqueue("later")

    assert owner.app.counts()["READY"] == 2


def enqueue_unique(owner: Any, client: Any) -> None:
    task = client.first.using(unique="key")

    assert task.enqueue(LARGE_TEXT).id == task.enqueue(LARGE_TEXT).id
    assert owner.app.counts()["READY"] == 1


def read_results(owner: Any, client: Any) -> None:
    successful = owner.first.enqueue(LARGE_TEXT)
    failed = owner.first.enqueue("")
    owner.app.run_due()
    waiting = owner.first.using(unique="key").enqueue("a")

    assert client.app.get_result(successful.id).get() == "x"
    with pytest.raises(TaskFailedError):
        client.app.get_result(failed.id).get()
    with pytest.raises(TimeoutError, match="is waiting for"):
        client.app.get_result(waiting.id).get(timeout=0.05)
    with pytest.raises(TaskNotFoundError):
        client.app.get_result("unknown").get()


def cancel(owner: Any, client: Any) -> None:
    delayed = owner.first.using(run_after=timedelta(hours=1)).enqueue(LARGE_TEXT)
    running = owner.app.task_store.unfinished(owner.first.enqueue("a").id)
    owner.app.task_store.save(running, replace(running.state, status="RUNNING", worker_ids=["worker"]))

    assert client.app.get_result(delayed.id).cancel()
    assert client.app.get_result(running.state.id).cancel()


def retry(owner: Any, client: Any) -> None:
    result = owner.first.enqueue(LARGE_TEXT)
    result.cancel()

    client.app.get_result(result.id).retry()

    assert result.status == "READY"


def count(owner: Any, client: Any) -> None:
    owner.first.enqueue("a")
    owner.first.enqueue("")
    owner.app.run_due()
    owner.first.enqueue("b")

    assert client.app.counts() == {"READY": 1, "RUNNING": 0, "SUCCESSFUL": 1, "FAILED": 1}


def make_room(owner: Any, client: Any) -> None:
    owner.app.store.alter(max_store_bytes=16 << 20)
    for _ in range(24):
        owner.noise.enqueue(LARGE_TEXT)
    owner.app.run_due()
    count_before = owner.app.counts()["SUCCESSFUL"]

    client.first.enqueue(LARGE_TEXT)

    assert owner.app.counts()["SUCCESSFUL"] < count_before


def work(owner: Any, client: Any) -> None:
    """Run a pool that must create two topics of its queue, and apply a new `result_ttl`."""
    successful = owner.first.using(unique="key").enqueue(LARGE_TEXT)
    failed = owner.first.enqueue("")
    environment = os.environ | {"SHOP_TTL_DAYS": "8"}

    pool = subprocess.run(
        [sys.executable, client.__file__], env=environment, capture_output=True, text=True, timeout=60, check=False
    )

    if pool.returncode != 0 and "StorePermissionError" in pool.stderr:
        raise StorePermissionError(pool.stderr)
    assert pool.returncode == 0, pool.stderr
    assert "the pool cannot" not in pool.stderr
    assert successful.status == "SUCCESSFUL"
    assert failed.status == "FAILED"


Action = Callable[[Any, Any], None]
RIGHTS: dict[Action, set[str]] = {
    enqueue: ENQUEUE,
    enqueue_unique: UNIQUE,
    read_results: READ_RESULTS,
    cancel: CANCEL,
    retry: RETRY,
    count: COUNT,
    make_room: MAKE_ROOM,
    work: WORK,
}


@pytest.mark.parametrize("action", RIGHTS)
def test_the_listed_rights_suffice(owner: Any, client: Any, action: Action) -> None:
    owner.app.store.admin.add_acls(*map(acl_of, RIGHTS[action]))

    action(owner, client)


@pytest.mark.full
@pytest.mark.parametrize(
    ("action", "missing"),
    [(action, right) for action, rights in RIGHTS.items() for right in sorted(rights - OPEN)],
)
def test_an_action_is_refused_without_one_of_its_rights(owner: Any, client: Any, action: Action, missing: str) -> None:
    owner.app.store.admin.add_acls(*map(acl_of, RIGHTS[action] - {missing}))

    with pytest.raises((StorePermissionError, StoreFullError)):
        action(owner, client)


@pytest.mark.parametrize("missing", sorted(OPEN))
def test_opening_the_topics_needs_both_rights_to_describe(owner: Any, client: Any, missing: str) -> None:
    owner.app.store.admin.add_acls(*map(acl_of, ENQUEUE - {missing}))

    with pytest.raises(StorePermissionError):
        enqueue(owner, client)
