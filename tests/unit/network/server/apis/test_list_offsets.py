"""ListOffsets: the special timestamps, and lookups by record timestamp."""

import pytest

import kafkalite
from kafkalite.network.protocol.apis.list_offsets import (
    LIST_OFFSETS,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from tests.kit.wire_client import WireClient


@pytest.mark.parametrize(
    ("timestamp", "partition", "expected"),
    [
        pytest.param(-1, 0, (0, 3, -1), id="latest"),
        pytest.param(-2, 0, (0, 1, -1), id="earliest"),
        pytest.param(-3, 0, (0, 2, 3000), id="greatest_timestamp"),
        pytest.param(-4, 0, (0, 1, -1), id="earliest_local"),
        pytest.param(-5, 0, (0, -1, -1), id="latest_remote"),
        pytest.param(2500, 0, (0, 2, 3000), id="time"),
        pytest.param(9000, 0, (0, -1, -1), id="later_than_all"),
        pytest.param(-1, 1, (3, -1, -1), id="no_partition"),
    ],
)
def test_offsets(
    client: WireClient, store: kafkalite.Store, timestamp: int, partition: int, expected: tuple[int, int, int]
) -> None:
    topic = store.topic("orders")
    for timestamp_ms in (1000, 2000, 3000):
        topic.append(b"one", timestamp_ms=timestamp_ms)
    topic.delete_records({0: 1})
    request_partition = ListOffsetsPartition(partition_index=partition, timestamp=timestamp)
    request = ListOffsetsRequest(
        replica_id=-1, topics=[ListOffsetsTopic(name="orders", partitions=[request_partition])]
    )
    (result,) = client.call(LIST_OFFSETS, request).topics[0].partitions
    assert (result.error_code, result.offset, result.timestamp) == expected
