"""The rules that consumer groups and share groups have in common.

A *queue* is a share group, and a *letter* is a record in a dead letter topic.
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from uuid import uuid4

import pytest

import kafkalite
from kafkalite import Store, TopicPartition
from kafkalite.errors import (
    ConfigError,
    DeserializationError,
    GroupNotEmptyError,
    OffsetOutOfRangeError,
    UnknownTopicError,
)
from kafkalite.formats.records.dead_letter import parse_headers
from kafkalite.system import clock
from tests.unit.contract.kit import SERVERS, only

pytestmark = only("file", *SERVERS)  # share groups on Apache Kafka have no dead letters and no end
MIB = 1 << 20


class Kind:
    """Members of one new group, of either kind."""

    def __init__(self, store: Store, is_queue: bool) -> None:
        self.store = store
        self.is_queue = is_queue
        self.name = uuid4().hex

    @contextmanager
    def member(self, topic: Any, *, reset: str = "earliest", **settings: Any) -> Iterator[Any]:
        group: Any
        if self.is_queue:
            self.store.admin.alter_group(self.name, share_auto_offset_reset=reset)
            group = self.store.share_group(self.name, topic, **settings)
        else:
            group = self.store.consumer_group(self.name, topic, **settings, auto_offset_reset=reset)

        with group:
            yield group


@pytest.fixture(params=["consumer", "share"])
def kind(request: pytest.FixtureRequest, store: Store) -> Kind:
    return Kind(store, is_queue=request.param == "share")


def test_short_runs_read_all_topics_and_partitions(store: Store, kind: Kind) -> None:
    topics = [store.topic(name, partitions=2) for name in "ab"]
    for topic in topics:
        for partition in range(2):
            topic.append_many([b"x"] * 100, partition=partition)

    partitions: set[tuple[str, int]] = set()
    for _ in range(16):
        with kind.member(topics) as group:
            partitions.update((record.topic, record.partition) for record in group.records(until="end", max_records=1))

    assert partitions == {("a", 0), ("a", 1), ("b", 0), ("b", 1)}


class UnprintableError(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


class Failing:
    """A serde that reads only b"good"."""

    def serialize(self, value: bytes) -> bytes:
        return value

    def deserialize(self, data: bytes | None) -> bytes:
        if data == b"good":
            return b"good"
        errors = {b"surrogate": ValueError("ann \ud83d"), b"huge": ValueError("é" * MIB), b"mute": UnprintableError()}
        raise errors.get(data or b"", ValueError("bad"))


def drain(group: Any) -> list[Any]:
    """Return the sorted values up to the end, without those that cannot be deserialized."""
    records = group.records(until="end")
    values = []
    while True:
        # A share group raises for an undecodable record even if it has a dead letter topic.
        with suppress(DeserializationError):
            for record in records:
                values.append(record.value)  # noqa: PERF401  (a comprehension would lose the values before an error)
            return sorted(values)


def test_a_letter_has_the_record_its_origin_and_any_error_text(store: Store, kind: Kind) -> None:
    jobs = store.topic("jobs", value=Failing())
    dead = store.topic("dead")
    values = [b"bad", b"surrogate", b"huge", b"mute", b"good"]
    jobs.append_many(values, keys=[b"k"] * 5, headers=[{"h": b"v"}] * 5, timestamps_ms=[5] * 5)
    began_ms = clock.now_ms()

    with kind.member(jobs, dead_letter=dead) as group:
        assert drain(group) == [b"good"]

    letters = list(dead.read())
    assert [letter.key for letter in letters] == [b"k"] * 4
    assert [letter.value for letter in letters] == values[:4]
    assert [letter.headers[0] for letter in letters] == [("h", b"v")] * 4
    assert min(letter.timestamp_ms for letter in letters) >= began_ms, "the topic's retention starts with the letter"

    origins = []
    messages = []
    for letter in letters:
        topic, partition, offset, group_id, _delivery_count, message, _traceback = parse_headers(letter.headers)
        origins.append((topic, partition, offset, group_id))
        messages.append(message or "")
    assert origins == [("jobs", 0, offset, kind.name) for offset in range(4)]

    bad, surrogate, huge, mute = messages
    assert re.fullmatch(r"cannot be decoded: b'bad' .* Failing: bad \(ValueError\)", bad)
    assert "ann \\ud83d" in surrogate
    assert len(huge) == 4096  # a longer message is truncated
    assert "UnprintableError" in mute


@pytest.mark.parametrize(
    "settings",
    [{"cleanup_policy": "compact"}, {"max_message_bytes": MIB - 1}, {"retention_ms": 0}, {"retention_bytes": 0}],
    ids=str,
)
def test_a_topic_that_cannot_keep_every_letter_is_refused(store: Store, kind: Kind, settings: dict[str, Any]) -> None:
    jobs = store.topic("jobs")
    dead = store.topic("dead", **settings)
    (setting_name,) = settings

    with pytest.raises(ConfigError, match=setting_name), kind.member(jobs, dead_letter=dead):
        pass


def test_no_limit_and_no_later_setting_refuses_a_letter(store: Store, kind: Kind) -> None:
    jobs = store.topic("jobs", value=Failing())
    dead = store.topic("dead")
    changes: list[dict[str, Any]] = [
        {"message_timestamp_before_max_ms": 0, "min_insync_replicas": 4},
        {"max_message_bytes": 10, "compression_type": "zstd"},
        {"cleanup_policy": "compact"},
    ]

    with kind.member(jobs, dead_letter=dead) as group:
        for change in changes:
            jobs.append(bytes(MIB), timestamp_ms=5)
            dead.alter(**change)
            assert drain(group) == []

    assert [(letter.key, letter.value) for letter in dead.read()] == [(None, bytes(MIB))] * 3


def test_a_record_that_is_removed_while_it_is_processed_gets_its_letter(store: Store, kind: Kind) -> None:
    class Trimming(Failing):
        def deserialize(self, data: bytes | None) -> bytes:
            if data == b"bad":
                other.topic("jobs").delete_records({0: 1})
            return super().deserialize(data)

    jobs = store.topic("jobs", value=Trimming())
    dead = store.topic("dead")
    jobs.append(b"bad", key=b"k")

    with kafkalite.connect(store.location) as other, kind.member(jobs, dead_letter=dead) as group:
        dead.alter(max_message_bytes=10)
        assert drain(group) == []
        group.commit()

    assert [(letter.key, letter.value) for letter in dead.read()] == [(b"k", b"bad")]


@pytest.mark.parametrize("is_recreated", [False, pytest.param(True, marks=pytest.mark.full)])
def test_reading_to_the_end_stops_if_the_topic_is_deleted(store: Store, is_recreated: bool) -> None:
    jobs = store.topic("jobs")
    for _ in range(40):  # more than a client fetches ahead
        jobs.append(os.urandom(300_000))

    with store.consumer_group(uuid4().hex, jobs) as group:
        records = group.records(until="end")
        next(records)

        store.delete_topic("jobs")
        if is_recreated:
            store.topic("jobs").append(b"new")

        assert len(list(records)) < 40


def test_a_letter_may_exceed_max_commit_bytes(store: Store, kind: Kind) -> None:
    original_settings = {name: store.settings[name] for name in ("segment_bytes", "max_commit_bytes")}
    store.alter(segment_bytes=MIB)  # the limit is checked when a commit needs a new segment
    jobs = store.topic("jobs", value=Failing())
    dead = store.topic("dead")
    jobs.append_many([bytes(MIB)] * 4)
    store.alter(max_commit_bytes=MIB)

    try:
        with kind.member(jobs, dead_letter=dead) as group:
            assert drain(group) == []
    finally:  # all tests share the replicated store
        store.alter(**original_settings)

    assert dead.end_offsets() == {0: 4}


def test_a_letter_waits_for_a_deleted_topic_and_goes_to_its_successor(store: Store, kind: Kind) -> None:
    jobs = store.topic("jobs", value=Failing())

    with kind.member(jobs, dead_letter=store.topic("dead")) as group:
        store.delete_topic("dead")
        jobs.append(b"bad")
        with pytest.raises(UnknownTopicError):
            drain(group)

        dead = store.topic("dead")
        assert drain(group) == []

    assert [letter.value for letter in dead.read()] == [b"bad"]


@pytest.mark.parametrize("reset", ["earliest", "latest"])
def test_an_added_partition_is_read_from_its_beginning(store: Store, kind: Kind, reset: str) -> None:
    jobs = store.topic("jobs", value=str)
    jobs.append("old")
    initial_values = ["old"] if reset == "earliest" else []

    with kind.member(jobs, reset=reset) as group:
        assert drain(group) == initial_values

        jobs.alter(partitions=2)
        jobs.append("while joined", partition=1)
        assert drain(group) == ["while joined"]

    if store.location.startswith("kafka://") and not kind.is_queue and reset == "latest":
        return  # a new member cannot tell which partitions were added, as docs/how-to/kafka-clusters.md says

    jobs.alter(partitions=3)
    jobs.append("while away", partition=2)
    jobs.append("next", partition=0)
    with kind.member(jobs, reset=reset) as group:
        assert drain(group) == ["next", "while away"]


def test_only_an_empty_group_is_reset_or_deleted(store: Store, kind: Kind) -> None:
    jobs = store.topic("jobs", value=str)
    first = TopicPartition("jobs", 0)
    jobs.append_many("abc")

    with kind.member(jobs) as group:
        assert drain(group) == [*"abc"]
        with pytest.raises(GroupNotEmptyError):
            store.admin.alter_offsets(kind.name, {first: 0})
        with pytest.raises(GroupNotEmptyError):
            store.admin.delete_group(kind.name)

    with pytest.raises(OffsetOutOfRangeError):
        store.admin.alter_offsets(kind.name, {first: 4})

    store.admin.alter_offsets(kind.name, {first: 1})
    assert store.admin.groups(kind.name)[0].lag == 2
    with kind.member(jobs, reset="latest") as group:
        assert drain(group) == [*"bc"]

    store.admin.alter_offsets(kind.name, {first: 0})
    with kind.member(jobs, reset="latest") as group:
        assert drain(group) == [*"abc"]

    store.admin.delete_group(kind.name)
    with kind.member(jobs) as group:
        assert drain(group) == [*"abc"]


def test_a_group_continues_after_removed_records_and_restarts_in_a_recreated_topic(store: Store, kind: Kind) -> None:
    jobs = store.topic("jobs", value=str)
    jobs.append("a")
    with kind.member(jobs) as group:
        assert drain(group) == ["a"]

    jobs.append_many("bcd")
    jobs.delete_records({0: 3})
    with kind.member(jobs) as group:
        assert drain(group) == ["d"]

    store.delete_topic("jobs")
    jobs = store.topic("jobs", value=str)
    jobs.append_many("xy")
    with kind.member(jobs) as group:
        assert drain(group) == [*"xy"]


def test_a_timeout_and_a_stop_end_a_wait(store: Store, kind: Kind) -> None:
    jobs = store.topic("jobs", value=str)
    with kind.member(jobs) as group:
        assert group.poll(timeout=0.01) == []
        assert list(group.records(until=None, timeout=0.01)) == []

        group.stop()
        assert group.poll(timeout=None) == []

        jobs.append("a")
        assert [record.value for record in group.records(until=None, max_records=1)] == ["a"]


def test_a_record_that_was_not_confirmed_is_delivered_again(store: Store, kind: Kind) -> None:
    jobs = store.topic("jobs", value=str)
    jobs.append_many("ab")

    with kind.member(jobs) as group:
        # Only a request for the next record confirms a record, and neither iterator gets one.
        assert next(group.records(until="end")).value == "a"
        assert next(group.records(until="end")).value == "a"

    with kind.member(jobs) as group:
        assert drain(group) == [*"ab"]


def start_after_cleaning(store: Store, topic: kafkalite.Topic[Any, Any]) -> int:
    """Run the cleaner, and return the log start offset of the topic's only partition."""
    store.compact()
    return topic.beginning_offsets()[0]


