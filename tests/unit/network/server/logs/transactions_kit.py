"""A transactional producer that sends each request by hand."""

from typing import Any

from kafkalite.formats.records.envelope import TRANSACTIONAL
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.add_offsets_to_txn import ADD_OFFSETS_TO_TXN, AddOffsetsToTxnRequest
from kafkalite.network.protocol.apis.add_partitions_to_txn import (
    ADD_PARTITIONS_TO_TXN,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
)
from kafkalite.network.protocol.apis.end_txn import END_TXN, EndTxnRequest
from kafkalite.network.protocol.apis.init_producer_id import INIT_PRODUCER_ID, InitProducerIdRequest
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.protocol.apis.txn_offset_commit import (
    TXN_OFFSET_COMMIT,
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import produce_request, sent

TIMEOUT_MS = 60_000


class Producer:
    """A transactional producer: `version` 1 adds partitions and groups first, `version` 2 does not (KIP-890)."""

    def __init__(self, client: WireClient, version: int, name: str = "t", timeout_ms: int = TIMEOUT_MS) -> None:
        self._client = client
        self._is_new = version == 2
        self.name = name
        self._sequences: dict[str, int] = {}
        self.claim(timeout_ms=timeout_ms)

    def _call(self, api: Api, request: Any, old: int) -> Any:
        return self._client.call(api, request, None if self._is_new else old)

    @property
    def _ids(self) -> dict[str, Any]:
        return {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch}

    def claim(self, timeout_ms: int = TIMEOUT_MS, **claimed: int) -> int:
        request = InitProducerIdRequest(transactional_id=self.name, transaction_timeout_ms=timeout_ms, **claimed)
        response = self._client.call(INIT_PRODUCER_ID, request)
        self.id = response.producer_id
        self.epoch = response.producer_epoch
        return int(response.error_code)

    def add(self, topic: str = "out") -> int:
        """AddPartitionsToTxn, which only the first version needs."""
        topics = [AddPartitionsToTxnTopic(name=topic, partitions=[0])]
        request = AddPartitionsToTxnRequest(
            v3_and_below_topics=topics, **{f"v3_and_below_{name}": value for name, value in self._ids.items()}
        )
        (added,) = self._client.call(ADD_PARTITIONS_TO_TXN, request, 3).results_by_topic_v3_and_below
        return int(added.results_by_partition[0].partition_error_code)

    def send(self, *values: bytes, topic: str = "out", adds: bool = True) -> int:
        """Produce a batch, and return the code."""
        if adds and not self._is_new:
            self.add(topic)
        sequence = self._sequences.get(topic, 0)
        batch = sent(
            *values, attributes=TRANSACTIONAL, producer_id=self.id, producer_epoch=self.epoch, base_sequence=sequence
        )
        request = produce_request(topic, batch, transactional_id=self.name)
        outcome = self._client.call(PRODUCE, request, 12 if self._is_new else 11).responses[0].partition_responses[0]
        if not outcome.error_code:
            self._sequences[topic] = sequence + len(values)
        return int(outcome.error_code)

    def commit_offset(self, offset: int, group: str = "g", adds: bool = True, **member: Any) -> int:
        if adds and not self._is_new:
            self._client.call(ADD_OFFSETS_TO_TXN, AddOffsetsToTxnRequest(group_id=group, **self._ids))
        partition = TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=offset, committed_metadata="m")
        topics = [TxnOffsetCommitRequestTopic(name="in", partitions=[partition])]
        request = TxnOffsetCommitRequest(group_id=group, topics=topics, **self._ids, **member)
        return int(self._call(TXN_OFFSET_COMMIT, request, 4).topics[0].partitions[0].error_code)

    def end(self, *, commit: bool) -> int:
        response = self._call(END_TXN, EndTxnRequest(committed=commit, **self._ids), 4)
        if self._is_new and not response.error_code:
            self.id = response.producer_id
            self.epoch = response.producer_epoch
            self._sequences.clear()
        return int(response.error_code)
