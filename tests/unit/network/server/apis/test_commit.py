"""Commit from a hostile client: it has the limits of Produce, and cannot touch another client's state."""

from collections.abc import Sequence
from typing import Any

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.api.store import engine_of
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.records import envelope, native
from kafkalite.formats.records.compression import NONE, ZSTD
from kafkalite.local.transactions.transaction_log import transactional_ids
from kafkalite.network.protocol.apis.commit import (
    COMMIT,
    CommitBatch,
    CommitCancellation,
    CommitData,
    CommitGroup,
    CommitOffset,
    CommitRequest,
    Status,
    TransactionalClaim,
)
from kafkalite.network.protocol.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    ConsumerGroupHeartbeatRequest,
)
from kafkalite.network.server.logs.commits import PendingCommit
from kafkalite.storage.access.quotas import CLIENT_ID, PRODUCER, alter_quotas
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import fetch, produce, sent

MESSAGE_TOO_LARGE = 10
TOPIC_AUTHORIZATION_FAILED = 29
INVALID_REQUEST = 42
INVALID_RECORD = 87
EVERYONE = "User:*"
SCHEDULE_ID = (2**45).to_bytes(6) + bytes(10)


def batch(store: kafkalite.Store, values: Sequence[bytes], name: str = "t", due: bool = False, **fields: Any) -> Any:
    return CommitBatch(
        name=name, topic_id=NO_UUID, log_id=store.topic(name)._state.log_id(0), partition_count=1,
        records=envelope.to_bytes(native.encode(values, base_timestamp=1, **fields)),
        schedule_ids=SCHEDULE_ID * len(values) * due,
    )  # fmt: skip


def commit(client: WireClient, *batches: CommitBatch, producer_id: int = 1, epoch: int = 0, **fields: Any) -> Any:
    data = CommitData(producer_id=producer_id, producer_epoch=epoch, batches=batches, **fields)
    return client.call(COMMIT, CommitRequest(commits=[data]))


def group(name: str) -> list[CommitGroup]:
    return [CommitGroup(group_id=name, offsets=[CommitOffset(name="t", topic_id=NO_UUID, partition=0, offset=1)])]


@pytest.mark.parametrize("due", [False, True])
def test_a_batch_has_the_limits_of_produce(store: kafkalite.Store, client: WireClient, due: bool) -> None:
    topic = store.topic("t", max_message_bytes=1000, max_decompressed_message_bytes=600)
    headers = [(("", None),) * 100_000]
    for batches in (
        [batch(store, [bytes(500)] * 3, due=due, codec=NONE)],
        [batch(store, [bytes(500)] * 40, due=due, codec=ZSTD)],
        [batch(store, [bytes(601)], due=due, codec=ZSTD)],
        [batch(store, [b""], "wide", due=due, codec=ZSTD, headers=headers)] * 3,
    ):
        (result,) = commit(client, *batches).results
        assert result.status == Status.REFUSED
        assert result.failure.error_code == MESSAGE_TOO_LARGE
    fitting = batch(store, [bytes(1000)], due=due), batch(store, [bytes(500)] * 32, due=due, codec=ZSTD)
    assert commit(client, *fitting).results[0].status == Status.STORED
    assert (topic.scheduled_count() if due else topic.end_offsets()[0]) == 33


def test_scheduled_records_count_with_their_stored_size(store: kafkalite.Store, client: WireClient) -> None:
    alter_quotas(engine_of(store), ((CLIENT_ID, "test"),), {PRODUCER: 10_000.0})
    assert not commit(client, batch(store, [bytes(200_000)], codec=ZSTD)).throttle_time_ms
    assert commit(client, batch(store, [bytes(200_000)], due=True, codec=ZSTD), epoch=1).throttle_time_ms > 5000


def test_invalid_schedule_ids_are_refused(store: kafkalite.Store, client: WireClient) -> None:
    for ids in (SCHEDULE_ID[1:], SCHEDULE_ID * 2, b"\xff" * 16):
        invalid = batch(store, [b"x"])
        invalid.schedule_ids = ids
        assert commit(client, invalid).results[0].failure.error_code == INVALID_REQUEST
    assert store.topic("t").scheduled_count() == 0
    assert store.topic("t").end_offsets() == {0: 0}


