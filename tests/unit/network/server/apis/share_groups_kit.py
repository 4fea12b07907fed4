"""A member of a share group that sends each request by hand."""

from collections.abc import Iterator
from typing import Any

from kafkalite.formats.records import batch
from kafkalite.network.protocol.apis.share_acknowledge import (
    SHARE_ACKNOWLEDGE,
    AcknowledgePartition,
    AcknowledgeTopic,
    ShareAcknowledgeRequest,
)
from kafkalite.network.protocol.apis.share_fetch import (
    SHARE_FETCH,
    AcknowledgementBatch,
    FetchPartition,
    FetchTopic,
    ShareFetchRequest,
)
from kafkalite.network.protocol.apis.share_group_heartbeat import SHARE_GROUP_HEARTBEAT, ShareGroupHeartbeatRequest
from kafkalite.network.server.server import Server
from tests.kit.wire_client import WireClient

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
RECORD_LIMIT: dict[str, Any] = {"version": 2, "share_acquire_mode": 1}
"""The fields of a fetch that never exceeds `max_records`."""
Said = tuple[int, int, list[int]]
"""First and last offset, and types of acknowledgement."""


class Worker:
    """A Kafka client that takes records of partition 0 of one topic, over a connection of its own."""

    def __init__(self, server: Server, topic: Any, member: str = "one") -> None:
        self.wire = WireClient(server.host, server.port)
        self.topic_id = topic._state.topic_id
        self.names = {"group_id": "g", "member_id": member}
        self.epoch = 0

    def close(self) -> None:
        self.wire.socket.close()

    def request(self, *said: Said, epoch: int | None = None, **fields: Any) -> ShareFetchRequest:
        epoch = self.epoch if epoch is None else epoch
        partitions = [FetchPartition(partition_index=0, acknowledgement_batches=batches(*said))]
        defaults = {"max_wait_ms": 0, "min_bytes": 1, "max_records": 500, "batch_size": 500}
        topics = [FetchTopic(topic_id=self.topic_id, partitions=partitions)]
        self.epoch = epoch + 1
        return ShareFetchRequest(**self.names, share_session_epoch=epoch, **{"topics": topics} | defaults | fields)

    def fetch(self, *said: Said, version: int = 1, **fields: Any) -> Any:
        return self.wire.call(SHARE_FETCH, self.request(*said, **fields), version)

    def take(self, *said: Said, **fields: Any) -> list[tuple[bytes, int]]:
        """The values of the records that it got, and how often they were delivered."""
        return records(self.fetch(*said, **fields))

    def acknowledge(self, *said: Said, epoch: int | None = None, version: int = 1) -> Any:
        partitions = [AcknowledgePartition(partition_index=0, acknowledgement_batches=batches(*said))]
        epoch = self.epoch if epoch is None else epoch
        topics = [AcknowledgeTopic(topic_id=self.topic_id, partitions=partitions)] if said else []
        request = ShareAcknowledgeRequest(
            **self.names,
            share_session_epoch=epoch,
            topics=topics,
            is_renew_ack=any(RENEW in types for _, _, types in said),
        )
        self.epoch = epoch + 1
        return self.wire.call(SHARE_ACKNOWLEDGE, request, version)

    def beat(self, epoch: int, *topics: str) -> Any:
        request = ShareGroupHeartbeatRequest(**self.names, member_epoch=epoch, subscribed_topic_names=topics or None)
        return self.wire.call(SHARE_GROUP_HEARTBEAT, request)


def batches(*said: Said) -> list[AcknowledgementBatch]:
    return [
        AcknowledgementBatch(first_offset=first, last_offset=second, acknowledge_types=types)
        for first, second, types in said
    ]


def records(response: Any) -> list[tuple[bytes, int]]:
    """What a consumer makes of a response: the records of the batches that are acquired."""
    assert response.error_code == 0, response
    deliveries = []
    for topic in response.responses:
        for partition in topic.partitions:
            assert partition.error_code == 0
            assert partition.acknowledge_error_code == 0
            counts = {
                offset: acquired.delivery_count
                for acquired in partition.acquired_records
                for offset in range(acquired.first_offset, acquired.last_offset + 1)
            }
            values = {}
            for raw in split(b"".join(partition.records)):
                _, columns = batch.decode(raw)
                values |= dict(zip(columns.offsets, columns.values, strict=True))
            deliveries += [(values[offset], count) for offset, count in counts.items() if offset in values]
    return deliveries


def split(records: bytes) -> Iterator[bytes]:
    """The batches, one after the other."""
    while records:
        size = 12 + int.from_bytes(records[8:12])
        yield records[:size]
        records = records[size:]
