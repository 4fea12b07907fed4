"""Once its host has replaced a replica, handles that had the replica open can no longer read it."""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, TopicPartition, aio
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreGoneError
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.opening import marking
from kafkalite.storage.withdrawal import withdraw
from kafkalite.system import wakeup
from kafkalite.tasks import Tasks
from tests.kit.manual_clock import PATIENCE_S, until

pytestmark = pytest.mark.needs("movable")

REPLACED = "replaced by a copy .* open it again"


@pytest.fixture
def path(tmp_path: Path) -> Path:
    with kafkalite.connect(tmp_path / "data") as store:
        prices = store.topic("prices", key_index=True)
        for _ in range(3):
            prices.append(b"1", key=b"tea")
        store.admin.alter_offsets("billing", {TopicPartition("prices", 0): 0})
    marking.adopt(resolve(tmp_path / "data"), 1)
    return tmp_path / "data"


@pytest.fixture(params=[False, True], ids=["writable", "read_only"])
def store(path: Path, request: pytest.FixtureRequest) -> Iterator[Store]:
    with kafkalite.connect(path, read_only=request.param) as opened:
        yield opened


def set_aside(path: Path) -> Path:
    old = path.rename(path.with_name("old"))
    withdraw(old)
    return old


def is_released(store: Store) -> bool:
    engine = engine_of(store)
    return engine.index.is_closed and not (engine.journal._maps or engine.journal._files)


def reads(store: Store) -> dict[str, Callable[[], object]]:
    topic = store.topic("prices")
    admin = store.admin
    return {
        "get": lambda: topic.get(b"tea"),
        "get a missing key": lambda: topic.get(b"rum"),
        "read": lambda: list(topic.read()),
        "read a key": lambda: list(topic.read(key=b"tea")),
        "read topics": lambda: list(store.read(["prices"])),
        "batches": lambda: list(topic.batches()),
        "items": lambda: list(topic.items()),
        "tail": lambda: list(topic.tail(1)),
        "to_arrow": topic.to_arrow,
        "beginning offsets": topic.beginning_offsets,
        "end offsets": topic.end_offsets,
        "offsets for a time": lambda: topic.offsets_for_time(timedelta(days=1)),
        "partitions": lambda: topic.partition_count,
        "topic's settings": lambda: topic.settings,
        "scheduled": lambda: list(topic.scheduled()),
        "scheduled count": topic.scheduled_count,
        "topic": lambda: store.topic("prices"),
        "topics": store.topics,
        "settings": lambda: store.settings,
        "ping": store.ping,
        "check": store.check,
        "sql": lambda: list(store.sql("SELECT count(*) FROM prices")),
        "groups": admin.groups,
        "group's settings": lambda: admin.group_settings("billing"),
        "acls": admin.acls,
        "users": admin.users,
        "stats": admin.stats,
        "partition stats": admin.partition_stats,
    }


@pytest.mark.parametrize("stage", ["withdrawn", "removed", "released"])
def test_every_read_raises(store: Store, path: Path, stage: str) -> None:
    calls = reads(store)
    outcomes = dict[str, object]()
    if not Path(kafkalite.__file__).with_name("sql").exists():  # these tests also run without the optional packages
        del calls["sql"]
    for call in calls.values():
        call()
    old = set_aside(path)
    if stage != "withdrawn":
        shutil.rmtree(old)
    if stage == "released":
        until(lambda: is_released(store))
    for name, call in calls.items():
        try:
            outcomes[name] = call()
        except Exception as error:
            if not (isinstance(error, StoreGoneError) and "replaced by a copy" in str(error)):
                outcomes[name] = error
    assert outcomes == {}


@pytest.mark.usefixtures("stored_batches")
@pytest.mark.parametrize("is_idle", [False, True])
def test_a_reader_in_progress_raises(store: Store, path: Path, is_idle: bool) -> None:
    records = store.topic("prices").read()
    next(records)
    shutil.rmtree(set_aside(path))
    if is_idle:
        until(lambda: is_released(store))
    with pytest.raises(StoreGoneError, match=REPLACED):
        list(records)


@pytest.mark.real_time
@pytest.mark.parametrize("key", [..., b"tea"])
def test_a_waiting_reader_is_woken(store: Store, path: Path, monkeypatch: pytest.MonkeyPatch, key: Any) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 2 * PATIENCE_S)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(list, store.topic("prices").read(key=key, until=None))
        until(lambda: any(engine_of(store).wakeup.page.armed))
        set_aside(path)
        with pytest.raises(StoreGoneError, match=REPLACED):
            waiting.result(PATIENCE_S)


@pytest.mark.real_time
@pytest.mark.parametrize("key", [..., b"tea"])
def test_reads_with_asyncio_raise(path: Path, key: Any) -> None:
    async def run() -> None:
        async with aio.connect(path, read_only=True) as store:
            topic = await store.topic("prices")

            async def follow() -> None:
                async for _ in topic.read(key=key, until=None):
                    pass

            waiting = asyncio.create_task(follow())
            await asyncio.to_thread(until, lambda: list(path.glob("run/*.wake")))
            shutil.rmtree(set_aside(path))
            for call in (topic.get(b"tea"), topic.end_offsets(), asyncio.wait_for(waiting, PATIENCE_S)):
                with pytest.raises(StoreGoneError, match=REPLACED):
                    await call

    asyncio.run(run())


def test_a_store_that_became_a_replica_while_it_was_open_is_withdrawn(tmp_path: Path) -> None:
    app = Tasks(tmp_path / "jobs")
    result = app.task(abs).enqueue(1)
    assert result.status
    set_aside(tmp_path / "jobs")
    for call in (lambda: result.status, result.get, app.counts):
        with pytest.raises(StoreGoneError, match=REPLACED):
            call()
    until(lambda: is_released(app.store))
    app.close()


@pytest.mark.parametrize("is_moved", [False, True], ids=["host crashed", "kept as damaged"])
def test_a_withdrawn_directory_can_be_opened_again(store: Store, path: Path, is_moved: bool) -> None:
    old = path.rename(path.with_name("data-damaged")) if is_moved else path
    withdraw(old)
    with kafkalite.connect(old, create=False) as again:
        assert len(list(again.topic("prices").read())) == 3
        with pytest.raises(StoreGoneError, match=REPLACED):
            store.topics()
        store.close()
        assert again.check().ok


@pytest.mark.parametrize("fault", ["no page", "no call"])
def test_a_handle_that_the_counter_misses_is_withdrawn_too(store: Store, path: Path, fault: str) -> None:
    topic = store.topic("prices")
    if fault == "no page":
        shutil.rmtree(path / "run")
        set_aside(path)
    else:
        path.rename(path.with_name("old"))
    until(lambda: is_released(store))
    with pytest.raises(StoreGoneError, match=REPLACED):
        topic.get(b"tea")


def test_a_missing_or_closed_directory_is_left_alone(path: Path) -> None:
    before = sorted(path.parent.rglob("*"))
    withdraw(path)
    withdraw(path.with_name("missing"))
    assert sorted(path.parent.rglob("*")) == before
