"""`append_table`, and what a notebook shows, on every backend and with both APIs."""

from datetime import UTC, datetime

import pyarrow as pa
import pytest

import kafkalite
from kafkalite.errors import ConfigError, TransactionStateError


def test_a_table_comes_back_equal(store: kafkalite.Store) -> None:
    times = [datetime(2013, 1, day, tzinfo=UTC) for day in (2, 1)]
    table = pa.table({"carrier": ["UA", None], "delay": [None, 2.0], "at": times})
    topic = store.topic("flights")

    count = topic.append_table(table, key="carrier", timestamp="at")

    assert count == 2
    assert [(record.key, record.timestamp) for record in topic.read()] == [(b"UA", times[0]), (None, times[1])]
    assert store.sql('SELECT carrier, delay, "at" FROM flights ORDER BY _offset').arrow() == table


def test_in_a_transaction_the_advice_leads_to_a_call_that_works(store: kafkalite.Store) -> None:
    table = pa.table({"item": ["tea", "cake"]})
    topic = store.topic("orders", value=dict)

    with store.transaction() as tx:
        with pytest.raises(TransactionStateError, match=r"tx\.send_table"):
            topic.append_table(table)
        with pytest.raises(ConfigError, match="to_pylist"):
            tx.send_many(topic, table)
        tx.send_many(topic, table.to_pylist())

    assert [record.value for record in topic.read()] == table.to_pylist()
