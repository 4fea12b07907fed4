"""A repartition while a Kafka client has a transaction open."""

import pytest

from kafkalite import errors
from kafkalite.api.store import engine_of
from kafkalite.network.server.logs.partition_log import PartitionLogs, ProducedBatch
from tests.kit.wire_client import one_record_batch
from tests.unit.storage.copy.repartition_kit import Site, site

__all__ = ["site"]  # fixtures


def test_an_open_transaction_is_refused(site: Site) -> None:
    site.store.topic("t")
    logs = PartitionLogs(engine_of(site.store))
    claimed = logs.transactions.claim("writer", 900_000, None)
    batch = one_record_batch(b"k", b"v", (claimed.producer_id, claimed.epoch), 0, is_transactional=True)
    logs.append([ProducedBatch(engine_of(site.store).topic("t"), 0, batch, "writer", may_begin=True)])
    with pytest.raises(errors.TransactionStateError, match="transactional_id='writer'"):
        site.repartition(2)
