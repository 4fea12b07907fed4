"""Which groups are stalled, and what a description says about their oldest records and their members."""

import contextlib
import os
import re
import socket
from typing import Any

import pytest

import kafkalite
from kafkalite import GroupInfo, GroupPartition, Store, TopicPartition
from kafkalite.backend import retry_note, wait_notes
from kafkalite.console import diagnosis
from kafkalite.metrics import StoreCollector
from kafkalite.system import clock
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.store("file", durability="none")
both_kinds = pytest.mark.parametrize("kind", ["consumer", "share"])


def described(store: Store) -> GroupInfo:
    (info,) = store.admin.groups("billing")
    return info


def join(store: Store, kind: str) -> Any:
    if kind == "share":
        return store.share_group("billing", "orders", acquire_timeout_ms=3_600_000)
    return store.consumer_group("billing", "orders", max_poll_interval_ms=36_000_000)


def process_one(group: Any) -> None:
    (record,) = group.poll(max_records=1)
    if isinstance(group, kafkalite.ShareGroup):
        group.accept(record)
    group.commit()


def metric(store: Store, name: str) -> list[float]:
    return [
        sample.value for family in StoreCollector(store).collect() if family.name == name for sample in family.samples
    ]


@both_kinds
@pytest.mark.parametrize("processed_count", [0, 1])
def test_hung_member_is_stalled_after_a_minute(
    store: Store, manual_clock: ManualClock, kind: str, processed_count: int
) -> None:
    timestamps_ms = [clock.now_ms() - 9000, clock.now_ms() - 5000]
    store.topic("orders").append_many([b"a", b"b"], timestamps_ms=timestamps_ms)

    with join(store, kind) as group:
        for _ in range(processed_count):
            process_one(group)
        next(group.records())
        manual_clock.advance(55)
        assert not described(store).is_stalled
        assert metric(store, "kafkalite_consumergroup_stalled_seconds") == [0]

        manual_clock.advance(10)
        info = described(store)
        assert info.is_stalled
        assert info.partitions[0].oldest_timestamp_ms == timestamps_ms[processed_count]
        hint = diagnosis.hints(info)[0].lower()  # Windows has the computer's name in capitals.
        assert f"process {os.getpid()} on {socket.gethostname().lower()}" in hint
        assert metric(store, "kafkalite_consumergroup_stalled_seconds") == [pytest.approx(65, abs=1)]
        age = (clock.now_ms() - timestamps_ms[processed_count]) / 1000
        assert metric(store, "kafkalite_consumergroup_oldest_record_age_seconds") == [pytest.approx(age, abs=1)]


@both_kinds
def test_group_with_an_old_backlog_is_not_stalled(store: Store, manual_clock: ManualClock, kind: str) -> None:
    orders = store.topic("orders", partitions=4)
    for number in range(4):
        orders.append_many([b"a", b"b"], partition=number)
    with join(store, kind) as group:
        process_one(group)
    manual_clock.jump(3600)

    with join(store, kind) as group:
        group.poll(timeout=0, max_records=1)
        assert not described(store).is_stalled

        # Some partitions get no commit for over a minute, while the member works on the others.
        for _ in range(2):
            process_one(group)
            manual_clock.advance(40)
            assert not described(store).is_stalled


@both_kinds
def test_idle_group_with_a_new_record_is_not_stalled(store: Store, manual_clock: ManualClock, kind: str) -> None:
    orders = store.topic("orders")
    orders.append(b"a")
    with join(store, kind) as group:
        process_one(group)
        manual_clock.advance(70)
        assert described(store).partitions[0].oldest_timestamp_ms is None

        orders.append(b"b")

        assert described(store).lag == 1
        assert not described(store).is_stalled


@both_kinds
def test_group_without_members_has_a_hint_instead(store: Store, manual_clock: ManualClock, kind: str) -> None:
    store.topic("orders").append_many([b"a", b"b"])
    with join(store, kind) as group:
        process_one(group)
    manual_clock.jump(3600)

    info = described(store)

    assert diagnosis.status(info) == "Empty"
    assert "lag, but no members" in diagnosis.hints(info)[0]


def test_hung_member_is_found_beside_a_working_one(store: Store, manual_clock: ManualClock) -> None:
    orders = store.topic("orders", partitions=2)
    with join(store, "consumer") as hung, join(store, "consumer") as working:
        for group in (hung, working, hung, working):
            group.poll(timeout=0)
        for number in range(2):
            orders.append_many([b"a", b"b", b"c"], partition=number)
        process_one(hung)

        for _ in range(2):
            manual_clock.advance(35)
            process_one(working)

        stalled = [partition for partition in described(store).partitions if partition.stalled_since_ms]
        assert [TopicPartition(partition.topic, partition.partition) for partition in stalled] == list(hung.assignment)


