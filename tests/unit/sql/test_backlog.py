"""A windowed query reads the partitions of a backlog in timestamp order."""

import pytest

pytest.importorskip("duckdb")

from kafkalite.formats.tables import chunk
from kafkalite.sql.catalog import Catalog, read_latest
from kafkalite.sql.persistent import QueryExecution
from tests.conftest import OpenStore


def test_a_sparse_partition_does_not_run_ahead(open_store: OpenStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """If it did, its windows would stay open until the dense partition had caught up."""
    monkeypatch.setattr(chunk, "CHUNK_RECORDS", 20)
    store = open_store(":memory:")
    topic = store.topic("t", partitions=2)
    for second in range(30):
        for partition in (0, 1, 1, 1, 1):
            topic.append(b"{}", partition=partition, timestamp_ms=second * 1000)
    window = "WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS)"
    store.sql(f"CREATE TABLE c AS SELECT count(*) AS n FROM t {window} EMIT FINAL")
    definition = Catalog(store).queries["c"]
    with QueryExecution(store, definition, ()) as run:
        while run.lag:
            run.step()
            assert len(read_latest(store, definition.state_topic)) <= 3  # two windows and the checkpoint
    assert list(store.sql("SELECT n FROM c")) == [(5,)] * 29
