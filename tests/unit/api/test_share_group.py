"""Share groups through the public API, in one process: acknowledgements, lock expiry and delivery limits."""

import pickle
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, Topic
from kafkalite.api.groups import acquisitions
from kafkalite.api.groups.acquisitions import AcquisitionSizer
from kafkalite.api.store import engine_of
from kafkalite.errors import (
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    InvalidGroupIdError,
    InvalidRecordStateError,
    UnknownTopicError,
)
from kafkalite.formats.records import control, native
from kafkalite.model import ShareRecord
from kafkalite.system import background
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.api.kit import jobs
from tests.unit.local.read.kit import Wire
from tests.unit.local.share_groups.kit import drained, lag

__all__ = ["jobs"]  # fixtures

pytestmark = pytest.mark.store("memory")


# Taking


def test_requesting_the_next_record_accepts_and_until_end_stops(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        assert [record.value for record in group.records("end")] == list(range(10))
        assert lag(group) == 0
    assert drained(store, jobs) == []


def test_groups_are_independent_and_start_at_the_first_record(store: Store, jobs: Topic[bytes, int]) -> None:
    assert [value for value, _ in drained(store, jobs, "g")] == list(range(10))
    assert [value for value, _ in drained(store, jobs, "other")] == list(range(10))


def test_two_members_share_and_none_gets_what_the_other_has(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as first, store.share_group("g", [jobs]) as second:
        mine = [record.value for record in first.poll(max_records=4)]
        assert [record.value for record in second.poll(max_records=100)] == [4, 5, 6, 7, 8, 9]
        assert second.poll(timeout=0) == []
        assert mine == [0, 1, 2, 3]
        assert first.poll(timeout=0) == []
        assert lag(first) == 0


def test_several_topics_and_partitions(store: Store) -> None:
    topics = [store.topic(name, partitions=3, value=int) for name in ("left", "right")]
    for number, topic in enumerate(topics):
        for value in range(30):
            topic.append(100 * number + value, partition=value % 3)
    with store.share_group("g", topics) as group:
        seen = sorted(record.value for record in group.records("end"))
    assert seen == [*range(30), *range(100, 130)]


def test_names_are_read_as_bytes(store: Store) -> None:
    store.topic("raw").append(b"x", key=b"k", headers=[("h", b"v")], timestamp_ms=5)
    with store.share_group("g", "raw") as group:
        [record] = group.records("end")
    assert record == ("raw", 0, 0, 5, b"k", b"x", (("h", b"v"),))


def test_record_is_a_record_that_carries_its_delivery_count(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        [record] = group.poll(max_records=1)
    assert isinstance(record, kafkalite.Record)
    assert repr(record).endswith("value=0, headers=(), delivery_count=1)")
    again = pickle.loads(pickle.dumps(record))
    assert again == record
    assert again.delivery_count == 1
    assert type(again) is ShareRecord


def test_end_is_fixed_at_the_call(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        seen = []
        for record in group.records("end"):
            seen.append(record.value)
            jobs.append(record.value + 100)
        assert seen == list(range(10))
        assert lag(group) == 10


def test_end_of_an_empty_topic(store: Store) -> None:
    with store.share_group("g", [store.topic("empty")]) as group:
        assert list(group.records("end")) == []


def test_end_waits_for_in_flight_records_of_other_members(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as slow:
        [record] = slow.poll(max_records=1)
        seen: list[int] = []
        with store.share_group("g", [jobs]) as fast:

            def work() -> None:
                seen.extend(record.value for record in fast.records("end"))

            thread = threading.Thread(target=work)
            thread.start()
            while lag(slow) > 1:
                pass
            slow.release(record)
            slow.commit()
            thread.join(60)
        assert seen == [*range(1, 10), 0]


def test_max_records_accepts_the_last_one_and_leaves_the_rest(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        assert [record.value for record in group.records(until="end", max_records=3)] == [0, 1, 2]
        assert [record.value for record in group.records(until="end", max_records=3)] == [3, 4, 5]
    assert drained(store, jobs) == [(value, 1) for value in range(6, 10)]


def test_timeout_ends_the_loop(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        assert len(list(group.records(until="end", timeout=0))) == 10
        assert list(group.records(until="end", timeout=0.01)) == []
        assert group.poll(timeout=0.01) == []


def test_follows_and_is_woken(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        seen: list[int] = []
        thread = threading.Thread(
            target=lambda: seen.extend(record.value for record in group.records(None, max_records=12))
        )
        thread.start()
        while len(seen) < 10 and lag(group) > 0:
            pass
        jobs.append(10)
        jobs.append(11)
        thread.join(60)
        assert not thread.is_alive()
    assert seen == list(range(12))


def test_stop_ends_a_waiting_loop_and_accepts_the_in_flight_record(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        seen: list[int] = []
        thread = threading.Thread(target=lambda: seen.extend(record.value for record in group))
        thread.start()
        while lag(group):
            pass
        group.stop()
        thread.join(60)
        assert not thread.is_alive()
        group.stop()
        assert list(group) == []
        jobs.append(10)
        group.stop()
        assert group.poll() == []
        assert group.poll()[0].value == 10
    assert drained(store, jobs) == [(10, 2)]


def test_record_released_after_the_end_does_not_delay_it(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group, store.share_group("g", [jobs]) as other:
        records = group.records("end")
        late = jobs.append(10)
        for record in other.poll(max_records=11):
            other.release(record) if record.offset == late.offset else other.accept(record)
        other.commit()
        assert list(records) == []
        assert lag(group) == 1


def test_poll_accepts_the_one_before_and_leaving_accepts_the_last(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        assert [record.value for record in group.poll(max_records=3)] == [0, 1, 2]
        assert [record.value for record in group.poll(max_records=3)] == [3, 4, 5]
    assert drained(store, jobs) == [(value, 1) for value in range(6, 10)]


def test_acquisition_size_targets_a_tenth_of_a_second_of_work(manual_clock: ManualClock) -> None:
    pace = AcquisitionSizer()
    fetch_sizes = []
    for seconds in (0.001, 0.001, 0.001, 0.07, 1.0, 10.0, 0.001):
        fetch_sizes.append(pace.next())
        pace.begin(fetch_sizes[-1])
        manual_clock.jump(seconds)
    fetch_sizes.append(pace.next())
    assert fetch_sizes == [1, 2, 4, 8, 8, 1, 1, 2]

    pace.begin(1)  # not all that was wanted: there was no more
    assert pace.next() == 2


def test_large_records_are_acquired_few_at_a_time(store: Store) -> None:
    topic = store.topic("large")
    topic.append_many([bytes(500_000)] * 40)
    with store.share_group("g", [topic]) as group:
        for record in group.records("end"):
            assert len(record.value or b"") == 500_000
            held = [span for lane in group.describe() for span in lane["spans"] if span["state"] == "ACQUIRED"]  # type: ignore[attr-defined]
            assert sum(span["last"] - span["first"] + 1 for span in held) <= 9


# In-flight records


def test_break_confirms_nothing_and_the_next_loop_gets_it_again(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        for record in group:
            if record.value == 4:
                break
        rest = [(record.value, record.delivery_count) for record in group.records("end")]
    assert sorted(rest) == [(4, 2), (5, 1), (6, 1), (7, 1), (8, 1), (9, 1)]


def test_older_iterator_resumes_and_takes_over_in_flight_records(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        older = iter(group)
        newer = iter(group)
        assert next(older).value == 0
        assert next(newer).value == 0
        assert next(older).value == 0
        assert next(older).value == 1
    assert drained(store, jobs)[0] == (1, 2)


def test_exception_releases_in_flight_records_and_returns_undelivered_ones(
    store: Store, jobs: Topic[bytes, int]
) -> None:
    def work() -> None:
        with store.share_group("g", [jobs]) as group:
            for record in group:
                assert record.value != 5, "poison"

    with pytest.raises(AssertionError, match="poison"):
        work()
    assert drained(store, jobs) == [(5, 2), (6, 1), (7, 1), (8, 1), (9, 1)]


def test_accepted_early_is_not_accepted_again(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        for record in group.records("end"):
            group.accept(record)
            with pytest.raises(
                InvalidRecordStateError, match=rf"offset {record.offset} of topic 'jobs'.* not in flight"
            ):
                group.accept(record)
        assert lag(group) == 0


def test_acknowledgements_are_written_in_the_background(
    store: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    with store.share_group("g", [jobs]) as group, store.share_group("g", [jobs]) as other:
        for record in group.poll(max_records=10):
            group.accept(record)
        manual_clock.advance(0.099)
        assert lag(other) == 10
        manual_clock.advance(0.001)  # the background thread writes them, though this member does nothing
        assert lag(other) == 0


def test_released_record_comes_again_and_counts(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        seen = []
        for record in group.records("end"):
            seen.append((record.value, record.delivery_count))
            if record.value in (3, 4) and record.delivery_count < 3:
                group.release(record)
        assert lag(group) == 0
    assert sorted(seen) == sorted([(value, 1) for value in range(10)] + [(v, n) for v in (3, 4) for n in (2, 3)])


def test_released_with_a_delay_comes_after_it(store: Store, jobs: Topic[bytes, int], manual_clock: ManualClock) -> None:
    with store.share_group("g", [jobs]) as group:
        for record in group.records(until="end", timeout=0):
            if record.value == 3:
                group.release(record, delay=3600)
        assert lag(group) == 1
        assert group.poll(timeout=0) == []
        manual_clock.jump(3599)
        assert group.poll(timeout=0) == []
        manual_clock.jump(2)
        assert [(redelivered.value, redelivered.delivery_count) for redelivered in group.poll(timeout=0)] == [(3, 2)]


def test_waiting_ends_with_the_delay(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        seen = []
        for record in group.records("end"):
            seen.append(record.value)
            if seen.count(9) == 1 and record.value == 9:
                group.release(record, delay=0.3)
        assert seen == [*range(10), 9]


def test_released_by_one_wakes_another(store: Store) -> None:
    topic = store.topic("one", value=int)
    topic.append(7)
    with store.share_group("g", [topic]) as group, store.share_group("g", [topic]) as other:
        [record] = group.poll(max_records=1)
        seen: list[int] = []
        thread = threading.Thread(
            target=lambda: seen.extend(redelivered.delivery_count for redelivered in other.poll(timeout=60))
        )
        thread.start()
        group.release(record)
        thread.join(60)
        assert seen == [2]


# Being a member


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"group_id": ""}, "group id"),
        ({"group_id": "x" * 250}, "group id"),
        ({"topics": []}, "at least one topic"),
        ({"topics": ["jobs", "jobs"]}, "each once"),
        ({"max_delivery_count": 0}, "max_delivery_count=0"),
        ({"max_delivery_count": True}, "max_delivery_count=True"),
        ({"acquire_timeout_ms": 0.5}, "acquire_timeout_ms=0.5"),
        ({"acquire_timeout_ms": 3_600_001}, "1 to 3600000"),
        ({"dead_letter": "jobs"}, "dead_letter='jobs'"),
    ],
)
def test_bad_arguments_are_named(store: Store, jobs: Topic[bytes, int], arguments: dict[str, Any], said: str) -> None:
    assert jobs.name == "jobs"
    group_id = arguments.pop("group_id", "g")
    topics = arguments.pop("topics", ["jobs"])
    with pytest.raises(ConfigError, match=said) as caught:
        store.share_group(group_id, topics, **arguments)
    assert isinstance(caught.value, InvalidGroupIdError) is (said == "group id")


@pytest.mark.parametrize(
    "call",
    [
        lambda group: group.records("start"),
        lambda group: group.records(until="end", max_records=0),
        lambda group: group.poll(max_records=0),
        lambda group: group.release(group.poll(max_records=1)[0], delay=-1),
        lambda group: group.release(group.poll(max_records=1)[0], delay=float("nan")),
        lambda group: group.release(group.poll(max_records=1)[0], delay="1"),
    ],
)
def test_bad_calls_are_refused(store: Store, jobs: Topic[bytes, int], call: Callable[[Any], Any]) -> None:
    with store.share_group("g", [jobs]) as group, pytest.raises(ConfigError, match="is not valid"):
        call(group)


def test_unknown_topics_raise(store: Store, jobs: Topic[bytes, int]) -> None:
    with pytest.raises(UnknownTopicError):
        store.share_group("g", ["nothing"])
    with pytest.raises(UnknownTopicError):
        store.share_group("g", [jobs], dead_letter="nothing")


def test_calls_outside_the_block_are_refused(store: Store, jobs: Topic[bytes, int]) -> None:
    group = store.share_group("g", [jobs])
    with pytest.raises(ClosedError, match="outside its block"):
        group.poll()
    with group:
        records = iter(group)
        record = next(records)
    for call in (lambda: next(records), lambda: group.accept(record), group.commit, group.__enter__, group.lag):
        with pytest.raises(ClosedError, match="closed"):
            call()
    group.close()
    assert "closed" in repr(group)


def test_closing_the_store_leaves(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "store")
    jobs = store.topic("jobs", value=int)
    jobs.append_many(range(3))
    group = store.share_group("g", [jobs])
    group.__enter__()
    assert group.poll(max_records=1)[0].value == 0
    store.close()
    again = open_store(tmp_path / "store")
    assert drained(again, again.topic("jobs", value=int)) == [(0, 2), (1, 1), (2, 1)]


def test_dropped_member_warns_and_releases_its_lock(
    store: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    groups = [store.share_group("g", [jobs])]
    groups[0].__enter__().poll(max_records=1)
    with pytest.warns(ResourceWarning, match="ShareGroup 'g'"):
        groups.clear()
    manual_clock.jump(46)
    assert drained(store, jobs)[0] == (0, 2)


def test_leaving_without_the_dead_letter_topic_raises_and_leaves_no_member(
    store: Store, jobs: Topic[bytes, int]
) -> None:
    dead = store.topic("dead")
    with store.share_group("g", [jobs], dead_letter=dead) as group:
        group.reject(next(iter(group)))
        store.delete_topic("dead")
        with pytest.raises(UnknownTopicError, match="dead"):
            group.close()
    assert engine_of(store).member_files.names() == set()


def test_two_threads_at_once_are_refused(store: Store) -> None:
    with store.share_group("g", [store.topic("empty")]) as group:
        thread = threading.Thread(target=lambda: list(group))
        thread.start()
        while not group._busy.locked():
            pass
        with pytest.raises(ConcurrentUseError, match="'g'"):
            group.poll()
        group.stop()
        thread.join(60)


def test_threads_acknowledge_what_one_polled(store: Store) -> None:
    topic = store.topic("jobs", value=int)
    topic.append_many(range(400))
    with store.share_group("g", [topic]) as group:
        records = group.poll(max_records=400)
        threads = [
            threading.Thread(
                target=lambda portion: [group.accept(record) for record in portion], args=(records[number::4],)
            )
            for number in range(4)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
        group.commit()
        assert lag(group) == 0


def test_threads_with_members_of_their_own_get_each_record_once(store: Store) -> None:
    topic = store.topic("jobs", value=int, partitions=3)
    topic.append_many(range(3000))
    seen: list[list[int]] = [[] for _ in range(6)]

    def work(mine: list[int]) -> None:
        with store.share_group("g", topic) as group:
            mine.extend(record.value for record in group.records(until="end"))

    threads = [threading.Thread(target=work, args=(mine,)) for mine in seen]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert sorted(value for mine in seen for value in mine) == list(range(3000))


def test_read_only_store_has_no_share_groups(open_store: OpenStore, tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        store.topic("jobs")
    with kafkalite.connect(tmp_path / "store", read_only=True) as reading, pytest.raises(PermissionError):
        reading.share_group("g", ["jobs"])


def test_an_open_transaction_of_a_kafka_client_is_waited_for(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    client = Wire(engine_of(store), native.encode, 5)
    client.send(b"open")
    topic.append(b"other", partition=1)
    with store.share_group("g", [topic]) as group:
        assert [record.value for record in group.records("end")] == [b"other"]
        before = store.admin.stats().commits
        assert group.poll(timeout=0.3) == []
        assert store.admin.stats().commits - before < 10, "it sleeps meanwhile"
        client.end(control.COMMIT)
        assert [record.value for record in group.poll(timeout=60)] == [b"open"]


def end_with_a_commit_marker(store: Store) -> None:
    store.topic("t")
    client = Wire(engine_of(store), native.encode, 5)
    client.send(b"job")
    client.end(control.COMMIT)


def end_with_an_aborted_transaction(store: Store) -> None:
    store.topic("t").append(b"job")
    client = Wire(engine_of(store), native.encode, 5)
    client.send(*[b"aborted"] * 1000)
    client.end(control.ABORT)


def end_with_a_deleted_key(store: Store) -> None:
    topic = store.topic("t", key_index=True)
    topic.append(b"job", key=b"kept")
    topic.append(b"deleted", key=b"deleted")
    topic.delete_key(b"deleted")


def end_with_a_compacted_tombstone(store: Store) -> None:
    topic = store.topic("t", cleanup_policy="compact", delete_retention_ms=0)
    topic.append(b"job", key=b"kept")
    topic.append(None, key=b"deleted")
    store.compact()
    store.compact()  # The first compaction starts the tombstone's retention.


@pytest.mark.parametrize(
    "fill",
    [end_with_a_commit_marker, end_with_an_aborted_transaction, end_with_a_deleted_key, end_with_a_compacted_tombstone],
)
def test_the_last_offsets_of_a_partition_are_finished_although_they_have_no_record(
    store: Store, fill: Callable[[Store], None]
) -> None:
    fill(store)
    topic = store.topic("t")

    with store.share_group("g", [topic]) as group:
        values = [record.value for record in group.records("end")]
        [state] = group.describe()

    assert values == [b"job"]
    assert state["start offset"] == topic.end_offsets()[0]


def test_the_offsets_without_a_record_are_finished_only_up_to_an_open_transaction(store: Store) -> None:
    topic = store.topic("t")
    client = Wire(engine_of(store), native.encode, 5)
    client.send(b"aborted")
    client.end(control.ABORT)
    client.send(b"open")

    with store.share_group("g", [topic]) as group:
        before_commit = list(group.records("end"))
        [state] = group.describe()
        client.end(control.COMMIT)
        after_commit = group.poll(timeout=60)

    assert before_commit == []
    assert state["start offset"] == topic.end_offsets()[0] - 2
    assert [record.value for record in after_commit] == [b"open"]


def test_end_follows_held_records_before_an_open_transaction(store: Store) -> None:
    topic = store.topic("t")
    topic.append(b"held")
    Wire(engine_of(store), native.encode, 5).send(b"open")
    with store.share_group("g", [topic]) as first, store.share_group("g", [topic]) as second:
        [held] = first.poll(max_records=1)
        records = second.records("end")
        background.after(0.1, lambda: first.release(held))  # the clock moves only once `second` waits
        assert [record.value for record in records] == [b"held"]


def test_returning_prefetched_records_starts_no_further_timer_for_acknowledgements(
    open_store: OpenStore, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    delays = []
    after = acquisitions.background.after
    seconds = 0.0
    monkeypatch.setattr(
        acquisitions.background, "after", lambda delay, task: (delays.append(delay), after(delay, task))
    )
    store = open_store(":memory:")
    store.topic("jobs").append_many([b""] * 500)
    with store.share_group("g", "jobs", priority=True) as group:
        for record in group.records(until="end"):
            manual_clock.advance(duration := 0.003 if record.offset // 50 % 2 else 0.011)
            seconds += duration
    assert 0 < delays.count(acquisitions.WRITE_SECONDS) <= seconds / acquisitions.WRITE_SECONDS + 2
