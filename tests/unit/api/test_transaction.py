"""Transactions: atomicity, deliveries, rewinding of consumer groups, and fencing."""
# ruff: noqa: PT012, SIM117  (it is the end of a block that raises, and the block belongs to the test)

import threading
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Operation
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    FencedMemberError,
    OffsetConflictError,
    OutcomeUnknownError,
    ProducerFencedError,
    RecordTooLargeError,
    StoreBusyError,
    StoreFailedError,
    TransactionStateError,
    UnknownTopicError,
)
from kafkalite.local.transactions import transaction_log
from kafkalite.model import RecordMetadata
from kafkalite.storage.journal.place import resolve
from kafkalite.system import background
from tests.kit.internals import membership
from tests.unit.storage.kit import Fault, values

pytestmark = pytest.mark.store("file")


OpenStore = Callable[..., Store]
MANUAL = {"enable_auto_commit": False}


def commits(store: Store) -> int:
    return int(engine_of(store).index.positions().commits)


# All or nothing


def test_records_of_several_topics_become_visible_with_one_commit(store: Store) -> None:
    a = store.topic("a", partitions=3)
    b = store.topic("b", value=str)
    before = commits(store)
    with store.producer() as producer, producer.transaction() as tx:
        sent = [tx.send(a, b"%d" % number, partition=number % 3) for number in range(9)]
        other = tx.send_many(b, ["x", "y"])
        with store.autocommit():
            assert values(store, "a") == values(store, "b") == []
        assert not sent[0].done()
        assert not other.done()
    assert commits(store) == before + 1
    assert [delivery.result(0).offset for delivery in sent] == [0, 0, 0, 1, 1, 1, 2, 2, 2]
    assert other.result(0) == {0: range(2)}
    assert sorted(filter(None, values(store, "a"))) == [b"%d" % number for number in range(9)]


def test_an_exception_aborts_and_is_raised_again_and_deliveries_say_so(store: Store) -> None:
    topic = store.topic("t")
    with pytest.raises(ZeroDivisionError), store.transaction() as tx:
        delivery = tx.send(topic, b"x")
        raise ZeroDivisionError
    assert values(store) == []
    with pytest.raises(TransactionStateError, match="nothing was committed"):
        delivery.result()
    with pytest.raises(TransactionStateError, match="was aborted"):
        tx.send(topic, b"x")


def test_abort_ends_the_transaction_before_the_block_exits(store: Store) -> None:
    topic = store.topic("t")
    with store.transaction() as tx:
        delivery = tx.send(topic, b"x")
        tx.abort()
        with pytest.raises(TransactionStateError, match="was aborted"):
            tx.abort()
    assert isinstance(delivery.exception(), TransactionStateError)
    assert values(store) == []


def test_an_empty_transaction_commits_nothing(store: Store) -> None:
    before = commits(store)
    with store.producer() as producer, producer.transaction() as tx:
        assert tx.send_many(store.topic("t"), []).done()
    assert commits(store) == before + 1  # the topic


def test_ended_transaction_raises_and_cannot_be_reentered(store: Store) -> None:
    topic = store.topic("t")
    with store.transaction() as tx:
        tx.send(topic, b"1")
    for call in (lambda: tx.send(topic, b"2"), lambda: tx.send_many(topic, [b"2"]), tx.abort, tx.__enter__):
        with pytest.raises(TransactionStateError, match="was committed"):
            call()
    with pytest.raises(TransactionStateError, match="was not begun"):
        store.transaction().send(topic, b"x")
    assert values(store) == [b"1"]


def test_waiting_for_a_delivery_inside_the_transaction_raises(store: Store) -> None:
    with store.transaction() as tx:
        delivery = tx.send(store.topic("t"), b"x")
        with pytest.raises(TransactionStateError, match="no outcome yet"):
            delivery.result()
    assert delivery.result().offset == 0


def test_callbacks_are_called_at_the_commit(store: Store) -> None:
    told: list[Any] = []
    with store.transaction() as tx:
        tx.send(store.topic("t"), b"x", timestamp_ms=5).add_done_callback(lambda done: told.append(done.result()))
        assert told == []
    assert told == [RecordMetadata("t", 0, 0, 5)]


