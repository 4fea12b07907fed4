"""Records that a cluster does not accept."""

from unittest.mock import patch

import pytest
from confluent_kafka import KafkaError, KafkaException

import kafkalite
from kafkalite.errors import DeliveryError, KafkaTimeoutError, RecordTooLargeError
from kafkalite.network.client.failure import client_code
from kafkalite.network.client.kafka.cluster import ProducerClient
from tests.kit.races import paused_after_outcome


def test_a_record_that_the_cluster_refuses_fails_alone(served: kafkalite.Store, plain: kafkalite.Store) -> None:
    orders = plain.topic("orders")
    served.topic("orders").alter(max_message_bytes=300)  # which the connection has not heard of
    with pytest.raises(DeliveryError, match="1 record was not committed") as caught, plain.producer() as producer:  # noqa: PT012
        seen = producer.send(orders, b"x" * 400, key=b"seen")
        assert isinstance(seen.exception(), RecordTooLargeError)
        producer.send(orders, b"good").result()
        producer.send(orders, b"y" * 400, key=b"k", headers={"h": b"1"})
    ((record, error),) = caught.value.failures
    assert record.key == b"k"
    assert record.value == b"y" * 400
    assert record.headers == (("h", b"1"),)
    assert isinstance(error, RecordTooLargeError)
    with pytest.raises(RecordTooLargeError, match="partition 0"):
        orders.append(b"z" * 400)
    assert [record.value for record in orders.read()] == [b"good"]


def test_without_acknowledgement_no_offset_is_known(plain: kafkalite.Store) -> None:
    orders = plain.topic("orders")
    with plain.producer(acks=0) as producer:
        assert producer.send(orders, b"1").result().offset == -1


def test_flush_does_not_report_an_acknowledged_record_as_pending(plain: kafkalite.Store) -> None:
    """The client counts a record until its delivery report has returned."""
    with plain.producer(linger_ms=100_000) as producer:
        delivery = producer.send(plain.topic("t"), b"x")
        with paused_after_outcome(delivery):
            assert delivery.result(0).offset == 0
            producer.flush(0)


def test_flush_does_not_report_a_callback_that_has_returned(plain: kafkalite.Store) -> None:
    with plain.producer() as producer:
        producer.send(plain.topic("t"), b"x").add_done_callback(lambda _: None)
        producer.flush()
        producer.flush(0)


def test_an_added_partition_is_not_called_unknown_during_an_outage(plain: kafkalite.Store) -> None:
    topic = plain.topic("t")
    topic.append(b"old")
    topic.alter(partitions=2)
    outage = KafkaException(KafkaError(client_code("TIMED_OUT")))

    with patch.object(ProducerClient, "list_topics", side_effect=outage), pytest.raises(KafkaTimeoutError):
        topic.append(b"refused", partition=1)

    assert topic.append(b"new", partition=1).offset == 0
