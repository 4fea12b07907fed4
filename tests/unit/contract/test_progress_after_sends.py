"""A group's progress is stored only after the earlier sends of its process, as in Kafka Streams.

The output goes to a second store, with a producer that lingers for an hour. So only the group can have stored it.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import islice
from typing import Any
from uuid import uuid4

import pytest

from kafkalite import GroupMetadata, Store, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.api.writing import unstored_sends
from kafkalite.errors import (
    DeliveryError,
    KafkaTimeoutError,
    SerializationError,
    StoreBusyError,
    TransactionStateError,
    UnknownTopicError,
)
from kafkalite.system.clock import Deadline
from tests.kit.manual_clock import ManualClock
from tests.kit.stored import stored_values
from tests.unit.contract.kit import CLUSTERS, SERVERS, blocking_only, only

INPUT = list(range(6))
FIRST_PARTITION = TopicPartition("in", 0)
everywhere = only("file", *SERVERS, *CLUSTERS)
with_share_groups = only("file", *SERVERS)  # a share group on Apache Kafka cannot read to the end
both_kinds = pytest.mark.parametrize("kind", ["consumer_group", "share_group"])


class Stage:
    """The input of one group, and a producer for its output."""

    def __init__(self, store: Store, output_store: Store) -> None:
        self.store = store
        self.group_id = uuid4().hex
        self.source = store.topic("in", partitions=1, value=int)
        for value in INPUT:  # on Apache Kafka, `append_many` would add a transaction marker
            self.source.append(value)

        self.output_store = output_store
        self.output = output_store.topic("out", value=int)
        self.producer = output_store.producer(linger_ms=3_600_000)

    def member(self, kind: str = "consumer_group", **settings: Any) -> Any:
        return getattr(self.store, kind)(self.group_id, self.source, **settings)

    def forward(self, records: Iterator[Any], count: int | None = None) -> None:
        """Send the values of the next `count` records to the output, without a flush."""
        for record in islice(records, count):
            self.producer.send(self.output, record.value)

    def failing_send(self) -> Any:
        """Return the delivery of a record whose commit will fail."""
        self.output_store.topic("doomed")
        delivery = self.producer.send("doomed", b"x")
        self.output_store.delete_topic("doomed")
        return delivery

    def fail_sends(self) -> None:
        """Commit the failing sends without reporting their errors, as the background thread does."""
        self.producer._buffer.flush(Deadline(None))

    def stored(self) -> list[int]:
        """Return the values that have reached the output topic."""
        return stored_values(self.output)

    def committed(self) -> int:
        """Return the group's committed offset in the input, or 0 if it has none."""
        (group,) = self.store.admin.groups(self.group_id)
        return sum(partition.committed or 0 for partition in group.partitions)

    def input_after_restart(self, kind: str = "consumer_group") -> list[int]:
        """Return the values that a new member of the group receives."""
        with self.member(kind) as group:
            return sorted(record.value for record in group.records(until="end"))


@pytest.fixture
def stage(store: Store, open_store: Callable[..., Store]) -> Iterator[Stage]:
    stage = Stage(store, open_store(":memory:"))
    yield stage
    with suppress(DeliveryError):
        stage.producer.close()


@pytest.fixture
def no_grace_period(monkeypatch: pytest.MonkeyPatch) -> None:
    """For an asyncio group, the test's thread is another thread, which gets time to take its errors."""
    monkeypatch.setattr(unstored_sends, "ERROR_GRACE_SECONDS", 0)


# Commits


@everywhere
@pytest.mark.parametrize("call", ["commit", "commit_offsets", "seek", "close", "end"])
def test_a_commit_stores_earlier_sends(stage: Stage, call: str) -> None:
    with stage.member() as group:
        records = group.records(until="end")
        stage.forward(records, 3)
        calls = {
            "commit": group.commit,
            "commit_offsets": lambda: group.commit({FIRST_PARTITION: 3}),
            "seek": lambda: group.seek(FIRST_PARTITION, 4),
            "close": group.close,
            "end": lambda: list(records),
        }
        # Closing does not confirm the third record, which is still in flight.
        expected_offsets = {"commit": 3, "commit_offsets": 3, "seek": 4, "close": 2, "end": 6}

        calls[call]()

        assert stage.stored() == [0, 1, 2]
        assert stage.committed() == expected_offsets[call]


