"""The records of share groups: archiving and dead letters; undecodable, damaged and removed records."""

from dataclasses import dataclass
from typing import Any

import pytest

from kafkalite import Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import Exchange
from kafkalite.errors import ConfigError, CorruptRecordError, DeserializationError, UnknownTopicError
from kafkalite.formats.records.dead_letter import letter_headers
from kafkalite.local.read.log_reader import LogReader
from kafkalite.local.share_groups import member, state_machine
from kafkalite.storage import catalog
from kafkalite.system import clock
from tests.unit.local.share_groups.kit import drained, lag

pytestmark = pytest.mark.store("memory")


@pytest.fixture
def jobs(store: Store) -> Topic[bytes, int]:
    """A topic with the jobs 0 to 9."""
    topic = store.topic("jobs", value=int)
    topic.append_many(range(10))
    return topic


# Given up


def test_rejected_without_a_dead_letter_topic_is_archived_counted_and_logged(
    store: Store, jobs: Topic[bytes, int], caplog: pytest.LogCaptureFixture
) -> None:
    store.topic("g.dead-letters", cleanup_policy="compact")  # The group cannot use such a topic.
    with store.share_group("g", [jobs]) as group:
        for record in group.records("end"):
            if record.value % 2:
                group.reject(record)
        assert group.archived_count == 5
        assert lag(group) == 0
    assert "'g' archived 1 record from offset 9 of topic 'jobs', partition 0, after 1 delivery," in caplog.text
    assert "no copy was kept" in caplog.text
    assert drained(store, jobs) == []


def test_log_says_that_an_archived_record_has_a_dead_letter(
    store: Store, jobs: Topic[bytes, int], caplog: pytest.LogCaptureFixture
) -> None:
    with store.share_group("g", [jobs], dead_letter=store.topic("dead")) as group:
        for record in group.records("end"):
            if record.value == 3:
                group.reject(record)

    assert "archived 1 record from offset 3" in caplog.text
    assert "again; a copy" in caplog.text


def test_archived_record_goes_to_the_dead_letter_topic_with_its_reason(store: Store) -> None:
    topic = store.topic("jobs", partitions=2)
    dead = store.topic("dead", partitions=3)
    topic.append(b"bad", key=b"k", partition=1, headers=[("h", b"v")], timestamp_ms=5)
    topic.append(b"poison", partition=0)
    topic.append(None, key=b"null", partition=0)

    with store.share_group("g", [topic], max_delivery_count=2, dead_letter="dead") as group:
        for record in group.records("end"):
            if record.value == b"poison":
                group.release(record)
            else:
                group.reject(record)
        assert group.archived_count == 3
        assert lag(group) == 0

    letters = {record.value: record for record in dead.read()}
    bad = letters[b"bad"]
    poison = letters[b"poison"]
    assert bad.key == b"k"
    assert bad.timestamp_ms == clock.now_ms()
    assert bad.headers[0] == ("h", b"v")
    assert dict(bad.headers[1:]) == {
        "_dlq.errors.message": b"it was rejected",
        "_dlq.errors.topic": b"jobs", "_dlq.errors.partition": b"1", "_dlq.errors.offset": b"0",
        "_dlq.errors.group": b"g", "_dlq.errors.delivery.count": b"1",
    }  # fmt: skip

    assert dict(poison.headers)["_dlq.errors.delivery.count"] == b"2"
    assert letters[None].key == b"null"
    assert len(letters) == 3


def test_a_thousand_dead_letters(store: Store) -> None:
    topic = store.topic("jobs", value=int)
    dead = store.topic("dead", value=int)
    topic.append_many(range(1200))
    with store.share_group("g", [topic], dead_letter=dead) as group:
        for record in group.poll(max_records=1200):
            group.reject(record)
        group.commit()
        assert list(group.records("end")) == []
    assert [record.value for record in dead.read()] == list(range(1200))