def test_a_cancellation_needs_write_and_removes_one_record_of_its_topic(
    store: kafkalite.Store, client: WireClient
) -> None:
    def cancel(name: str, epoch: int) -> str | None:
        cancellation = CommitCancellation(name=name, topic_id=NO_UUID, schedule_id=SCHEDULE_ID)
        failure = commit(client, epoch=epoch, cancellations=[cancellation]).results[0].failure
        return failure and str(failure.error_class)

    commit(client, batch(store, [b"victim"], due=True), batch(store, [b"a", b"b"], "own", due=True))
    store.admin.add_acls(Acl(EVERYONE, "READ", "TOPIC", "t"), Acl(EVERYONE, "WRITE", "TOPIC", "own"))
    assert cancel("t", 1) == "StorePermissionError"
    assert [cancel("own", epoch) for epoch in (2, 3, 4)] == [None, None, "NotScheduledError"]
    assert store.topic("t").scheduled_count() == 1
    assert store.topic("own").scheduled_count() == 0


def test_a_producer_id_from_a_fetch_forges_no_receipt(store: kafkalite.Store, client: WireClient) -> None:
    commit(client, batch(store, [b"first"]))
    seen = envelope.parse(b"".join(fetch(client, "t", 0).records or ())).producer_id
    forged = sent(b"forged", producer_id=seen, producer_epoch=1, base_sequence=0)
    assert produce(client, "t", forged).error_code == INVALID_RECORD
    commit(client, producer_id=seen, epoch=1, groups=group("own"))
    commit(client, epoch=1, groups=group("billing"))
    commit(client, batch(store, [b"forged"], "own", due=True), producer_id=seen, epoch=2)
    commit(client, batch(store, [b"job"], due=True), epoch=2)
    assert [info.group_id for info in store.admin.groups()] == ["billing", "own"]
    assert store.topic("t").scheduled_count() == 1


def test_a_forgotten_transactional_id_does_not_adopt_a_chosen_producer_id(
    store: kafkalite.Store, client: WireClient
) -> None:
    for epoch, (claimed_epoch, status) in enumerate([(5, Status.STORED), (5, Status.STORED), (4, Status.REFUSED)]):
        claim = TransactionalClaim(transactional_id="own", producer_id=77, producer_epoch=claimed_epoch)
        assert commit(client, batch(store, [b"x"]), epoch=epoch, claim=claim).results[0].status == status
    (state,) = engine_of(store).read(lambda snapshot: list(transactional_ids(snapshot)))
    assert state.producer_id != 77


def test_users_with_the_same_producer_id_have_separate_receipts(store: kafkalite.Store) -> None:
    data = CommitData(producer_id=1, producer_epoch=0)
    assert len({PendingCommit(engine_of(store), data, user).receipt_id for user in ("User:a", "User:b")}) == 2


def test_the_id_of_an_absent_static_member_is_refused_elsewhere(store: kafkalite.Store, client: WireClient) -> None:
    def beat(group_id: str, epoch: int) -> int:
        request = ConsumerGroupHeartbeatRequest(
            group_id=group_id, member_id="victim", member_epoch=epoch, instance_id="i", rebalance_timeout_ms=1000,
            subscribed_topic_names=["t"], topic_partitions=[],
        )  # fmt: skip
        return int(client.call(CONSUMER_GROUP_HEARTBEAT, request, 1).error_code)

    store.topic("t")
    assert beat("g", 0) == 0
    assert beat("g", -2) == 0
    assert beat("other", 0) == INVALID_REQUEST
    assert beat("g", 0) == 0


def test_only_an_administrator_writes_definitions_of_queries(store: kafkalite.Store, client: WireClient) -> None:
    definition = batch(store, [b"{}"], "_sql")
    store.admin.add_acls(Acl(EVERYONE, "ALL", "TOPIC", "*"))
    assert produce(client, "_sql", sent(b"{}")).error_code == TOPIC_AUTHORIZATION_FAILED
    assert "ALTER on CLUSTER" in commit(client, definition).results[0].failure.error_message
    assert not fetch(client, "_sql", 0).error_code
    store.admin.add_acls(Acl(EVERYONE, "ALTER", "CLUSTER", "kafka-cluster"))
    assert not produce(client, "_sql", sent(b"{}")).error_code