@everywhere
def test_a_transaction_with_a_group_stores_earlier_sends(stage: Stage) -> None:
    with stage.member(enable_auto_commit=False) as group:
        stage.forward(group.records(until="end"), 3)
        with stage.store.transaction(group):
            pass

        assert stage.stored() == [0, 1, 2]


@everywhere
def test_a_transaction_with_offsets_stores_earlier_sends(stage: Stage) -> None:
    stage.forward(stage.source.read(), 3)

    with stage.store.transaction() as tx:
        tx.send_offsets({FIRST_PARTITION: 3}, GroupMetadata(stage.group_id))

    assert stage.stored() == [0, 1, 2]


@everywhere
def test_a_dead_letter_stores_earlier_sends(stage: Stage) -> None:
    stage.store.topic("in").append(b"no int")
    stage.source.append(7)

    with stage.member(dead_letter=stage.store.topic("letters")) as group:
        stage.forward(group.records(until="end"), len(INPUT) + 1)

        assert stage.stored() == INPUT  # 7 was sent after the dead letter, so it still lingers


@with_share_groups
@pytest.mark.parametrize("call", ["commit", "close", "poll"])
def test_an_acknowledgement_stores_earlier_sends(stage: Stage, call: str) -> None:
    with stage.member("share_group") as group:
        (record,) = group.poll(timeout=60, max_records=1)
        stage.producer.send(stage.output, record.value)
        group.accept(record)

        getattr(group, call)()

        assert stage.stored() == [0]