def test_an_error_message_is_committed_with_its_rejection(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Between two commits, another member would write the letter, without the message."""
    store.topic("jobs").append(b"{")
    dead = store.topic("dead")
    monkeypatch.setattr(member.LocalShareMember, "_send_dead_letters", lambda *_: None)
    with store.share_group("g", store.topic("jobs", value=int), dead_letter=dead) as group:
        with pytest.raises(DeserializationError):
            group.poll()
        assert group.poll(timeout=0) == []
    assert [dict(letter.headers)["_dlq.errors.delivery.count"] for letter in dead.read()] == [b"1"]


def test_letters_that_need_several_commits_are_all_written_before_the_member_leaves(
    store: Store, jobs: Topic[bytes, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kafkalite.local.share_groups.records.MAX_LETTER_BYTES", 1)
    dead = store.topic("dead", value=int)
    with store.share_group("g", jobs, dead_letter=dead) as group:
        for record in group.poll():
            group.reject(record)
    assert [letter.value for letter in dead.read()] == list(range(10))


def test_finished_records_count_against_no_limit(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_machine, "MAX_SPANS", 4)
    store.admin.alter_group("g", share_partition_max_record_locks=100)
    store.topic("jobs").append_many([b"job"] * 300)
    with store.share_group("g", "jobs") as slow, store.share_group("g", "jobs") as other:
        assert len(slow.poll(max_records=1)) == 1
        sizes = []
        while batch := other.poll(timeout=0):
            sizes.append(len(batch))
            for record in batch[::2]:
                other.reject(record)
        assert sizes == [99, 99, 99, 2]
        assert lag(other) == 1
        described: Any = other.describe()[0]
        assert [(span["first"], span["last"]) for span in described["spans"]] == [(0, 0), (1, 299)]


def test_a_retry_is_not_left_to_retention(store: Store) -> None:
    jobs = store.topic("jobs", retention_ms=60_000)
    dead = store.topic("dead")
    jobs.append_many([b"old", b"new"], timestamps_ms=[clock.now_ms() - 50_000, clock.now_ms()])
    with store.share_group("g", jobs, dead_letter=dead) as group:
        for record in group.poll():
            with pytest.raises(ConfigError, match="retention_ms=60000"):
                group.release(record, delay=60)
            group.release(record, delay=11)
    [letter] = dead.read()
    assert letter.value == b"old"
    assert b"retention" in (letter.headers[-1][1] or b"")
    assert store.admin.groups("g")[0].partitions[0].delayed == 1


def test_deleted_dead_letter_topic_raises_and_loses_no_acquired_record(store: Store, jobs: Topic[bytes, int]) -> None:
    dead = store.topic("dead")
    group = store.share_group("g", [jobs], dead_letter=dead)
    group.__enter__()
    records = iter(group)
    group.reject(next(records))
    store.delete_topic("dead")
    with pytest.raises(UnknownTopicError, match="dead"):
        next(records)
    assert next(records).value == 1
    with pytest.raises(UnknownTopicError, match="dead"):
        group.close()
    assert [value for value, _ in drained(store, jobs)] == list(range(1, 10))


def test_max_delivery_count_of_one_delivers_at_most_once_one_at_a_time(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs], max_delivery_count=1) as group:
        assert [record.value for record in group.poll(max_records=5)] == [0]
    assert drained(store, jobs, max_delivery_count=1) == [(value, 1) for value in range(1, 10)]


# What cannot be read


@dataclass
class Job:
    number: int


def test_undecodable_record_raises_and_the_next_request_rejects_it(store: Store) -> None:
    raw = store.topic("jobs")
    dead = store.topic("dead")
    raw.append_many([b'{"number": 0}', b"nonsense", b'{"number": 2}'])
    topic = store.topic("jobs", value=Job)
    with store.share_group("g", [topic], dead_letter=dead) as group:
        records = group.records("end")
        seen = []
        errors = []
        while True:
            try:
                seen.append(next(records).value.number)
            except DeserializationError as error:
                errors.append((error.record.offset, error.record.value, error.record.delivery_count))
            except StopIteration:
                break
    assert seen == [0, 2]
    assert errors == [(1, b"nonsense", 1)]
    assert [record.value for record in dead.read()] == [b"nonsense"]


def test_undecodable_record_is_raised_by_one_loop_only(store: Store) -> None:
    raw = store.topic("jobs")
    dead = store.topic("dead")
    raw.append_many([b"nonsense", b'{"number": 1}'])
    with store.share_group("g", [store.topic("jobs", value=Job)], dead_letter=dead) as group:
        with pytest.raises(DeserializationError, match="is rejected"):
            list(group.records("end"))
        assert [record.value.number for record in group.records("end")] == [1]
    assert [record.value for record in dead.read()] == [b"nonsense"]


def test_undecodable_record_that_ends_the_block_is_released(store: Store) -> None:
    raw = store.topic("jobs")
    raw.append_many([b"nonsense", b'{"number": 1}'])
    topic = store.topic("jobs", value=Job)
    with pytest.raises(DeserializationError), store.share_group("g", [topic]) as group:
        next(iter(group))
    with pytest.raises(DeserializationError), store.share_group("g", [topic]) as group:
        group.poll()
    assert drained(store, raw) == [(b"nonsense", 3), (b'{"number": 1}', 1)]


def test_poll_gives_what_is_before_an_undecodable_record_then_raises(store: Store) -> None:
    raw = store.topic("jobs")
    raw.append_many([b'{"number": 0}', b"nonsense", b'{"number": 2}'])
    with store.share_group("g", [store.topic("jobs", value=Job)]) as group:
        assert [record.value.number for record in group.poll()] == [0]
        with pytest.raises(DeserializationError) as caught:
            group.poll()
        group.accept(caught.value.record)  # it is in flight, as any other
        assert [record.value.number for record in group.poll()] == [2]
        assert group.archived_count == 0


def test_damaged_batch_raises_and_later_records_are_delivered(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("jobs", value=int)
    for value in range(3):
        topic.append(value)
    honest = LogReader.next_batch

    def damaged(reader: LogReader) -> Any:
        if reader.offset == 1:
            raise CorruptRecordError("offset 1 is damaged")
        return honest(reader)

    monkeypatch.setattr(LogReader, "next_batch", damaged)
    seen = []
    errors = 0
    with store.share_group("g", [topic], max_delivery_count=3) as group:
        records = group.records("end")
        while True:
            try:
                seen.append(next(records).value)
            except CorruptRecordError:
                errors += 1
            except StopIteration:
                break
        assert group.archived_count == 1
    assert seen == [0, 2]
    assert errors == 3


def test_records_deleted_under_the_group_are_done(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        assert group.poll(max_records=2)[1].value == 1
        log_id = jobs._state.log_ids[0]
        engine_of(store).append([Append(0, catalog.batch_of([catalog.start_fact(log_id, 5)]))])
        assert [record.value for record in group.poll()] == [5, 6, 7, 8, 9]
        assert group.poll(timeout=0) == []
        assert lag(group) == 0


@pytest.mark.parametrize("removal", ["compaction", "deletion"])
@pytest.mark.parametrize("outcome", ["reject", "release"])
def test_a_failed_job_gets_its_letter_after_its_record_is_removed(store: Store, removal: str, outcome: str) -> None:
    topic = store.topic("jobs", cleanup_policy="compact,delete")
    dead = store.topic("dead")
    topic.append(b"old", key=b"k", headers={"h": b"v"})
    with store.share_group("g", topic, dead_letter=dead, max_delivery_count=1) as group:
        [job] = group.poll()
        topic.append(b"new", key=b"k")
        if removal == "compaction":
            store.compact()
        else:
            topic.delete_records({0: 1})
        assert [record.value for record in topic.read()] == [b"new"]
        getattr(group, outcome)(job)
        group.commit()
        assert group.archived_count == 1
    assert [(letter.key, letter.value, letter.headers[0]) for letter in dead.read()] == [(b"k", b"old", ("h", b"v"))]


def test_a_member_holds_a_limited_number_of_bytes(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.local.share_groups.records.MAX_LETTER_BYTES", 3000)
    topic = store.topic("jobs")
    topic.append_many([bytes(1000)] * 10)
    with store.share_group("g", topic, dead_letter=store.topic("dead")) as group:
        member: Any = group._acquisitions.member
        for _ in range(10):  # a client that never acknowledges
            member.exchange(Exchange({}, 1))
        assert [list(rows) for rows in member._held._rows.values()] == [[7, 8, 9]]


def test_deleted_topic_raises(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        records = iter(group)
        next(records)
        store.delete_topic("jobs")
        with pytest.raises(UnknownTopicError, match="jobs"):
            next(records)


def test_recreated_topic_does_not_inherit_share_state(store: Store, jobs: Topic[bytes, int]) -> None:
    assert len(drained(store, jobs)) == 10
    store.delete_topic("jobs")
    topic = store.topic("jobs", value=int)
    topic.append(7)
    assert drained(store, topic) == [(7, 1)]


def test_a_long_reason_is_shortened() -> None:
    message = dict(letter_headers(("t", 0), 0, "g", 1, "x" * 2**21))["_dlq.errors.message"].decode()
    assert message == "x" * 4095 + "…"