def finish(kind: Kind, topic: kafkalite.Topic[Any, Any], count: int) -> None:
    """Let a new member of the group process the next `count` records."""
    with kind.member(topic) as group:
        assert len(list(group.records(until=None, max_records=count, timeout=60))) == count


@pytest.mark.parametrize("is_other_a_queue", [False, True])
def test_finished_records_are_removed_once_every_group_has_finished_them(
    store: Store, kind: Kind, is_other_a_queue: bool
) -> None:
    jobs = store.topic("jobs", delete_finished=True)
    archive = store.topic("kept")
    for topic in (jobs, archive):
        topic.append_many([b"job"] * 10)
    assert len(list(jobs.read())) == 10
    assert start_after_cleaning(store, jobs) == 0  # there is no group yet

    other = Kind(store, is_other_a_queue)
    with other.member(jobs) as group:
        if not is_other_a_queue:
            assert next(iter(group.records(until=None, timeout=60))).offset == 0  # a remote member joins when it reads
    finish(kind, jobs, 6)
    assert start_after_cleaning(store, jobs) == 0  # the other group has only joined

    finish(other, jobs, 3)
    assert start_after_cleaning(store, jobs) == 3

    store.admin.delete_group(other.name)
    assert start_after_cleaning(store, jobs) == 6

    finish(kind, jobs, 4)
    finish(kind, archive, 10)
    assert start_after_cleaning(store, jobs) == 10
    assert start_after_cleaning(store, archive) == 0

    archive.alter(delete_finished=True)
    assert start_after_cleaning(store, archive) == 10

    assert jobs.append(b"next").offset == 10  # an emptied topic does not reuse offsets


