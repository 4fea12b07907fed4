"""Records that a cluster does not take."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from confluent_kafka import KafkaException

import kafkalite
from kafkalite import DeliveryError, KafkaTimeoutError, OutcomeUnknownError, RecordTooLargeError, SequenceError
from kafkalite.remote.sender import Sender
from tests.conftest import OpenStore
from tests.kit.races import paused_after_settling


@pytest.mark.slow
def test_a_record_that_the_cluster_refuses_fails_alone(served: kafkalite.Store, cluster: kafkalite.Store) -> None:
    orders = cluster.topic("orders")
    served.topic("orders").alter(max_message_bytes=300)  # which the connection has not heard of
    with pytest.raises(DeliveryError, match="1 records were not committed") as caught, cluster.producer() as producer:  # noqa: PT012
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


@pytest.mark.slow
def test_a_lost_cluster_ends_the_wait(server: kafkalite.Server, cluster: kafkalite.Store) -> None:
    orders = cluster.topic("orders")
    with cluster.producer(delivery_timeout_ms=1000) as producer:
        server.close()
        is_refused = False
        while not is_refused:  # unless this process stands still until the record has failed
            lost = producer.send(orders, b"1")
            try:
                producer.flush(timeout=0.1)
            except KafkaTimeoutError as error:
                is_refused = "1 records were not committed" in str(error)
            assert isinstance(lost.exception(), OutcomeUnknownError)


def test_without_acknowledgement_no_offset_is_known(cluster: kafkalite.Store) -> None:
    orders = cluster.topic("orders")
    with cluster.producer(acks=0) as producer:
        assert producer.send(orders, b"1").result().offset == -1


def work_unaware(sender: Sender, call: Callable[[float], int], seconds: float) -> int:
    """As a thread that got the library's fatal error, and stands still before it notes that."""
    with suppress(KafkaException):
        call(seconds)
    return len(sender.client)


@pytest.mark.parametrize("work", [Sender._work, work_unaware])
@pytest.mark.slow
def test_appends_go_on_after_the_cluster_lost_records(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, work: object
) -> None:
    """The client library ends such a producer for good, and a program may keep its connection for months."""
    monkeypatch.setattr(Sender, "_work", work)
    store = open_store(tmp_path / "store")
    server = kafkalite.serve(store, port=0)
    with kafkalite.connect(f"kafka://{server.bootstrap}") as cluster:
        topic = cluster.topic("t")
        topic.append(b"0")
        store.backup(tmp_path / "older")
        for value in (b"1", b"2"):
            topic.append(value)
        server.close()
        with kafkalite.serve(open_store(tmp_path / "older"), port=server.port):
            with pytest.raises(SequenceError):
                topic.append(b"3")
            topic.append(b"4")
            assert [one.value for one in topic.read()] == [b"0", b"4"]


def test_flush_does_not_report_an_acknowledged_record_as_pending(cluster: kafkalite.Store) -> None:
    """The client counts a record until its delivery report has returned."""
    with cluster.producer(linger_ms=100_000) as producer:
        delivery = producer.send(cluster.topic("t"), b"x")
        with paused_after_settling(delivery):
            assert delivery.result(0).offset == 0
            producer.flush(0)


def test_flush_does_not_report_a_callback_that_has_returned(cluster: kafkalite.Store) -> None:
    with cluster.producer() as producer:
        producer.send(cluster.topic("t"), b"x").add_done_callback(lambda _: None)
        producer.flush()
        producer.flush(0)
