"""Records that are appended but not yet published: no reader depends on them, and they are published eventually."""

import contextlib
from typing import Any

import pytest

import kafkalite
from kafkalite import OutcomeUnknownError, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import TRANSACTIONAL
from kafkalite.local.transactions.state_machine import Add, Claim, End, Event, Expire
from kafkalite.local.transactions.transaction_log import step
from kafkalite.system import clock
from tests.kit.manual_clock import ManualClock
from tests.kit.stalls import stalled_flushes

pytestmark = pytest.mark.store("file")


PRODUCER = 7


def apply(store: kafkalite.Store, event: Event, name: str = "shop") -> None:
    engine = engine_of(store)
    with contextlib.suppress(OutcomeUnknownError):
        engine.decide(lambda snapshot: step(engine, snapshot, name, event)[1])


def begin_transaction(store: kafkalite.Store, value: bytes) -> None:
    """Append a record to the topic `orders` as a Kafka client does in a transaction."""
    engine = engine_of(store)
    end = store.topic("orders").end_offsets()[0]
    apply(store, Claim(PRODUCER, 60_000, clock.now_ms()))
    apply(store, Add(PRODUCER, 0, clock.now_ms(), {TopicPartition("orders", 0): end}))
    batch = native.encode(
        [value], base_timestamp=1, attributes=TRANSACTIONAL, producer_id=PRODUCER, producer_epoch=0, base_sequence=0
    )
    engine.commit(Operation([Append(engine.topic("orders").log_id(0), batch)]))


ENDINGS: dict[str, list[Any]] = {
    "commit": [End(PRODUCER, 0, 0, is_commit=True)],
    "abort": [End(PRODUCER, 0, 0, is_commit=False)],
    "timeout": [Expire(0, is_forced=True)],
    "claim": [Claim(8, 60_000, 0)],
    "commit and begin": [
        End(PRODUCER, 0, 0, is_commit=True),
        Add(PRODUCER, 0, 2**60, {TopicPartition("orders", 0): 4}),
    ],
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_the_last_stable_offset_waits_for_the_marker_to_be_published(store: kafkalite.Store, ending: str) -> None:
    pytest.importorskip("crc32c", reason="the server needs the wire extra")
    from kafkalite.network.server.logs.partition_log import LATEST, PartitionLogs

    orders = store.topic("orders")
    engine = engine_of(store)
    orders.append(b"before")
    begin_transaction(store, b"open")
    orders.append(b"after")
    apply(store, Claim(9, 60_000, 0), "another")
    logs = PartitionLogs(engine)

    def stable_ends() -> set[int]:
        served = logs.list_offset(engine.topic("orders"), 0, LATEST, reads_committed=True)
        return {orders.end_offsets()[0], served.offset}

    with stalled_flushes():
        for event in ENDINGS[ending]:
            apply(store, event)
        assert stable_ends() == {1}
        assert [record.value for record in orders.read()] == [b"before"]
    store.flush()
    assert stable_ends() == {4}


def test_a_query_does_not_commit_past_a_transaction_whose_marker_is_unpublished(store: kafkalite.Store) -> None:
    pytest.importorskip("duckdb")
    from kafkalite.sql.stream import TopicStream

    begin_transaction(store, b"{}")
    orders: Any = store.topic("orders")
    stream = TopicStream(type("Source", (), {"raw": orders, "name": "orders", "is_compacted": False}))
    stream.seek({})
    with stalled_flushes():
        apply(store, *ENDINGS["commit"])
        stream.lags()
    assert stream.positions == {0: 0}


def test_get_publishes_the_tombstone_that_it_reports(store: kafkalite.Store) -> None:
    table = store.topic("table", key_index=True)
    table.append(b"value", key=b"k")
    with stalled_flushes(), pytest.raises(OutcomeUnknownError):
        table.append(None, key=b"k")
    assert table.get(b"other") is None
    assert table.end_offsets() == {0: 1}
    assert table.get(b"k") is None
    assert table.end_offsets() == {0: 2}


@pytest.mark.parametrize("is_scheduled", [False, True])
def test_a_commit_is_published_after_its_flush_was_abandoned(
    store: kafkalite.Store, manual_clock: ManualClock, is_scheduled: bool
) -> None:
    jobs = store.topic("jobs")
    engine = engine_of(store)
    if is_scheduled:
        jobs.append(b"job", delay=1)
    with stalled_flushes():
        if not is_scheduled:
            with pytest.raises(OutcomeUnknownError):
                jobs.append(b"job")
        manual_clock.advance(5)
        assert engine.positions().published < engine.positions().tail
    manual_clock.advance(1)
    assert engine.positions().published == engine.positions().tail
    assert [record.value for record in jobs.read()] == [b"job"]


def test_a_waiting_reader_publishes_the_commit_of_a_process_that_died(store: kafkalite.Store) -> None:
    jobs = store.topic("jobs")
    engine = engine_of(store)
    batch = native.encode([b"job"], base_timestamp=1)
    engine.committer.submit([Operation([Append(engine.topic("jobs").log_id(0), batch)])], 60)  # nobody will flush it
    assert next(jobs.read(until=None, timeout=5)).value == b"job"


def test_a_new_producer_sees_what_an_earlier_one_with_its_id_has_appended(store: kafkalite.Store) -> None:
    state = store.topic("state")
    with (
        store.producer(transactional_id="x") as producer,
        stalled_flushes(),
        pytest.raises(OutcomeUnknownError),
        producer.transaction() as transaction,
    ):
        transaction.send(state, b"checkpoint")
    with store.producer(transactional_id="x"):
        assert [record.value for record in state.read()] == [b"checkpoint"]