@both_kinds
def test_hung_partition_is_found_beside_a_working_one(store: Store, manual_clock: ManualClock, kind: str) -> None:
    orders = store.topic("orders", partitions=2)
    with join(store, kind) as hung:
        if kind == "consumer":
            hung.poll(timeout=0)
            hung.pause([TopicPartition("orders", 0)])
        orders.append(b"a", partition=0)
        hung.poll(timeout=0)

        with join(store, kind) if kind == "share" else contextlib.nullcontext(hung) as group:
            for _ in range(2):
                manual_clock.advance(35)
                orders.append(b"b", partition=1)
                process_one(group)

            assert [bool(partition.stalled_since_ms) for partition in described(store).partitions] == [True, False]


@pytest.mark.parametrize("note", ["", retry_note.encode(1, "KeyError"), wait_notes.running(1)])
def test_partition_beside_a_backlog_is_stalled_once_it_has_had_its_turn(
    store: Store, manual_clock: ManualClock, note: str
) -> None:
    orders = store.topic("orders", partitions=2)
    with join(store, "consumer") as group:
        group.poll(timeout=0)
        group.pause([TopicPartition("orders", 0)])
        member = group._session.checked_member()
        (partition,) = member.paused
        member.commit({partition: 0}, {partition: note}, is_explicit=True)
        for number in range(2):
            orders.append_many([b"a", b"b"], partition=number)

        for _ in range(2):
            manual_clock.advance(35)
            process_one(group)

        assert described(store).is_stalled == bool(note)


def test_the_minute_begins_after_max_wait(store: Store, manual_clock: ManualClock) -> None:
    store.topic("orders").append(b"a")
    with join(store, "consumer") as group:
        next(group.batches(max_records=10, max_wait=10))

        manual_clock.advance(55)
        assert not described(store).is_stalled
        manual_clock.advance(10)
        assert described(store).is_stalled


def test_retry_of_a_share_group_waits_only_once_it_is_due(store: Store, manual_clock: ManualClock) -> None:
    orders = store.topic("orders")
    orders.append(b"a")
    with join(store, "share") as group:
        (record,) = group.poll()
        assert described(store).partitions[0].failed_attempts == 0
        group.release(record, delay=100)
        group.commit()

        manual_clock.advance(90)
        orders.append(b"b")
        assert described(store).partitions[0].failed_attempts == 1
        assert not described(store).is_stalled

        process_one(group)
        manual_clock.advance(65)
        assert not described(store).is_stalled
        manual_clock.advance(10)
        assert described(store).is_stalled


def test_kafka_client_that_has_committed_nothing_has_a_hint() -> None:
    with_records = GroupPartition("orders", 0, owner="client", committed=None, end=5, lag=None)
    empty = with_records._replace(partition=1, start=5)
    info = GroupInfo("billing", "Stable", 1, "range", members=(), partitions=(with_records, empty))

    (hint,) = diagnosis.hints(info)

    assert re.match(r"Nothing is committed .*orders-0,", hint)


def test_retry_note_survives_any_error_and_bytes_after_it() -> None:
    note = retry_note.encode(3, "ValueError: a;b\n\0" + "c" * 5000)

    attempts, error = retry_note.decode(note + "junk;")

    assert attempts == 3
    assert error == ("ValueError: a,b  " + "c" * 5000)[:200]


def test_consumer_that_keeps_restarting_is_stalled(store: Store, manual_clock: ManualClock) -> None:
    store.topic("orders").append_many([b"a", b"b"])
    marks = []
    for _ in range(4):
        with contextlib.suppress(ValueError), join(store, "consumer") as group:
            next(group.records())
            marks.append(described(store).is_stalled)
            manual_clock.advance(25)
            raise ValueError
    assert marks == [False, False, False, True]

    manual_clock.jump(3600)
    with join(store, "consumer") as group:
        next(group.records())
        assert not described(store).is_stalled


def test_commit_of_the_same_offset_is_no_progress(store: Store, manual_clock: ManualClock) -> None:
    store.topic("orders").append_many([b"a", b"b", b"c"])
    with join(store, "consumer") as group:
        process_one(group)
        member = group._session.checked_member()
        (partition,) = member.owned
        for attempt in (1, 2):
            manual_clock.advance(35)
            member.commit({partition: 1}, {partition: retry_note.encode(attempt, "KeyError")}, is_explicit=True)

        assert described(store).partitions[0].failed_attempts == 2
        assert described(store).is_stalled
        process_one(group)
        assert not described(store).is_stalled


def test_partition_without_a_readable_record_has_a_hint() -> None:
    blocked = GroupPartition("orders", 0, owner=None, committed=0, end=5, lag=5)
    readable = blocked._replace(partition=1, oldest_timestamp_ms=1)
    expired = blocked._replace(partition=2, start=5)
    info = GroupInfo("billing", "Empty", 1, "range", members=(), partitions=(blocked, readable, expired))

    assert re.search(r"orders-0 cannot be read", diagnosis.hints(info)[-1])
    assert "transaction" not in diagnosis.hints(info._replace(epoch=-1))[-1]
