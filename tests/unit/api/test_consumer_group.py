"""`ConsumerGroup` in one process: when offsets are confirmed and committed, and which calls are rejected."""

import itertools
import sys
import threading
import types
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest

from kafkalite import ConsumerGroup, Topic, TopicPartition
from kafkalite.api.groups.in_flight import InFlight
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, FencedMemberError, OffsetOutOfRangeError, StoreBusyError
from kafkalite.local.groups.assignment import OwnedPartitions
from kafkalite.local.groups.heartbeat import PROBE_SECONDS, HeartbeatService
from kafkalite.local.groups.member import Membership
from kafkalite.local.read.log_reader import LogReader
from kafkalite.system.clock import Deadline
from kafkalite.system.member_file import IN_FLIGHT
from tests.conftest import OpenStore
from tests.kit.internals import membership
from tests.kit.manual_clock import ManualClock
from tests.unit.api.kit import topic
from tests.unit.local.groups.kit import (
    FIRST,
    PATIENCE_S,
    SECOND,
    Store,
    filled,
    member_files,
    next_offset,
    offsets,
    one,
    when_it_waits,
)

__all__ = ["topic"]  # fixtures

pytestmark = pytest.mark.store(durability="none")


# What is confirmed


def test_break_redelivers_the_in_flight_record(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        for record in group:
            if record.offset == 2:
                break
        assert group.position() == {FIRST: 2}
        assert one(group).offset == 2
    assert next_offset(store) == 2


@pytest.mark.parametrize("error", [RuntimeError, KeyboardInterrupt, SystemExit])
def test_exception_does_not_confirm_the_in_flight_record(
    store: Store, topic: Topic[Any, Any], error: type[BaseException]
) -> None:
    with pytest.raises(error), store.consumer_group("g", topic) as group:  # noqa: PT012  (the body's error is the point)
        for record in group:
            if record.offset == 3:
                raise error
    assert next_offset(store) == 3
    with store.consumer_group("g", topic) as group:
        assert one(group).offset == 3


def test_leaving_with_nothing_read_commits_nothing_new(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic):
        pass
    with store.consumer_group("g", topic) as group:
        assert group.committed() == {FIRST: 0}
        assert one(group).offset == 0


def test_a_loop_that_ends_by_itself_has_confirmed_all(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        assert offsets(group.records(until="end")) == [0, 1, 2, 3, 4, 5]
        assert group.position() == {FIRST: 6}
        assert offsets(group.records(until="end")) == []
    assert next_offset(store) == 6


def test_new_iterator_does_not_confirm_records_of_an_old_one(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        old = iter(group)
        assert offsets(itertools.islice(old, 3)) == [0, 1, 2]
        new = iter(group)
        assert next(new).offset == 2
        assert next(new).offset == 3


def test_max_records_confirms_its_last_one(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        assert offsets(group.records(until="end", max_records=3)) == [0, 1, 2]
        assert group.position() == {FIRST: 3}
        assert offsets(group.records(until="end", max_records=2)) == [3, 4]
        assert offsets(group.records(until="end", max_records=5)) == [5]
        assert offsets(group.records(until="end", max_records=0)) == []
    assert next_offset(store) == 6


def test_the_iterator_that_max_records_ended_stays_at_its_end(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        records = group.records(until="end", max_records=2)
        assert offsets(records) == [0, 1]
        assert next(records, None) is None
        assert one(group).offset == 2


def test_the_next_poll_confirms_the_one_before(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        assert offsets(group.poll(timeout=0, max_records=2)) == [0, 1]
        assert group.position() == {FIRST: 0}
        assert offsets(group.poll(timeout=0, max_records=3)) == [2, 3, 4]
        assert group.position() == {FIRST: 2}
    assert next_offset(store) == 5


def test_an_empty_poll_confirms_as_well(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        assert len(group.poll(timeout=0)) == 6
        assert group.poll(timeout=0) == []
    assert next_offset(store) == 6


def test_loop_after_a_poll_redelivers_the_polled_records(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        group.poll(timeout=0, max_records=4)
        assert offsets(group.records(until="end")) == [0, 1, 2, 3, 4, 5]


def test_max_poll_records_bounds_a_poll(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic, max_poll_records=4) as group:
        assert [len(group.poll(timeout=0)) for _ in range(3)] == [4, 2, 0]


@pytest.mark.parametrize("most", [0, -1, 1.5, True, "2"])
def test_a_poll_for_no_records_is_refused(store: Store, topic: Topic[Any, Any], most: Any) -> None:
    with store.consumer_group("g", topic) as group, pytest.raises(ConfigError, match="max_records"):
        group.poll(max_records=most)


@pytest.mark.usefixtures("stored_batches")
def test_requesting_the_next_batch_confirms_the_previous_batch(store: Store) -> None:
    topic = store.topic("t")
    for start in range(0, 9, 3):
        topic.append_many([b"%d" % number for number in range(start, start + 3)])
    with store.consumer_group("g", topic) as group:
        batches = group.batches()
        assert [list(next(batches).offsets) for _ in range(2)] == [[0, 1, 2], [3, 4, 5]]
        assert group.position() == {FIRST: 3}
        assert [list(batch.offsets) for batch in group.batches(until="end")] == [[3, 4, 5], [6, 7, 8]]
    assert next_offset(store) == 9


# Ends and waiting


@pytest.mark.parametrize("way", ["records", "batches"])
def test_ends_are_taken_at_the_call(store: Store, topic: Topic[Any, Any], way: str) -> None:
    with store.consumer_group("g", topic) as group:
        iterator = getattr(group, way)(until="end")
        topic.append(b"later")
        flat = iterator if way == "records" else itertools.chain.from_iterable(iterator)
        first = offsets(flat)
        # A batch is never cut: what is taken at the call is where to stop asking.
        assert first[:6] == [0, 1, 2, 3, 4, 5]
        assert first == [0, 1, 2, 3, 4, 5]
        assert offsets(group.records(until="end")) == [6]


@pytest.mark.parametrize("way", ["records", "batches"])
def test_invalid_until_is_refused_at_the_call(store: Store, topic: Topic[Any, Any], way: str) -> None:
    with store.consumer_group("g", topic) as group, pytest.raises(ConfigError, match="until='now'"):
        getattr(group, way)(until="now")


def test_timeout_counts_the_seconds_without_a_record(
    store: Store, topic: Topic[Any, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    hour = 3600.0
    hours_to_next = [3, 3, 6]

    def wait(_logs: object, _ready: object, deadline: Deadline) -> None:
        """As if so much time had passed until the next record, or until the deadline."""
        passed = hours_to_next.pop(0) * hour
        if deadline.left() > passed:
            topic.append(b"late")
        assert deadline._end is not None
        deadline._end -= passed

    with store.consumer_group("g", topic) as group:
        records = group.records(until=None, timeout=5 * hour)
        assert offsets(itertools.islice(records, 6)) == [0, 1, 2, 3, 4, 5]
        monkeypatch.setattr(engine_of(store).wakeup, "wait", wait)
        assert offsets(records) == [6, 7]  # together more than the timeout
        assert hours_to_next == []


def test_a_waiting_member_is_woken_by_a_record(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        list(group.records(until="end"))
        with when_it_waits(group, lambda: topic.append(b"new")):
            assert offsets(group.poll(timeout=PATIENCE_S)) == [6]


def test_until_end_leaves_paused_partitions_out_of_the_records_and_not_of_the_end(store: Store) -> None:
    topic = filled(store, 3, partitions=2)
    with store.consumer_group("g", topic) as group:
        group.pause([FIRST])
        records = list(group.records(until="end", timeout=0.1))
        assert [(record.partition, record.offset) for record in records] == [(1, 0), (1, 1), (1, 2)]
        assert group.lag() == {FIRST: 3, SECOND: 0}
        group.resume([FIRST])
        assert offsets(group.records(until="end")) == [0, 1, 2]


def test_member_waiting_for_a_paused_partition_ignores_records_after_the_end(store: Store) -> None:
    topic = filled(store, 3, partitions=2)
    with store.consumer_group("g", topic) as group:
        group.pause([FIRST])
        records = group.records(until="end", timeout=0.5)
        topic.append(b"late", partition=1)
        with patch.object(Membership, "start_waiting", autospec=True, side_effect=Membership.start_waiting) as waits:
            assert offsets(records) == [0, 1, 2]
        assert waits.call_count < 10


def test_pausing_the_in_flight_partition_stops_its_delivery(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        records = group.records(until=None, timeout=0.05)
        assert next(records).offset == 0
        group.pause([FIRST])
        assert offsets(records) == []
        group.resume([FIRST])
        assert one(group).offset == 1


# Commits


def test_commit_includes_the_in_flight_record(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic, enable_auto_commit=False) as group:
        records = iter(group)
        next(records)
        next(records)
        group.commit()
        assert group.committed() == {FIRST: 2}
        assert group.position() == {FIRST: 2}
        next(records)
    assert next_offset(store) == 2
    with store.consumer_group("g", topic) as group:
        assert one(group).offset == 2


def test_break_after_commit_resumes_at_the_next_record(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        one(group)
        group.commit()
        assert one(group).offset == 1
        group.poll(timeout=0, max_records=2)
        group.commit()
        assert offsets(group.poll(timeout=0)) == [3, 4, 5]


def test_heartbeat_thread_never_moves_a_commit_back(
    store: Store, topic: Topic[Any, Any], manual_clock: ManualClock
) -> None:
    with store.consumer_group("g", topic, auto_commit_interval_ms=1) as group:
        records = iter(group)
        next(records)
        next(records)
        group.commit()
        manual_clock.advance(0.2)
        assert group.committed() == {FIRST: 2}


def test_confirmed_records_are_committed_while_the_body_runs(
    store: Store, topic: Topic[Any, Any], manual_clock: ManualClock
) -> None:
    with store.consumer_group("g", topic, auto_commit_interval_ms=1) as group:
        records = iter(group)
        assert offsets(itertools.islice(records, 4)) == [0, 1, 2, 3]
        assert next_offset(store) == 0
        manual_clock.advance(PROBE_SECONDS)
        assert next_offset(store) == 3
        manual_clock.advance(0.1)
        assert next_offset(store) == 3


def test_without_auto_commit_only_commit_commits(
    store: Store, topic: Topic[Any, Any], manual_clock: ManualClock
) -> None:
    settings: dict[str, Any] = {"enable_auto_commit": False, "auto_commit_interval_ms": 1}
    with store.consumer_group("g", topic, **settings) as group:
        list(group.records(until="end"))
        manual_clock.advance(0.1)
        assert group.committed() == {FIRST: 0}
    with store.consumer_group("g", topic, **settings) as group:
        assert one(group).offset == 0
        group.commit({FIRST: 4})
    with store.consumer_group("g", topic, **settings) as group:
        assert one(group).offset == 4


def test_committed_offsets_are_the_next_ones(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic, enable_auto_commit=False) as group:
        group.commit({("t", 0): 3})  # type: ignore[dict-item]  # a plain pair will do
        assert group.committed() == {FIRST: 3}
        assert group.position() == {FIRST: 0}


@pytest.mark.parametrize("offset", [-1, 2**63, "3", 1.5, None, True])
def test_invalid_offset_is_not_committed(store: Store, topic: Topic[Any, Any], offset: Any) -> None:
    with store.consumer_group("g", topic) as group:
        with pytest.raises((ConfigError, OffsetOutOfRangeError), match=r"'t'|offset"):
            group.commit({FIRST: offset})
        assert group.committed() == {FIRST: 0}


def test_commit_for_an_unassigned_partition_is_refused(store: Store) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic) as one_member, store.consumer_group("g", topic) as other:
        one_member.poll(timeout=0, max_records=1)
        (foreign,) = other.assignment
        assert foreign not in one_member.assignment
        with pytest.raises(FencedMemberError, match="partition"):
            one_member.commit({**dict.fromkeys(one_member.assignment, 1), foreign: 1})
        with pytest.raises(FencedMemberError):
            one_member.commit({TopicPartition("t", 99): 1})
        assert next_offset(store, at=foreign) == 0
        assert [next_offset(store, at=mine) for mine in one_member.assignment] == [0]


def test_commit_is_not_refused_for_partitions_that_moved_unseen(store: Store) -> None:
    topic = filled(store, partitions=4)
    with store.consumer_group("g", topic) as member:
        record = one(member)
        with store.consumer_group("g", topic):
            member.commit()
            assert next_offset(store, at=TopicPartition("t", record.partition)) == 1


def test_commit_omits_partitions_that_a_rebalance_has_committed(store: Store) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic, auto_commit_interval_ms=3_600_000) as member:
        member.pause([FIRST])
        member.poll(max_records=2)
        member.resume([FIRST])
        member.pause([SECOND])
        member.poll(max_records=1)
        with store.consumer_group("g", topic) as other:
            assert other.position() == {SECOND: 2}
            member.commit()
            assert next_offset(store, at=FIRST) == 1
            assert next_offset(store, at=SECOND) == 2


def test_commit_does_not_rewind_a_partition_that_returned_unnoticed(store: Store) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic, auto_commit_interval_ms=3_600_000) as member:
        member.pause([FIRST])
        member.poll(max_records=2)
        member.resume([FIRST])
        member.pause([SECOND])
        member.poll(max_records=1)
        with store.consumer_group("g", topic) as other:
            assert offsets(other.records(until="end")) == [2, 3, 4, 5]
        member.commit()
        assert next_offset(store, at=FIRST) == 1
        assert next_offset(store, at=SECOND) == 6
        member.resume([SECOND])
        assert offsets(member.records(until="end")) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_rewind_by_another_member_holds_when_the_partition_comes_back_unseen(
    store: Store, *, is_removed: bool
) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic) as member:
        assert len(list(member.records(until="end"))) == 12
        with store.consumer_group("g", topic) as other:
            other.seek(SECOND, 2)
        if is_removed:  # as when it is killed: its file still has its old position
            membership(member).remove()
            assert next_offset(store, at=SECOND) == 2
        assert offsets(member.records(until="end")) == [2, 3, 4, 5]


def test_explicit_offsets_do_not_rewind_a_partition_that_returned_unnoticed(store: Store) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic, auto_commit_interval_ms=3_600_000) as member:
        member.pause([SECOND])
        member.poll(max_records=1)
        with store.consumer_group("g", topic) as other:
            assert offsets(other.records(until="end")) == [0, 1, 2, 3, 4, 5]
        with pytest.raises(FencedMemberError, match=r"another owner.* offset 6"):
            member.commit({FIRST: 1, SECOND: 2})
        assert next_offset(store, at=FIRST) == 0
        assert next_offset(store, at=SECOND) == 6
        member.commit({FIRST: 1})
        member.resume([SECOND])
        assert offsets(member.records(until="end")) == [1, 2, 3, 4, 5]
        member.commit({SECOND: 2})
        assert next_offset(store, at=SECOND) == 2


@pytest.mark.parametrize("polls", [False, True])
@pytest.mark.usefixtures("stored_batches")
def test_a_callback_that_polls_repeats_no_record_of_its_loop(store: Store, *, polls: bool) -> None:
    topic = store.topic("t", partitions=2)
    in_callback: list[int] = []

    def take_one(group: ConsumerGroup[Any, Any], _: object) -> None:
        in_callback.extend(offsets(group.poll(timeout=0, max_records=1)))

    with store.consumer_group("g", topic, on_assigned=take_one) as member:
        other = store.consumer_group("g", topic)
        other.join()
        member.poll(timeout=0)
        other.poll(timeout=0)
        assert member.assignment == [FIRST]
        for number in range(6):
            topic.append(b"%d" % number, partition=0)
        received = []
        for record in (
            itertools.chain.from_iterable(iter(lambda: member.poll(timeout=0, max_records=1), [])) if polls else member
        ):
            received.append(record.offset)
            if record.offset == 2:
                other.close()
            if record.offset == 5:
                member.stop()
        assert received == [0, 1, 2, 4, 5]
        assert in_callback == [3]
        assert member.position()[FIRST] == 6


@pytest.mark.parametrize("step", [OwnedPartitions.next_columns, InFlight.__init__, LogReader.seek])
def test_ctrl_c_while_records_are_taken_skips_none(store: Store, step: types.FunctionType) -> None:
    topic = filled(store, partitions=2)

    def interrupt(frame: types.FrameType, event: str, _: object) -> None:
        if frame.f_code is step.__code__ and event == "return":
            sys.setprofile(None)
            raise KeyboardInterrupt

    with store.consumer_group("g", topic) as group:
        one(group)
        try:
            sys.setprofile(interrupt)
            with pytest.raises(KeyboardInterrupt):
                next(group.records(until="end"))
        finally:
            sys.setprofile(None)
        assert sorted(offsets(group.records(until="end"))) == sorted([*range(6)] * 2)


def test_interrupted_sync_is_repeated(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic) as member:
        member.pause([FIRST])
        member.poll(max_records=2)
        member.resume([FIRST])
        member.pause([SECOND])
        member.poll(max_records=1)
        with store.consumer_group("g", topic) as other:
            assert offsets(other.records(until="end")) == [2, 3, 4, 5]
        member.resume([SECOND])
        with monkeypatch.context() as patch:
            patch.setattr(Membership, "committed_offsets", Mock(side_effect=StoreBusyError("busy")))
            with pytest.raises(StoreBusyError):
                member.poll()
        assert offsets(member.records(until="end")) == [1, 2, 3, 4, 5]
        assert next_offset(store, at=SECOND) == 6


def test_rejoined_member_records_its_position_in_its_new_file(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        membership(group).remove()
        records = group.records(until="end")
        assert [next(records).offset for _ in range(3)] == [0, 1, 2]
        assert membership(group).file.confirmed() == {topic._state.log_ids[0]: 2}


# Position


@pytest.mark.parametrize("partition", [0, "t", ("t",)])
def test_a_partition_without_its_topic_is_refused(store: Store, topic: Topic[Any, Any], partition: Any) -> None:
    with store.consumer_group("g", [topic]) as group:
        group.poll()
        for call in (lambda: group.seek(partition, 5), lambda: group.pause([partition])):
            with pytest.raises(ConfigError, match=r"is not a partition: .* TopicPartition\('orders', 0\)"):
                call()


def test_seek_moves_the_position(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        records = iter(group)
        next(records)
        group.seek(FIRST, 4)
        assert group.position() == {FIRST: 4}
        assert next(records).offset == 4
        group.seek(FIRST, "earliest")
        assert next(records).offset == 0
        group.seek(FIRST, "latest")
        assert group.lag() == {FIRST: 0}
        topic.append(b"new")
        assert next(records).offset == 6
    assert next_offset(store) == 6


@pytest.mark.parametrize("offset", [-1, 7, "middle", 1.0, None, True])
def test_seek_outside_of_the_partition_is_refused(store: Store, topic: Topic[Any, Any], offset: Any) -> None:
    with store.consumer_group("g", topic) as group:
        with pytest.raises((OffsetOutOfRangeError, ConfigError)):
            group.seek(FIRST, offset)
        assert group.position() == {FIRST: 0}
        with pytest.raises(FencedMemberError, match="not assigned"):
            group.seek(SECOND, 0)


def test_next_member_starts_at_the_seek_offset(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        list(group.records(until="end"))
        group.seek(FIRST, 2)
    with store.consumer_group("g", topic) as group:
        assert one(group).offset == 2


@pytest.mark.parametrize("commits_itself", [True, False])
def test_seek_offset_survives_a_joining_member(store: Store, *, commits_itself: bool) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic, enable_auto_commit=commits_itself) as group:
        list(group.records(until="end"))
        group.commit()
        group.seek(FIRST, 2)
        with store.consumer_group("g", topic):
            assert offsets(group.records(until="end", max_records=1)) == [2]
            assert group.assignment == [FIRST]


def test_lag_counts_the_in_flight_record(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        assert group.lag() == {FIRST: 6}
        records = iter(group)
        next(records)
        assert group.lag() == {FIRST: 6}
        next(records)
        assert group.lag() == {FIRST: 5}


@pytest.mark.parametrize(("how", "first"), [("earliest", 0), ("latest", 6)])
def test_starting_offset_is_committed_immediately(store: Store, topic: Topic[Any, Any], how: Any, first: int) -> None:
    with store.consumer_group("g", topic, auto_offset_reset=how, enable_auto_commit=False) as group:
        assert group.committed() == {FIRST: first}
    topic.append(b"new")
    with store.consumer_group("g", topic, auto_offset_reset=how) as group:
        assert one(group).offset == first


def test_reset_error_refuses_entry_and_leaves_no_member(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic, enable_auto_commit=False) as group:
        group.commit({FIRST: 100})
    group = store.consumer_group("g", topic, auto_offset_reset="error")
    for _ in range(2):
        with pytest.raises(OffsetOutOfRangeError, match="auto_offset_reset='error'"), group:
            pass
    with store.consumer_group("g", topic) as other:
        assert list(other.members().values()) == [[FIRST]]
    with group:
        assert one(group).offset == 0
    assert member_files(store) == 0


def test_a_position_beyond_the_end_is_reset(store: Store) -> None:
    topic = filled(store, partitions=1)
    with store.consumer_group("g", topic) as group:
        group.commit({FIRST: 100})
    topic.append_many([b"x"] * 4)
    with store.consumer_group("g", topic) as group:
        assert offsets(group.poll(timeout=0.1, max_records=1)) == [0]


def test_a_position_out_of_range_with_reset_error_raises_each_time(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic, enable_auto_commit=False) as group:
        group.commit({FIRST: 100})
    for _ in range(2):
        with (
            pytest.raises(OffsetOutOfRangeError, match="no valid offset"),
            store.consumer_group("g", topic, auto_offset_reset="error") as group,
        ):
            group.poll(timeout=0.1)
        assert next_offset(store) == 100
    with store.consumer_group("g", topic) as group:
        assert offsets(group.records(until=None, timeout=0.1)) == [0, 1, 2, 3, 4, 5]


# Stopping


def test_stop_ends_the_loop_and_confirms_delivered_records(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        seen = []
        for record in group:
            seen.append(record.offset)
            if record.offset == 2:
                group.stop()
        assert seen == [0, 1, 2]
        assert group.position() == {FIRST: 3}
        assert one(group).offset == 3


def test_stop_from_another_thread_ends_the_wait(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        with when_it_waits(group, group.stop):
            assert offsets(group) == [0, 1, 2, 3, 4, 5]
        with when_it_waits(group, group.stop):
            assert group.poll(timeout=None) == []


def test_stop_before_the_loop_and_outside_of_the_block(store: Store, topic: Topic[Any, Any]) -> None:
    group = store.consumer_group("g", topic)
    group.stop()
    with group:
        group.stop()
        assert offsets(group) == []
        assert one(group).offset == 0
    group.stop()


# Names and sizes


def test_a_client_id_that_no_record_can_hold_leaves_no_file(store: Store, topic: Topic[Any, Any]) -> None:
    with pytest.raises(ConfigError, match="surrogate"):
        store.consumer_group("g", topic, client_id="\ud800").join()
    assert member_files(store) == 0


@pytest.mark.parametrize("group_id", ["", "x" * 250, "a\0b", "\ud800", "ü" * 125, 5, None, b"g"])
def test_invalid_group_id_is_refused(store: Store, topic: Topic[Any, Any], group_id: Any) -> None:
    with pytest.raises(ValueError, match="group id"):
        store.consumer_group(group_id, topic)


def test_the_longest_group_id(store: Store) -> None:
    topic = filled(store, name="t" * 249)
    with store.consumer_group("g" * 249, topic, client_id="c" * 300) as group:
        assert len(list(group.records(until="end"))) == 6
        (name,) = group.members()
        assert name.startswith("c" * 100 + "-")


def test_one_batch_of_a_hundred_thousand_records(store: Store) -> None:
    topic = store.topic("t")
    topic.append_many([b"x"] * 100_000)
    with store.consumer_group("g", topic) as group:
        records = iter(group)
        assert offsets(itertools.islice(records, 50_000)) == list(range(50_000))
        assert sum(1 for _ in group.records(until="end")) == 50_001
    assert next_offset(store) == 100_000


def test_member_file_has_the_in_flight_offset(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        records = iter(group)
        file = membership(group).file
        log_id = topic._state.log_ids[0]
        for offset in range(3):
            next(records)
            assert file.words[IN_FLIGHT] == log_id
            assert file.confirmed() == {log_id: offset}


def test_a_store_is_not_closed_under_a_member_that_joins(
    tmp_path: Path, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    store.topic("t")
    group = store.consumer_group("g", ["t"])

    closer = threading.Thread(target=store.close)
    waits = threading.Event()

    def close_and_read(members: HeartbeatService, **options: Any) -> None:
        closer.start()
        assert waits.wait(20)
        assert members.engine.is_open

    monkeypatch.setattr(group._session, "stop", waits.set)
    monkeypatch.setattr(HeartbeatService, "remove_dead_members", close_and_read)
    group.join()
    closer.join()
    assert not group.member_id


def test_a_partition_that_was_asked_for_and_left_goes_on_where_it_was(open_store: OpenStore) -> None:
    """The member gives it up for another one, which has left by then, and gets it back in the same step."""
    store = open_store(":memory:")
    topic = store.topic("t", partitions=2, value=int)
    for number in range(2):
        topic.append_many(range(10 * number, 10 * number + 5), partition=number)
    with store.consumer_group("g", topic, auto_commit_interval_ms=3_600_000) as group:
        seen = group.poll(max_records=2)
        with store.consumer_group("g", topic):
            pass
        while records := group.poll(timeout=0):
            seen += records
    assert sorted(record.value for record in seen) == [*range(5), *range(10, 15)]