@pytest.mark.parametrize("how", ["release", "defer"])
def test_a_record_that_is_in_flight_or_waits_for_a_retry_is_not_finished(store: Store, how: str) -> None:
    jobs = store.topic("jobs", delete_finished=True)
    jobs.append_many([b"job"] * 10)

    with store.share_group("g", jobs) as group:
        # Record 2 stays in flight, record 5 waits for an hour, and the others are accepted.
        records = group.poll(timeout=60)
        for record in records[:2] + records[3:5] + records[6:]:
            group.accept(record)
        getattr(group, how)(records[5], 3600)
        group.commit()
        assert start_after_cleaning(store, jobs) == 2

        group.reject(records[2])
        group.commit()
        assert start_after_cleaning(store, jobs) == 5


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_deleted_record_loses_its_pending_retry(store: Store, is_compacted: bool) -> None:
    jobs = store.topic("jobs", key_index=True)
    jobs.append_many([b"job"] * 3, keys=[b"a", b"b", b"c"])

    with Kind(store, is_queue=True).member(jobs) as group:
        for record in group.poll(max_records=3, timeout=30):
            group.release(record, delay=3600)
        group.commit()

        if is_compacted:
            jobs.append(b"new", key=b"b")
            jobs.alter(cleanup_policy="compact")
            store.compact()
        else:
            jobs.delete_key(b"b")

        assert [partition["delayed"] for partition in group.describe()] == [2]  # the retries of a and c

        jobs.delete_key(b"a")
        jobs.delete_key(b"c")
        assert b"job" not in [record.value for record in group.records(until="end")]


