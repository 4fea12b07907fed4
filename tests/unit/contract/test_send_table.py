"""`Transaction.send_table` converts as `append_table` does, and is atomic."""

from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pytest

from kafkalite.errors import ConfigError, RecordTooLargeError
from tests.unit.contract.kit import only

TIMES = [datetime(2013, 1, 1, 10, tzinfo=UTC), datetime(2013, 1, 1, 11, tzinfo=UTC)]
FLIGHTS = pa.table(
    {
        "carrier": ["UA", "AA"],
        "delay": [2.5, None],
        "departure": TIMES,
        "day": [date(2013, 1, 1)] * 2,
        "fare": [Decimal("99.50"), Decimal("120.00")],
    }
)


def contents(topic):
    return [(record.key, record.value, record.timestamp_ms) for record in topic.read()]


def test_a_table_becomes_the_records_and_the_columns_that_append_table_stores(store):
    appended = store.topic("appended", partitions=1)
    sent = store.topic("sent", partitions=1)
    appended.append_table(FLIGHTS, key="carrier", timestamp="departure")

    with store.transaction() as tx:
        count = tx.send_table("sent", FLIGHTS, key="carrier", timestamp="departure")

    assert count == 2
    assert contents(sent) == contents(appended)
    assert [tuple(row) for row in store.sql("SELECT departure, fare FROM sent")] == [
        (TIMES[0], Decimal("99.50")),
        (TIMES[1], Decimal("120.00")),
    ]


@only("file", "served")
def test_an_abort_leaves_neither_records_nor_types(store):
    flights = store.topic("flights", value=dict)

    with suppress(ZeroDivisionError), store.transaction() as tx:
        tx.send_table(flights, FLIGHTS)
        raise ZeroDivisionError

    assert contents(flights) == []
    assert store.topics() == ["flights"]


@only("file")
def test_a_table_with_an_invalid_last_row_adds_nothing(store):
    flights = store.topic("flights")
    table = pa.table({"departure": [TIMES[0]] * 10_000 + [None]})

    with store.transaction() as tx:
        with pytest.raises(ConfigError, match="departure"):
            tx.send_table(flights, table, timestamp="departure")
        tx.send(flights, b"{}")

    assert flights.end_offsets() == {0: 1}


@only("file")
def test_an_endless_stream_is_refused_at_the_limit_of_a_commit(store):
    store.alter(max_commit_bytes=2 << 20)
    batch = pa.record_batch({"text": ["x" * 1000] * 100})
    stream = pa.RecordBatchReader.from_batches(batch.schema, iter(lambda: batch, None))

    with store.transaction() as tx, pytest.raises(RecordTooLargeError, match="max_commit_bytes"):
        tx.send_table(store.topic("texts"), stream)
