"""A schedule id allows canceling its record, so it must not be predictable from other ids."""

from datetime import UTC, datetime
from itertools import pairwise

import pytest

from tests.conftest import OpenStore

DUE = datetime(2999, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize("partitions", [1, 3])
def test_ids_are_far_apart_and_records_keep_their_order(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, partitions: int
) -> None:
    monkeypatch.setattr("kafkalite.api.producer.RECORDS_PER_CHUNK", 7)
    store = open_store(":memory:")
    topic = store.topic("t", partitions=partitions)
    values = [bytes([number]) for number in range(80)]
    ids = [topic.append(value, deliver_at=DUE).schedule_id for value in values[:20]]
    ids += topic.append_many(values[20:40], keys=values[:20], deliver_at=DUE).schedule_ids
    with store.producer() as producer:
        ids += producer.send_many(topic, values[40:60], keys=values[:20], deliver_at=DUE).schedule_ids
    with store.transaction() as tx:
        ids += tx.send_many(topic, values[60:], keys=values[:20], deliver_at=DUE).schedule_ids
    assert min(int(b, 16) - int(a, 16) for a, b in pairwise(sorted(ids))) > 2**32
    scheduled = list(topic.scheduled())
    assert {record.schedule_id: record.value for record in scheduled} == dict(zip(ids, values, strict=True))
    for partition in range(partitions):
        in_partition = [record.value for record in scheduled if record.partition == partition]
        assert in_partition == sorted(in_partition)