def test_compaction_removes_the_retries_of_every_partition(store: Store) -> None:
    jobs = store.topic("jobs", partitions=2, cleanup_policy="compact")
    jobs.append(b"old", key=b"k", partition=1)

    with Kind(store, is_queue=True).member(jobs) as group:
        records = group.poll(max_records=1, timeout=30)
        group.release(records[0], delay=3600)
        group.commit()

        jobs.append(b"new", key=b"k", partition=1)
        store.compact()

        assert sum(partition["delayed"] for partition in group.describe()) == 0


@pytest.mark.parametrize("delay", [0, 3600])
def test_a_released_record_is_not_delivered_again_after_its_deletion(store: Store, delay: int) -> None:
    jobs = store.topic("jobs", key_index=True)
    jobs.append_many([b"job"] * 2, keys=[b"a", b"b"])

    with Kind(store, is_queue=True).member(jobs) as group:
        (record,) = group.poll(max_records=1, timeout=30)

        jobs.delete_key(b"a")
        group.release(record, delay)
        group.commit()

        assert [partition["delayed"] for partition in group.describe()] == [0]
        assert [record.key for record in group.records(until="end")] == [b"b"]


def test_a_named_group_counts_before_it_has_joined_and_in_addition_to_others(store: Store, kind: Kind) -> None:
    jobs = store.topic("jobs", delete_finished=[kind.name])
    other = Kind(store, is_queue=False)
    jobs.append_many([b"job"] * 10)

    finish(other, jobs, 6)
    reopened_jobs = store.topic("jobs", delete_finished=(kind.name,))  # a tuple is the same setting as a list
    assert start_after_cleaning(store, reopened_jobs) == 0  # the named group has not joined yet

    finish(kind, jobs, 8)
    assert start_after_cleaning(store, jobs) == 6  # the other group is now the slower one

    jobs.alter(delete_finished=[kind.name, "absent"])
    finish(other, jobs, 4)
    assert start_after_cleaning(store, jobs) == 6  # without the absent group, it would be 8


def test_records_waits_for_new_records(kind: Kind) -> None:
    topic = kind.store.topic("t")
    with kind.member(topic) as group:
        records = group.records(timeout=60)
        topic.append(b"late")

        assert next(records).value == b"late"


def test_poll_takes_the_timeout_first(kind: Kind) -> None:
    topic = kind.store.topic("t")
    with kind.member(topic) as group:
        assert group.poll(0.0) == []

        topic.append_many([b"a", b"b", b"c"])

        assert [record.value for record in group.poll(60, max_records=2)] == [b"a", b"b"]