def test_producer_refuses_sends_during_a_transaction_and_flushes_earlier_ones(store: Store) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=3_600_000) as producer:
        producer.send(topic, b"before")
        with producer.transaction() as tx, store.autocommit():
            tx.send(topic, b"within")
            with pytest.raises(TransactionStateError, match="send through it"):
                producer.send(topic, b"x")
            with pytest.raises(TransactionStateError, match="send through it"):
                producer.send_many("t", [b"x"])
            with (
                pytest.raises(TransactionStateError, match="an open transaction"),
                producer.transaction(),
            ):
                pass
        producer.send(topic, b"after")
    assert values(store) == [b"before", b"within", b"after"]


def test_producer_sequences_continue_across_transactions(store: Store) -> None:
    topic = store.topic("t")
    with store.producer() as producer:
        for number in range(8):
            producer.send(topic, b"%d" % number).result()
            with producer.transaction() as tx:
                tx.send(topic, b"t%d" % number)
            with pytest.raises(ZeroDivisionError), producer.transaction() as tx:
                tx.send(topic, b"never")
                raise ZeroDivisionError
    assert values(store) == [value for number in range(8) for value in (b"%d" % number, b"t%d" % number)]


def test_headers_keys_nulls_and_timestamps_arrive(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    with store.transaction() as tx:
        tx.send(topic, None, key=b"k", headers={"h": b"v"}, timestamp_ms=7)
        tx.send_many(topic, [b"a", b"b"], keys=[b"k", b"k"], headers=[(), [("x", None)]], timestamps_ms=[8, 9])
    assert [(r.value, r.key, r.headers, r.timestamp_ms) for r in topic.read()] == [
        (None, b"k", (("h", b"v"),), 7),
        (b"a", b"k", (), 8),
        (b"b", b"k", (("x", None),), 9),
    ]


def test_more_records_than_a_batch_holds(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    with store.producer(batch_size=1000) as producer, producer.transaction() as tx:
        sent = [tx.send(topic, b"%04d" % number) for number in range(2000)]
    places = [delivery.result(0) for delivery in sent]
    read = {(r.partition, r.offset): r.value for r in topic.read()}
    assert [read[place.partition, place.offset] for place in places] == [b"%04d" % number for number in range(2000)]
    assert {place.partition for place in places} == {0, 1}


def test_invalid_record_is_omitted_and_the_rest_is_committed(store: Store) -> None:
    topic = store.topic("t", max_message_bytes=100)
    with store.transaction() as tx:
        tx.send(topic, b"good")
        with pytest.raises(RecordTooLargeError):
            tx.send(topic, bytes(101))
        with pytest.raises(RecordTooLargeError):
            tx.send_many(topic, [b"half", bytes(101)])
        with pytest.raises(UnknownTopicError):
            tx.send("nowhere", b"x")
        with pytest.raises(ConfigError):
            tx.send(topic, b"x", partition=5)
    assert values(store) == [b"good"]


def test_topic_of_another_store_is_refused(store: Store, open_store: OpenStore) -> None:
    foreign = open_store(":memory:").topic("t")
    with store.transaction() as tx, pytest.raises(ConfigError, match="of this store"):
        tx.send(foreign, b"x")


def test_outgrowing_max_commit_bytes_fails_at_that_send_and_the_rest_fits(
    open_store: OpenStore, tmp_path: Path
) -> None:
    limit = 1 << 20
    store = open_store(tmp_path / "s.klite", max_commit_bytes=limit)
    topic = store.topic("t", partitions=2)
    with store.transaction() as tx:
        count = 0
        with pytest.raises(RecordTooLargeError, match="max_commit_bytes"):
            while True:
                tx.send(topic, bytes(1000), headers=[("h", b"v")])
                count += 1
        with pytest.raises(RecordTooLargeError, match="max_commit_bytes"):
            tx.send_many(topic, [bytes(1000)] * 100)
    assert count > 900
    assert len(values(store)) == count


def test_maximum_size_transaction_of_tiny_records_is_committed(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s.klite", max_commit_bytes=1 << 20)
    topic = store.topic("t", partitions=50)
    with store.producer(batch_size=100) as producer, producer.transaction() as tx:
        count = 0
        with pytest.raises(RecordTooLargeError):
            while True:
                tx.send(topic, b"", partition=count % 50, timestamp_ms=count * 1_000_000)
                count += 1
    assert len(values(store)) == count


# Conditions


def test_a_condition_that_fails_fails_the_whole_and_writes_nothing(store: Store) -> None:
    a = store.topic("a")
    b = store.topic("b")
    b.append(b"first")
    with pytest.raises(OffsetConflictError) as caught, store.transaction() as tx:
        delivery = tx.send(a, b"x")
        tx.send(b, b"second", expected_end_offset=0)
    assert caught.value.expected == 0
    assert caught.value.actual == 1
    assert delivery.exception() is caught.value
    assert values(store, "a") == []
    assert values(store, "b") == [b"first"]


def test_conditions_count_what_the_transaction_sent_before(store: Store) -> None:
    topic = store.topic("t")
    with store.transaction() as tx:
        for number in range(3):
            tx.send(topic, b"%d" % number, expected_end_offset=number)
        tx.send(topic, b"3")
        tx.send_many(topic, [b"4", b"5"], expected_end_offset=4)
    assert values(store) == [b"%d" % number for number in range(6)]


def test_a_condition_needs_one_partition(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    with store.transaction() as tx:
        with pytest.raises(ConfigError, match="one partition"):
            tx.send(topic, b"x", expected_end_offset=0)
        tx.send(topic, b"x", expected_end_offset=0, partition=1)


# Ends from elsewhere


def test_closing_the_producer_aborts_and_leaving_the_block_says_so(store: Store) -> None:
    topic = store.topic("t")
    producer = store.producer()
    with pytest.raises(TransactionStateError, match="producer or store"), producer.transaction() as tx:
        delivery = tx.send(topic, b"x")
        producer.close()
    assert delivery.done()
    assert values(store) == []


def test_closing_the_store_aborts(tmp_path: Path) -> None:
    store = kafkalite.connect(tmp_path / "s.klite")
    topic = store.topic("t")
    with pytest.raises(TransactionStateError, match="closed"), store.transaction() as tx:
        tx.send(topic, b"x")
        store.close()
    with kafkalite.connect(tmp_path / "s.klite") as again:
        assert values(again) == []
        assert again.check().ok


def test_a_topic_deleted_meanwhile_fails_the_commit_as_a_whole(store: Store) -> None:
    a = store.topic("a")
    b = store.topic("b")
    with pytest.raises(UnknownTopicError), store.transaction() as tx:
        tx.send(a, b"x")
        tx.send(b, b"x")
        with store.autocommit():
            store.delete_topic("b")
    assert values(store, "a") == []


def test_threads_may_send_into_one_transaction(store: Store) -> None:
    topic = store.topic("t")
    with store.transaction() as tx:
        threads = [threading.Thread(target=lambda: [tx.send(topic, b"x") for _ in range(200)]) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert len(values(store)) == 800


# Failures of the commit


def test_at_every_step_of_its_commit_an_interrupt_leaves_all_or_nothing(open_store: OpenStore, tmp_path: Path) -> None:
    outcomes = Counter()
    for step in range(1, 40):
        store = open_store(tmp_path / f"{step}.klite")
        a = store.topic("a")
        b = store.topic("b")
        fault = Fault(step, KeyboardInterrupt)
        deliveries = []

        try:
            with store.transaction() as tx:
                deliveries = [tx.send(a, b"x"), tx.send(b, b"y")]
                # The fault applies only to the commit, which runs when the block ends.
                fault.__enter__()
        except KeyboardInterrupt:
            pass
        finally:
            fault.__exit__(None, None, None)
        store.flush()

        stored = values(store, "a"), values(store, "b")
        assert stored in (([], []), ([b"x"], [b"y"]))
        assert [delivery.exception() is None for delivery in deliveries] == [bool(stored[0])] * 2
        outcomes[bool(stored[0])] += 1
        if len(fault.fault_points) < step:
            break

    assert outcomes[True] >= 2
    assert outcomes[False] >= 1


def test_a_flush_that_fails_once_is_tried_again_and_the_commit_holds(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = store.topic("t")
    with store.transaction() as tx:
        tx.send(topic, b"x")
        monkeypatch.setattr(engine_of(store).flusher, "wait", failing_once(engine_of(store).flusher.wait))
    assert values(store) == [b"x"]


def failing_once(wait: Callable[..., None]) -> Callable[..., None]:
    left = [1]

    def fails(*arguments: Any) -> None:
        if left[0]:
            left[0] -= 1
            raise StoreFailedError("the flush failed")
        wait(*arguments)

    return fails


def test_an_unknown_outcome_raises_and_the_group_resumes_at_the_right_record(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = store.topic("in")
    out = store.topic("out")
    source.append_many([b"0", b"1"])

    def fails(*_: Any) -> None:
        raise StoreFailedError("the flush failed")

    with store.consumer_group("g", source, **MANUAL) as group:
        records = group.records(until="end")
        with (
            monkeypatch.context() as patch,
            pytest.raises(OutcomeUnknownError, match=r"whether the transaction .*store\.flush\(\)"),
        ):
            with store.transaction(group) as tx:
                delivery = tx.send(out, next(records).value)
                patch.setattr(engine_of(store).flusher, "wait", fails)
        assert isinstance(delivery.exception(), OutcomeUnknownError)
        with store.transaction(group) as tx:
            tx.send(out, next(records).value)  # the second: the first one was appended
    store.flush()
    assert values(store, "out") == [b"0", b"1"]


def test_a_block_whose_commit_had_an_unknown_outcome_does_not_say_that_nothing_was_committed(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = store.topic("t")

    def fails(*_: Any) -> None:
        raise StoreFailedError("the flush failed")

    with monkeypatch.context() as patch, pytest.raises(OutcomeUnknownError), store.transaction() as tx:
        tx.send(topic, b"x")
        patch.setattr(engine_of(store).flusher, "wait", fails)
        with pytest.raises(OutcomeUnknownError):
            tx.commit()
    store.flush()
    assert values(store) == [b"x"]


def test_commit_delayed_in_another_thread_is_withdrawn(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("t")
    real = engine_of(store).commit_all
    late: list[Operation] = []

    def slow(operations: list[Operation], *arguments: Any) -> None:
        if not late:
            late.extend(operations)
            raise OutcomeUnknownError("another thread is appending")
        real(operations, *arguments)

    monkeypatch.setattr(engine_of(store), "commit_all", slow)
    with pytest.raises(StoreBusyError, match="nothing was committed"), store.transaction() as tx:
        delivery = tx.send(topic, b"x")
    with pytest.raises(TransactionStateError, match="took too long"):
        engine_of(store).commit(late[0])
    assert isinstance(delivery.exception(), StoreBusyError)
    assert values(store) == []


# Groups


@pytest.fixture
def source(store: Store) -> kafkalite.Topic[bytes, Any]:
    topic = store.topic("in")
    topic.append_many([b"%d" % number for number in range(10)])
    store.topic("out")
    return topic


def test_a_group_that_commits_by_itself_is_refused(store: Store, source: Any) -> None:
    with store.consumer_group("g", source) as group, pytest.raises(ConfigError, match="enable_auto_commit=False"):
        store.transaction(group).__enter__()
    with pytest.raises(ClosedError), store.transaction(store.consumer_group("g", source, **MANUAL)):
        pass


def test_in_flight_offset_is_committed_with_the_records(store: Store, source: Any) -> None:
    with store.consumer_group("g", source, **MANUAL) as group, store.producer() as producer:
        before = commits(store)
        for record in group.records(until="end", max_records=3):
            with producer.transaction(group) as tx:
                tx.send("out", record.value)
        assert commits(store) == before + 3
        assert list(group.committed().values()) == [3]
    with store.consumer_group("g", source, **MANUAL) as group:
        assert [record.value for record in group.records(until="end", max_records=1)] == [b"3"]
    assert values(store, "out") == [b"0", b"1", b"2"]


def test_an_exception_rewinds_to_before_the_uncommitted_records_in_the_same_loop(store: Store, source: Any) -> None:
    seen = []
    fails = [b"2", b"2", b"7"]
    with store.consumer_group("g", source, **MANUAL) as group, store.producer() as producer:
        for record in group.records(until="end"):
            seen.append(record.value)
            try:
                with producer.transaction(group) as tx:
                    tx.send("out", record.value)
                    if fails and record.value == fails[0]:
                        raise KeyError(fails.pop(0))
            except KeyError:
                pass
    assert seen == [b"0", b"1", b"2", b"2", b"2", b"3", b"4", b"5", b"6", b"7", b"7", b"8", b"9"]
    assert values(store, "out") == [b"%d" % number for number in range(10)]


@pytest.mark.parametrize("how", ["records", "poll", "batches"])
def test_several_records_in_one_transaction_come_again_after_an_abort(store: Store, source: Any, how: str) -> None:
    def take(group: Any) -> list[bytes]:
        if how == "records":
            return [record.value for record in group.records(until="end", max_records=4)]
        records = group.poll(max_records=4) if how == "poll" else next(group.batches())
        return [record.value for record in records]

    with store.consumer_group("g", source, **MANUAL) as group:
        with store.transaction(group) as tx:
            first = take(group)
            tx.abort()
        with store.transaction(group) as tx:
            assert take(group) == first
            tx.send_many("out", first)
        rest = [record.value for record in group.records(until="end")]
    assert first + rest == [b"%d" % number for number in range(10)]
    assert values(store, "out") == first


def test_abort_after_a_seek_rewinds_to_the_seek_offset(store: Store, source: Any) -> None:
    with store.consumer_group("g", source, **MANUAL) as group:
        list(group.records(until="end"))
        group.commit()
        (partition,) = group.assignment
        group.seek(partition, 2)
        for how, first, committed in (("abort", 2, 10), ("commit", 2, 5), ("abort", 5, 5)):
            with store.transaction(group) as tx:
                assert [record.offset for record in group.poll(max_records=3)] == [first, first + 1, first + 2]
                group.committed()  # only looks
                getattr(tx, how)()
            assert group.committed() == {partition: committed}


def test_a_group_can_be_in_one_transaction_at_a_time(store: Store, source: Any) -> None:
    with store.consumer_group("g", source, **MANUAL) as group, store.transaction(group), store.autocommit():
        with pytest.raises(TransactionStateError, match="already in a transaction"), store.transaction(group):
            pass


def test_no_partition_is_revoked_during_a_transaction(store: Store) -> None:
    source = store.topic("in2", partitions=2)
    for number in range(2):
        source.append_many([b"%d" % number] * 3, partition=number)
    store.topic("out")
    with store.consumer_group("g", source, **MANUAL) as first:
        with store.transaction(first) as tx:
            records = first.records(until="end")
            tx.send("out", next(records).value)
            with store.consumer_group("g", source, **MANUAL) as second:
                assert second.poll(timeout=0.2) == []
                tx.send_many("out", [record.value for record in records])
                assert len(first.assignment) == 2
        assert len(values(store, "out")) == 6
        with store.consumer_group("g", source, **MANUAL) as second:
            assert first.poll(timeout=0) == []
            assert second.poll(timeout=0) == []
            assert len(first.assignment) == len(second.assignment) == 1


@pytest.mark.parametrize("until", ["end", None])
def test_member_without_partitions_accepts_an_assignment_during_a_transaction(store: Store, until: Any) -> None:
    """It has nothing to give up: taking no notice of the group it would wait for its partitions forever."""
    source = store.topic("in2", partitions=2)
    for number in range(2):
        source.append_many([b"%d" % number] * 3, partition=number)
    store.topic("out")
    with store.consumer_group("g", source, **MANUAL) as first:
        assert len(first.poll(max_records=1)) == 1
        with store.consumer_group("g", source, **MANUAL) as second:
            with store.transaction(second) as tx:
                assert second.assignment == []
                background.after(0.2, lambda: first.poll(timeout=0))  # the clock moves only once `second` waits
                received = [record.value for record in second.records(until=until, max_records=3, timeout=60)]
                assert len(received) == 3
                tx.send_many("out", received)
            assert values(store, "out") == received
            assert list(second.committed().values()) == [3]


def test_a_member_that_was_removed_meanwhile_commits_nothing(store: Store, source: Any) -> None:
    with store.consumer_group("g", source, **MANUAL) as group:
        with pytest.raises(FencedMemberError), store.transaction(group) as tx:
            tx.send("out", next(group.records(until="end")).value)
            membership(group).remove()
        assert values(store, "out") == []
        with store.transaction(group) as tx:
            tx.send("out", next(group.records(until="end")).value)
    assert values(store, "out") == [b"0"]


def test_a_member_that_joined_again_within_the_transaction_commits_nothing(store: Store, source: Any) -> None:
    with store.consumer_group("g", source, **MANUAL) as group:
        with pytest.raises(FencedMemberError, match="was removed from group"), store.transaction(group) as tx:
            tx.send("out", next(group.records(until="end")).value)
            membership(group).remove()
            tx.send("out", next(group.records(until="end")).value)
        with store.transaction(group) as tx:
            tx.send_many("out", [record.value for record in group.records(until="end")])
    assert values(store, "out") == [b"%d" % number for number in range(10)]


def test_a_commit_that_conflicts_rewinds_the_group(store: Store, source: Any) -> None:
    with store.consumer_group("g", source, **MANUAL) as group:
        with pytest.raises(OffsetConflictError), store.transaction(group) as tx:
            tx.send("out", next(group.records(until="end")).value, expected_end_offset=5)
        assert next(group.records(until="end")).value == b"0"


def test_leaving_the_group_within_the_transaction_fails_its_commit(store: Store, source: Any) -> None:
    group = store.consumer_group("g", source, **MANUAL)
    group.join()
    with pytest.raises(ClosedError), store.transaction(group) as tx:
        tx.send("out", next(group.records(until="end")).value)
        group.close()
    assert values(store, "out") == []


# Transactional ids


def test_a_second_claimant_fences_the_first_at_its_next_commit(open_store: OpenStore, tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    first = open_store(path)
    second = open_store(path)
    topic = first.topic("t")
    with first.producer(transactional_id="x") as old:
        with old.transaction() as tx:
            tx.send(topic, b"old")
        with second.producer(transactional_id="x") as new:
            with pytest.raises(ProducerFencedError, match="'x'"), old.transaction() as tx:
                tx.send(topic, b"zombie")
            with new.transaction() as tx:
                tx.send("t", b"new")
        with pytest.raises(ProducerFencedError), old.transaction():
            pass
    assert values(first) == [b"old", b"new"]


def test_producers_of_one_handle_share_its_claim(store: Store) -> None:
    topic = store.topic("t")
    for number in range(3):
        with store.producer(config={"transactional.id": "x"}) as producer, producer.transaction() as tx:
            tx.send(topic, b"%d" % number)
    assert values(store) == [b"0", b"1", b"2"]


def test_a_new_producer_takes_back_an_id_that_another_claimed(open_store: OpenStore, tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    here = open_store(path)
    elsewhere = open_store(path)
    topic = here.topic("t")
    with here.producer(transactional_id="x") as old, elsewhere.producer(transactional_id="x") as other:
        with here.producer(transactional_id="x") as new, new.transaction() as tx:
            tx.send(topic, b"new")
        for fenced in (old, other):
            with pytest.raises(ProducerFencedError), fenced.transaction() as tx:
                tx.send("t", b"zombie")
    assert values(here) == [b"new"]


def test_a_transactional_producer_sends_in_transactions_only(store: Store) -> None:
    topic = store.topic("t")
    with store.producer(transactional_id="x") as producer:
        with pytest.raises(TransactionStateError, match="in transactions only"):
            producer.send(topic, b"x")
    for wrong in ("", "x" * 506, 5):
        with pytest.raises(ConfigError, match="transactional_id"):
            store.producer(transactional_id=wrong)  # type: ignore[arg-type]
    store.producer(transactional_id="x" * 505).close()


def test_claim_survives_an_index_rebuild(open_store: OpenStore, tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    epochs = []
    for number in range(3):
        with open_store(path) as store:
            with store.producer(transactional_id="x") as producer, producer.transaction() as tx:
                tx.send(store.topic("t"), b"%d" % number)
            claim = engine_of(store).read(transaction_log.read, "x")
            epochs.append((claim.producer_id, claim.epoch))
        resolve(path).index.unlink()
    assert epochs == [(epochs[0][0], number) for number in range(3)]


def test_a_transaction_depends_on_the_last_records_of_keys(store: Store) -> None:
    topic = store.topic("t", partitions=2, key_index=True)
    first = topic.append(b"1", key=b"a")
    with store.transaction() as tx:
        tx.send(topic, b"2", key=b"a", expected_key_offset=first.offset)
        tx.send_many(topic, [b"x", b"y"], keys=[b"b", b"b"], expected_key_offset=-1)
    before = store.topic("t").end_offsets()
    with pytest.raises(OffsetConflictError, match="key b'a'"):
        with store.transaction() as tx:
            tx.send(topic, b"3", key=b"b")
            tx.send(topic, b"3", key=b"a", expected_key_offset=first.offset)
    assert topic.end_offsets() == before
