"""A pool warns if it may have the wrong store, because a relative path names another one in each directory."""

from contextlib import closing
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreLocationError
from kafkalite.tasks import Tasks
from kafkalite.workers.lineage import PoolStatus
from kafkalite.workers.supervisor import Supervisor


@pytest.fixture(autouse=True)
def pools_without_workers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Supervisor, "__init__", lambda *_: None)
    monkeypatch.setattr(Supervisor, "run", lambda _: PoolStatus((), is_stopping=True))


def handle(record: object) -> None:
    """No worker calls this function."""


def has_warned(caplog: pytest.LogCaptureFixture) -> bool:
    return f"created the store {Path.cwd() / 'jobs.klite'}" in caplog.text


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
@pytest.mark.parametrize("situation", ["new", "existing", "appended", "scheduled"])
def test_a_pool_warns_only_of_a_new_store_without_work(
    caplog: pytest.LogCaptureFixture, kind: str, situation: str
) -> None:
    if situation == "existing":
        kafkalite.connect("jobs.klite").close()

    with kafkalite.connect("jobs.klite") as store:
        jobs = store.topic("jobs")
        if situation == "appended":
            jobs.append(b"job")
        if situation == "scheduled":
            jobs.append(b"job", delay=60)
        getattr(store, kind)("workers", jobs).run(handle, until="end")

    assert has_warned(caplog) == (situation == "new")


@pytest.mark.parametrize("situation", ["new", "existing", "enqueued"])
def test_a_pool_of_tasks_warns_only_of_a_new_store_without_tasks(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, situation: str
) -> None:
    monkeypatch.setattr(Tasks, "_import_path", lambda *_: ("shop", "app"))
    if situation == "existing":
        kafkalite.connect("jobs.klite").close()

    with closing(Tasks("jobs.klite")) as app:
        task = app.task(handle)
        if situation == "enqueued":
            task.enqueue(None)
        app.run(burst=True)

    assert has_warned(caplog) == (situation == "new")


def test_tasks_create_no_parent_directory() -> None:
    with closing(Tasks("unmounted/jobs.klite")) as app, pytest.raises(StoreLocationError, match="unmounted"):
        app.counts()

    assert not Path("unmounted").exists()
