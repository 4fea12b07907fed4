"""Leader epochs: after a power cut a client learns where its records may have been lost."""

from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.network.protocol.apis.list_offsets import (
    LIST_OFFSETS,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.protocol.apis.offset_for_leader_epoch import (
    OFFSET_FOR_LEADER_EPOCH,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from kafkalite.network.server.server import serve
from tests.kit.wire_client import WireClient
from tests.unit.storage.kit import abandon, reboot


def end_of(client: WireClient, epoch: int, current: int = -1, topic: str = "t") -> tuple[int, int, int]:
    request_partition = OffsetForLeaderPartition(partition=0, current_leader_epoch=current, leader_epoch=epoch)
    request = OffsetForLeaderEpochRequest(topics=[OffsetForLeaderTopic(topic=topic, partitions=[request_partition])])
    (result,) = client.call(OFFSET_FOR_LEADER_EPOCH, request).topics[0].partitions
    return result.error_code, result.leader_epoch, result.end_offset


def test_an_epoch_ends_where_the_store_was_recovered(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = kafkalite.connect(tmp_path / "s.klite")
    before.topic("t").append_many([b"one", b"two"])
    before.topic("empty")
    abandon(before)
    reboot(monkeypatch)

    store = open_store(tmp_path / "s.klite")
    store.topic("t").append(b"three")

    with serve(store, port=0) as server, WireClient(server.host, server.port) as client:
        (_, described) = client.call(METADATA, MetadataRequest(topics=None)).topics
        now = described.partitions[0].leader_epoch
        assert now > 0

        assert end_of(client, 0) == (0, 0, 2)
        assert end_of(client, now, now) == (0, now, 3)
        assert end_of(client, 0, topic="empty") == (0, 0, 0)
        assert end_of(client, 0, current=0) == (74, -1, -1)
        assert end_of(client, now + 1) == (0, -1, -1)
        assert end_of(client, 0, topic="missing") == (3, -1, -1)

        request_partition = ListOffsetsPartition(partition_index=0, current_leader_epoch=0, timestamp=-1)
        request = ListOffsetsRequest(replica_id=-1, topics=[ListOffsetsTopic(name="t", partitions=[request_partition])])
        assert client.call(LIST_OFFSETS, request).topics[0].partitions[0].error_code == 74
