"""An append commits in the event loop if it need not wait, and in a thread otherwise."""

import asyncio
import threading
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import OffsetConflictError, aio
from kafkalite.api.store import engine_of
from kafkalite.system import disk
from tests.unit.aio.kit import in_loop, soon
from tests.unit.storage.kit import held_by_thread


@pytest.fixture
def loop_steps(monkeypatch):
    """The changes to the disk that the event loop's thread makes."""
    steps = []

    def record(step):
        if threading.current_thread() is threading.main_thread():
            steps.append(step)

    monkeypatch.setattr(disk, "on_fault_point", record)
    return steps


async def used_topic(store, **settings):
    """Return a topic with one record, once the thread that has committed it is idle."""
    topic = await store.topic("t", **settings)
    await topic.append(b"first")
    await soon(lambda: store._appender.is_idle)
    return topic


@in_loop
async def test_a_small_unflushed_append_commits_in_the_loop_and_lets_other_tasks_run(path, loop_steps):
    async with aio.connect(path, durability="interval") as store:
        topic = await used_topic(store)
        loop_steps.clear()
        other_task = Mock()
        asyncio.get_running_loop().call_soon(other_task)

        metadata = await topic.append(b"second")

        assert metadata.offset == 1
        assert loop_steps == ["write", "index commit"]
        other_task.assert_called_once()


@pytest.mark.parametrize(
    ("store_settings", "value", "options"),
    [
        ({"durability": "commit"}, b"flushed", {}),
        ({"durability": "interval", "max_store_bytes": 1 << 28}, b"bounded", {}),
        ({"durability": "interval"}, bytes(50_000), {}),
        ({"durability": "interval"}, b"scheduled", {"delay": 60}),
    ],
    ids=["flushed", "bounded", "large", "scheduled"],
)
@in_loop
async def test_an_append_that_may_take_long_commits_in_a_thread(path, loop_steps, store_settings, value, options):
    async with aio.connect(path, **store_settings) as store:
        topic = await used_topic(store)
        loop_steps.clear()

        await topic.append(value, **options)

        assert loop_steps == []


@in_loop
async def test_the_flush_that_a_topic_demands_is_made_in_a_thread_before_the_append_returns(path, loop_steps):
    async with aio.connect(path, durability="interval") as store:
        topic = await used_topic(store, flush_messages=1)

        metadata = await topic.append(b"second")

        positions = engine_of(store._sync).positions()
        assert metadata.offset == 1
        assert positions.durable == positions.tail
        assert "flush" not in loop_steps


@in_loop
async def test_a_change_to_durable_commits_applies_to_the_next_append(path, loop_steps):
    async with aio.connect(path, durability="interval") as store:
        topic = await used_topic(store)
        await store.alter(durability="commit")

        await topic.append(b"second")

        positions = engine_of(store._sync).positions()
        assert positions.durable == positions.tail
        assert "flush" not in loop_steps
        assert [record.value async for record in topic.read()] == [b"first", b"second"]


@in_loop
async def test_an_append_waits_for_the_write_lock_in_a_thread_and_is_not_overtaken(path):
    async with aio.connect(path, durability="interval") as store:
        topic = await used_topic(store)
        with held_by_thread(engine_of(store._sync).locks.write):
            waiting = asyncio.create_task(topic.append(b"earlier"))
            await asyncio.sleep(0)

        later = await topic.append(b"later")

        assert (await waiting).offset == 1
        assert later.offset == 2


@in_loop
async def test_appends_that_need_new_segments_are_stored_once(path):
    values = [b"%04d" % number * 900 for number in range(200)]
    async with aio.connect(path, durability="none") as store:
        topic = await store.topic("t")
        for value in values:
            await topic.append(value)

    with kafkalite.connect(path) as store:
        assert [record.value for record in store.topic("t").read()] == values


@in_loop
async def test_a_conflict_in_the_loop_is_raised(path):
    async with aio.connect(path, durability="interval") as store:
        topic = await used_topic(store)

        with pytest.raises(OffsetConflictError):
            await topic.append(b"second", expected_end_offset=0)
