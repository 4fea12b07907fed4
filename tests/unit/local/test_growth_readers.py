"""A reader polls only the partitions that have changed, misses none of them, and does no work while it is idle."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any

import pytest

from kafkalite import Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.local.groups.heartbeat import PROBE_SECONDS, HeartbeatService
from kafkalite.storage import changes
from kafkalite.system import wakeup
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.waiting import LogWatcher
from kafkalite.system.wakeup import Interest, Wakeup
from tests.kit.cost import Cost, assert_flat, cost_of
from tests.kit.internals import membership
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.store("file", durability="none")

Follow = Callable[[Topic[Any, Any]], Callable[[], list[Any]]]
KINDS = ["consumer group", "share group", "reader"]


@pytest.fixture
def follow(store: Store, kind: str) -> Iterator[Follow]:
    """Start reading a topic. The result takes the next records, or waits briefly for them."""

    def start(topic: Topic[Any, Any]) -> Callable[[], list[Any]]:
        if kind == "reader":
            reader = topic.read(until=None, timeout=0.01)
            return lambda: list(islice(reader, 1))
        join: Any = store.consumer_group if kind == "consumer group" else store.share_group
        return partial(stack.enter_context(join(topic.name, topic)).poll, timeout=0.01)

    with contextlib.ExitStack() as stack:
        yield start


@pytest.mark.parametrize("kind", KINDS)
def test_a_record_costs_the_same_with_more_partitions(store: Store, follow: Follow, kind: str) -> None:
    def cost(partitions: int) -> Cost:
        topic = store.topic(f"t{partitions}", partitions=partitions)
        take = follow(topic)

        def one_record() -> None:
            topic.append(b"x", partition=2)
            assert [record.partition for record in take()] == [2]
            assert kind == "reader" or take() == []

        one_record()
        one_record()
        return cost_of(one_record)

    assert_flat(cost(4), cost(100), slack=20)


def test_a_member_with_one_partition_does_not_search_the_journal(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("t")
    with store.consumer_group("g", topic) as group:
        assert group.poll(0.01) == []
        topic.append(b"x")

        with monkeypatch.context() as patch:
            patch.delattr(changes.Changes, "peek")
            records = group.poll(0.01)

    assert [record.value for record in records] == [b"x"]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("between", ["many commits", "a new segment", "a new topic"])
def test_a_record_is_found_when_the_journal_cannot_name_its_log(
    store: Store, monkeypatch: pytest.MonkeyPatch, follow: Follow, between: str
) -> None:
    monkeypatch.setattr(changes, "FRAMES_PER_LOG", 2)
    topic = store.topic("t", partitions=3)
    other = store.topic("other")
    take = follow(topic)
    topic.append(b"first", partition=2)
    assert len(take()) == 1
    if between == "a new topic":
        store.topic("new")
    for _ in range(8):
        other.append(bytes(100_000 if between == "a new segment" else 1))
    topic.append(b"second", partition=0)
    assert [record.value for record in take()] == [b"second"]


def test_retries_cost_nothing_until_they_are_due(store: Store, manual_clock: ManualClock) -> None:
    def cost(partitions: int) -> Cost:
        topic = store.topic(f"t{partitions}", partitions=partitions)
        with store.share_group(topic.name, topic) as group:
            for number in range(partitions):
                topic.append(b"x", partition=number)
                group.release(group.poll(timeout=0)[0], delay=60 + number)
            assert group.poll(timeout=0) == []
            poll_cost = cost_of(lambda: group.poll(timeout=0))
            manual_clock.jump(60.5)
            assert [record.partition for record in group.poll(timeout=0)] == [0]
            return poll_cost

    assert_flat(cost(2), cost(20))


def test_a_wakeup_reaches_only_the_readers_of_its_log(store: Store) -> None:
    service: Wakeup = engine_of(store).wakeup
    interests = [Interest([16]), Interest([16 + 256]), Interest(range(17, 2000, 4), 5), Interest(range(18, 2000, 4), 6)]
    sleepers = [service.sleeper(interest) for interest in interests]

    def woken(notify: Callable[[list[int]], None], number: int) -> list[int]:
        for sleeper, interest in zip(sleepers, interests, strict=True):
            sleeper.arm(interest)
        notify([number])
        return [at for at, sleeper in enumerate(sleepers) if sleeper.drain()]

    assert [woken(service.notify, log_id) for log_id in (16, 272, 1017, 1018, 19, 0)] == [
        [0],
        [1],
        [2],
        [3],
        [],
        [2, 3],
    ]
    assert woken(service.notify_groups, 6) == [3]
    for sleeper in sleepers:
        sleeper.close()


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("grown", "expected"), [([16], [0]), ([150], [2]), (list(range(100, 100 + wakeup.MAX_FLAGS + 1)), [0, 1, 2])]
)
@pytest.mark.parametrize("can_watch", [True, False], ids=["watching", "receiving"])
def test_a_loop_wakes_only_the_tasks_of_a_log(
    store: Store, monkeypatch: pytest.MonkeyPatch, grown: list[int], expected: list[int], can_watch: bool
) -> None:
    if not can_watch:  # like the default loop of Windows
        monkeypatch.setattr(asyncio.SelectorEventLoop, "add_reader", asyncio.AbstractEventLoop.add_reader)
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 600)
    service = engine_of(store).wakeup

    async def run() -> list[int]:
        watch = LogWatcher(lambda: service, asyncio.get_running_loop())
        checks = [iter([False, True]) for _ in range(3)]
        tasks = [
            asyncio.create_task(watch.until(Interest(logs), check.__next__, Deadline(None)))
            for logs, check in zip([[16], [17], range(100, 400)], checks, strict=True)
        ]
        await asyncio.sleep(0)
        service.notify(grown)
        await asyncio.wait([tasks[at] for at in expected], timeout=60)
        return [at for at, task in enumerate(tasks) if task.done()]

    assert asyncio.run(run()) == expected


def test_heartbeat_rounds_pause_while_a_member_waits_alone(
    store: Store, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    rounds: list[HeartbeatService] = []
    real_round = HeartbeatService.round

    def counted(service: HeartbeatService) -> None:
        rounds.append(service)
        real_round(service)

    monkeypatch.setattr(HeartbeatService, "round", counted)
    topic = store.topic("t")
    engine = engine_of(store)
    with store.consumer_group("g", topic) as group:
        topic.append(b"x")
        assert group.poll(timeout=0)
        assert group.poll(timeout=1) == []
        rounds.clear()
        before = engine.last_transaction()
        assert group.poll(timeout=10) == []
        assert len(rounds) <= 2
        assert engine.last_transaction() == before
        rounds.clear()
        manual_clock.advance(4.5 * PROBE_SECONDS)  # it no longer waits
        assert len(rounds) == 4

        # A member of another process needs probes, unless one supervisor monitors both.
        member = membership(group)
        with store.consumer_group("g", topic) as other:
            monkeypatch.setattr(engine.member_files, "own", {member.file.name: member.file})
            monkeypatch.setattr(engine.member_files, "is_alive", lambda _: True)
            membership(other).start_waiting()
            other.poll(timeout=0)
            membership(other).start_waiting()
            for pool_id, is_probing in [("", True), (membership(other).file.name[:6], False)]:
                member.pool_id = membership(other).pool_id = pool_id
                group.poll(timeout=1)
                rounds.clear()
                group.poll(timeout=1)
                assert (len(rounds) > 15) is is_probing
            monkeypatch.undo()


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_trimming_another_topic_costs_a_group_nothing_per_partition(store: Store, kind: str) -> None:
    other = store.topic("other")
    costs = []
    for count in (2, 100):
        with getattr(store, kind)(f"g{count}", store.topic(f"t{count}", partitions=count)) as group:
            for _ in range(2):
                other.append(b"x")
                other.delete_records(other.end_offsets())
                cost = cost_of(partial(group.poll, timeout=0))
            costs.append(cost)
    assert_flat(*costs)


def test_a_trim_wakes_no_member(store: Store) -> None:
    topic = store.topic("t")
    engine = engine_of(store)
    topic.append(b"x")
    engine.wakeup.page.arm(0, 1)
    topic.delete_records({0: 1})
    assert engine.wakeup.page.armed[0]
    store.topic("new")
    assert not engine.wakeup.page.armed[0]


def test_changes_name_the_logs_of_a_topic_that_is_trimmed_altered_or_created(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    engine = engine_of(store)
    topic.append(b"x", partition=1)
    tracker = changes.Changes(engine, engine.positions())
    logs = list(engine.topic("t").log_ids)
    for change, expected in (
        (lambda: topic.delete_records({1: 1}), logs[1:]),
        (lambda: topic.alter(partitions=3), [*logs, logs[1] + 1]),
        (lambda: store.topic("new"), [logs[1] + 2]),
        (lambda: store.delete_topic("new"), None),
    ):
        change()
        grown = tracker.take(engine.positions(), 10)
        assert (None if grown is None else list(grown)) == expected
