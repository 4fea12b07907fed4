"""Records that a cluster does not take."""

from typing import Any

import pytest

import kafkalite
from kafkalite.errors import DeliveryError, RecordTooLargeError
from kafkalite.protocol.apis.find_coordinator import Coordinator
from kafkalite.protocol.error_codes import ErrorCode
from kafkalite.remote.kafka import writer
from kafkalite.server.apis import find_coordinator
from tests.kit.races import paused_after_settling


@pytest.mark.slow
def test_a_record_that_the_cluster_refuses_fails_alone(served: kafkalite.Store, plain: kafkalite.Store) -> None:
    orders = plain.topic("orders")
    served.topic("orders").alter(max_message_bytes=300)  # which the connection has not heard of
    with pytest.raises(DeliveryError, match="1 records were not committed") as caught, plain.producer() as producer:  # noqa: PT012
        seen = producer.send(orders, b"x" * 400, key=b"seen")
        assert isinstance(seen.exception(), RecordTooLargeError)
        producer.send(orders, b"good").result()
        producer.send(orders, b"y" * 400, key=b"k", headers={"h": b"1"})
    ((record, error),) = caught.value.failures
    assert (record.key, record.value, record.headers) == (b"k", b"y" * 400, (("h", b"1"),))
    assert isinstance(error, RecordTooLargeError)
    with pytest.raises(RecordTooLargeError, match="partition 0"):
        orders.append(b"z" * 400)
    assert [record.value for record in orders.read()] == [b"good"]


def test_without_acknowledgement_no_offset_is_known(plain: kafkalite.Store) -> None:
    orders = plain.topic("orders")
    with plain.producer(acks=0) as producer:
        assert producer.send(orders, b"1").result().offset == -1


@pytest.mark.slow
def test_flush_does_not_report_an_acknowledged_record_as_pending(plain: kafkalite.Store) -> None:
    """The client counts a record until its delivery report has returned."""
    with plain.producer(linger_ms=100_000) as producer:
        delivery = producer.send(plain.topic("t"), b"x")
        with paused_after_settling(delivery):
            assert delivery.result(0).offset == 0
            producer.flush(0)


@pytest.mark.slow
def test_flush_does_not_report_a_callback_that_has_returned(plain: kafkalite.Store) -> None:
    with plain.producer() as producer:
        producer.send(plain.topic("t"), b"x").add_done_callback(lambda _: None)
        producer.flush()
        producer.flush(0)


@pytest.mark.slow
def test_a_transaction_commits_offsets_after_the_group_had_no_coordinator(
    plain: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After three refusals, librdkafka stops looking until one of its connections changes."""
    found = find_coordinator._found
    refusals = [ErrorCode.COORDINATOR_NOT_AVAILABLE] * 3

    def refuse_at_first(key_type: int, key: str, brokers: Any, call: Any) -> Coordinator:
        if key == "g" and refusals:
            return Coordinator(key=key, node_id=-1, host="", port=-1, error_code=refusals.pop(), error_message=None)
        return found(key_type, key, brokers, call)

    monkeypatch.setattr(writer, "MAX_IDLE_MS", 2000)
    orders, first = plain.topic("orders"), kafkalite.TopicPartition("orders", 0)
    with plain.producer(transactional_id="copy") as producer:
        with producer.transaction() as transaction:  # so that the connections exist, and do not change
            transaction.send(orders, b"1")
            transaction.send_offsets({first: 0}, kafkalite.GroupMetadata("other"))
        monkeypatch.setattr(find_coordinator, "_found", refuse_at_first)
        with producer.transaction() as transaction:
            transaction.send_offsets({first: 1}, kafkalite.GroupMetadata("g"))
    assert (refusals, [one.committed for one in plain.admin.groups("g")[0].partitions]) == ([], [1])