@everywhere
def test_a_stuck_producer_times_out_a_commit(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise StoreBusyError("another process holds the lock")

    with stage.member(enable_auto_commit=False) as group, monkeypatch.context() as patch:
        stage.forward(group.records(until="end"), 3)
        patch.setattr(engine_of(stage.output_store), "commit_all", refuse)
        patch.setattr(unstored_sends, "FLUSH_SECONDS", 0.01)

        with pytest.raises(KafkaTimeoutError, match="topic 'out' of ") as raised:
            group.commit()

        assert stage.output_store.location in str(raised.value)
        assert stage.committed() == 0

        patch.undo()
        group.commit()

        assert stage.stored() == [0, 1, 2]
        assert stage.committed() == 3


# The iterable of `send_many`


@with_share_groups
@both_kinds
@blocking_only("the iterable reads from the group")
class TestSendMany:
    def test_a_commit_in_the_iterable_stores_its_earlier_items(self, stage: Stage, kind: str) -> None:
        def values() -> Iterator[int]:
            for record in group.records(until="end"):
                yield record.value
                if kind == "share_group":
                    group.accept(record)
                group.commit()
                assert stage.stored() == INPUT[: record.value + 1]

        with stage.member(kind) as group:
            delivery = stage.producer.send_many(stage.output, values())

        assert delivery.result() == {0: range(len(INPUT))}

    def test_another_thread_commits_while_the_iterable_waits(self, stage: Stage, kind: str) -> None:
        def values() -> Iterator[int]:
            for record in group.records(max_records=3):
                yield record.value
            other_thread.submit(group.commit).result()
            assert stage.stored() == [0, 1, 2]

        with stage.member(kind) as group, ThreadPoolExecutor(1) as other_thread:
            stage.producer.send_many(stage.output, values())

    @pytest.mark.parametrize("error", [LookupError, SerializationError])
    def test_an_error_loses_no_input(self, stage: Stage, kind: str, error: type[Exception]) -> None:
        outputs = [0, 1, 2] if error is LookupError else [0, 1, 2, "no int", 4, 5]

        with pytest.raises(error), stage.member(kind) as group:
            stage.producer.send_many(stage.output, (outputs[record.value] for record in group.records(until="end")))

        assert stage.stored() == [0, 1, 2]
        assert stage.input_after_restart(kind) == [3, 4, 5]


@with_share_groups
@both_kinds
@blocking_only("the iterable reads from the group")
class TestAtomicWrites:
    @pytest.mark.parametrize("has_begun", [False, True])
    def test_append_many_gets_no_records_from_a_group(self, stage: Stage, kind: str, has_begun: bool) -> None:
        with stage.member(kind) as group:
            records = group.records(until="end")
            if has_begun:
                next(records)
            with pytest.raises(TransactionStateError):
                stage.output.append_many(record.value for record in records)

        assert stage.stored() == []
        assert stage.input_after_restart(kind) == INPUT

    def test_a_transaction_gets_no_records_from_a_group(self, stage: Stage, kind: str) -> None:
        with stage.member(kind) as group, pytest.raises(TransactionStateError), stage.store.transaction() as tx:
            tx.send_many(stage.source, (record.value for record in group.records(until="end")))

        assert stage.input_after_restart(kind) == INPUT

    def test_the_iterable_of_append_many_cannot_commit(self, stage: Stage, kind: str) -> None:
        def values(records: list[Any]) -> Iterator[int]:
            for record in records:
                yield record.value
                if kind == "share_group":
                    group.accept(record)
                group.commit()

        with stage.member(kind) as group, pytest.raises(TransactionStateError):
            stage.output.append_many(values(group.poll(timeout=60)))

        assert stage.input_after_restart(kind) == INPUT

    def test_the_iterable_of_append_many_may_write_and_read_a_polled_batch(self, stage: Stage, kind: str) -> None:
        log = stage.output_store.topic("log")

        with stage.member(kind) as group:
            while len(stage.stored()) < len(INPUT):
                stage.output.append_many(log.append(b"").offset for _ in group.poll(timeout=60, max_records=2))

        assert stage.stored() == INPUT


# Commits in the background


@only("file")
@blocking_only("it moves the clock")
class TestInTheBackground:
    def test_positions_follow_the_stored_sends(self, stage: Stage, manual_clock: ManualClock) -> None:
        with stage.member() as group:
            records = iter(group)
            stage.forward(records, 2)
            stage.producer.flush()
            stage.forward(records, 3)
            manual_clock.advance(2)

            assert stage.stored() == [0, 1]
            assert stage.committed() == 2

            stage.producer.flush()
            manual_clock.advance(2)

            assert stage.committed() == 4  # the fifth record is still in flight

    def test_the_oldest_unstored_batch_is_the_limit(self, stage: Stage, manual_clock: ManualClock) -> None:
        with stage.member() as group, stage.output_store.producer(linger_ms=3_600_000) as second:
            second_output = stage.output_store.topic("second", value=int)
            records = iter(group)
            stage.forward(records, 2)
            second.send(second_output, next(records).value)
            stage.forward(records, 2)
            manual_clock.advance(2)

            assert stage.committed() == 0

            stage.producer.flush()
            manual_clock.advance(2)

            assert stage.committed() == 2  # the second producer still has the output of offset 2

    def test_a_batch_that_is_older_than_the_member_counts(self, stage: Stage, manual_clock: ManualClock) -> None:
        stage.producer.send(stage.output, -1)
        with stage.member() as group:
            stage.forward(iter(group), 4)
            manual_clock.advance(2)

            assert stage.committed() == 0

    def test_a_batch_that_is_opened_during_a_seek_counts(
        self, stage: Stage, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        with stage.member() as group:
            list(group.records(until="end"))
            with monkeypatch.context() as patch:  # as if another thread sent right after the flush
                patch.setattr(group._session.sends, "flush", lambda: stage.producer.send(stage.output, -1))
                group.seek(FIRST_PARTITION, 0)
            stage.forward(iter(group), 4)
            manual_clock.advance(2)

            assert stage.committed() == 0

    def test_a_removed_member_leaves_only_its_limit(self, stage: Stage, manual_clock: ManualClock) -> None:
        with stage.member(max_poll_interval_ms=1000) as group:
            stage.forward(iter(group), 4)
            manual_clock.advance(3)

            assert stage.input_after_restart() == INPUT

    def test_sends_without_acks_hold_nothing_back(self, stage: Stage, manual_clock: ManualClock) -> None:
        with stage.member() as group, stage.output_store.producer(acks=0, linger_ms=3_600_000) as producer:
            for record in islice(group, 4):
                producer.send(stage.output, record.value)
            manual_clock.advance(2)

            assert stage.committed() == 3  # the fourth record is still in flight

    def test_an_acknowledgement_follows_its_send(self, stage: Stage, manual_clock: ManualClock) -> None:
        with stage.member("share_group") as group:
            (record,) = group.poll(max_records=1)
            stage.producer.send(stage.output, record.value)
            group.accept(record)
            manual_clock.advance(0.1)

            assert stage.stored() == [0]
            assert group.lag() == {FIRST_PARTITION: 5}

    @both_kinds
    def test_a_waiting_member_raises_for_a_failure_that_no_thread_takes(self, stage: Stage, kind: str) -> None:
        with stage.member(kind) as group:
            group.poll()
            with ThreadPoolExecutor(1) as other_thread:
                other_thread.submit(stage.failing_send).result()
            stage.fail_sends()

            assert group.poll(timeout=unstored_sends.ERROR_GRACE_SECONDS - 1) == []
            with pytest.raises(DeliveryError):
                group.poll(timeout=60)

        assert stage.input_after_restart(kind) == INPUT


# Failed sends


@with_share_groups
@both_kinds
@pytest.mark.usefixtures("no_grace_period")
@pytest.mark.parametrize("has_callback", [False, True])
def test_a_failed_send_stops_the_group(stage: Stage, kind: str, has_callback: bool) -> None:
    with stage.member(kind) as group:
        records = group.records(until="end")
        next(records)
        delivery = stage.failing_send()
        if has_callback:
            delivery.add_done_callback(lambda failed_delivery: failed_delivery.exception())

        with pytest.raises(DeliveryError, match="topic 'doomed'") as raised:
            list(records)

        delivery.exception()  # taking the error now is too late to let the group continue
        with pytest.raises(DeliveryError):
            group.commit()

    assert [record.value for record, _ in raised.value.failures] == [b"x"]
    assert stage.input_after_restart(kind) == INPUT


@everywhere
@pytest.mark.usefixtures("no_grace_period")
@pytest.mark.parametrize("order", [1, -1], ids=["group_exits_first", "producer_exits_first"])
def test_a_send_that_fails_at_the_exit_keeps_its_input(stage: Stage, order: int) -> None:
    group = stage.member()
    blocks = ExitStack()
    for block in (stage.producer, group)[::order]:
        blocks.enter_context(block)

    records = iter(group)
    next(records)
    stage.failing_send()
    stage.forward(records, 3)

    with pytest.raises(DeliveryError):
        blocks.close()

    assert stage.input_after_restart() == INPUT


@with_share_groups
@both_kinds
def test_a_program_that_takes_the_error_continues(stage: Stage, kind: str) -> None:
    with stage.member(kind) as group:
        for _ in group.records(until="end"):
            assert isinstance(stage.failing_send().exception(), UnknownTopicError)

    assert stage.input_after_restart(kind) == []


@with_share_groups
@both_kinds
@pytest.mark.parametrize("closes_by_hand", [False, True])
def test_an_error_that_ends_the_program_keeps_its_input(stage: Stage, kind: str, closes_by_hand: bool) -> None:
    with suppress(UnknownTopicError), stage.member(kind) as group:
        records = iter(group)
        first = next(records)
        delivery = stage.failing_send()
        if kind == "share_group":
            group.accept(first)
        else:
            next(records)

        try:
            delivery.result()
        finally:
            if closes_by_hand:
                group.close()

    assert stage.input_after_restart(kind) == INPUT


@everywhere
@pytest.mark.parametrize("source", ["delivery", "close"])
def test_another_threads_failure_does_not_stop_the_group(
    stage: Stage, source: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unstored_sends, "ERROR_GRACE_SECONDS", 3600)
    with stage.member() as group, ThreadPoolExecutor(1) as other_thread:
        delivery = other_thread.submit(stage.failing_send).result()
        stage.fail_sends()

        assert [record.value for record in group.records(until="end")] == INPUT
        assert stage.committed() == 0

        take_error = delivery.result if source == "delivery" else stage.producer.close
        assert other_thread.submit(take_error).exception() is not None

    assert stage.committed() == len(INPUT)


@only("file")
@blocking_only("the test chooses the group's thread")
def test_a_new_thread_is_not_taken_for_a_sender_that_has_ended(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    """The system gives it the same id."""
    monkeypatch.setattr(unstored_sends, "ERROR_GRACE_SECONDS", 3600)
    with stage.member() as group:
        with ThreadPoolExecutor(1) as sender:
            delivery = sender.submit(stage.failing_send).result()
            stage.fail_sends()

        with ThreadPoolExecutor(1) as reader:
            assert reader.submit(lambda: [record.value for record in group.records(until="end")]).result() == INPUT
        assert isinstance(delivery.exception(), UnknownTopicError)

    assert stage.committed() == len(INPUT)


@everywhere
@blocking_only("the callback is a plain function")
def test_a_commit_in_on_revoked_keeps_the_input_of_the_error_that_ends_the_block(stage: Stage) -> None:
    with suppress(UnknownTopicError), stage.member(on_revoked=lambda group, _: group.commit()) as group:
        next(iter(group))
        stage.failing_send().result()

    assert stage.input_after_restart() == INPUT
