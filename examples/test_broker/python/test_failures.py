"""Each test provokes a failure of the broker, and asserts what a confluent-kafka client then does."""

# ruff: noqa: ARG001, D103, SLF001

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from kafkalite import ControlledServer, Store, Topic

Config = dict[str, object]
Orders = Topic[bytes, str]


@pytest.fixture
def orders(kafkalite_store: Store) -> Orders:
    return kafkalite_store.topic("orders", value=str, retention_ms=86_400_000)


@pytest.fixture
def config(kafkalite_server: ControlledServer) -> Config:
    return {"bootstrap.servers": kafkalite_server.bootstrap, "reconnect.backoff.ms": 10, "log_level": 0}


def billing_consumer(config: Config) -> Consumer:
    defaults: Config = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    return Consumer(defaults | config)


def test_flush_does_not_report_a_failed_record(
    kafkalite_server: ControlledServer, config: Config, orders: Orders
) -> None:
    kafkalite_server.fail("Produce", "TOPIC_AUTHORIZATION_FAILED", topic="orders")
    producer = Producer(config)

    producer.produce("orders", b"tea")  # bug: no on_delivery callback
    pending_count = producer.flush(30)

    assert pending_count == 0
    assert list(orders.read()) == []


def test_a_retry_duplicates_a_record(kafkalite_server: ControlledServer, config: Config, orders: Orders) -> None:
    kafkalite_server.drop_response("Produce")
    producer = Producer(config)  # bug: no enable.idempotence

    producer.produce("orders", b"tea")
    producer.flush(30)

    assert [order.value for order in orders.read()] == ["tea", "tea"]


def test_a_timeout_does_not_mean_failure(kafkalite_server: ControlledServer, config: Config, orders: Orders) -> None:
    producer = Producer(config)
    producer.list_topics("orders", 30)
    kafkalite_server.delay("Produce", 3600)

    producer.produce("orders", b"tea")
    pending_count = producer.flush(0.5)

    assert pending_count == 1  # bug: telling the customer that the order has failed
    stored_order = next(orders.read(until=None))
    assert stored_order.value == "tea"
    producer.purge()


@pytest.mark.parametrize("failure", ["disconnect", "restart"])
def test_a_lost_connection_is_not_fatal(
    kafkalite_server: ControlledServer, config: Config, orders: Orders, failure: str
) -> None:
    errors: list[KafkaError] = []
    producer = Producer(config | {"error_cb": errors.append, "log.connection.close": True})
    producer.produce("orders", b"tea")
    producer.flush(30)

    if failure == "disconnect":
        kafkalite_server.disconnect()
    else:
        kafkalite_server.restart()
    while not errors:  # bug: exiting from error_cb
        producer.poll(0.1)

    assert not errors[0].fatal()


def test_a_rebalance_repeats_uncommitted_work(
    kafkalite_server: ControlledServer, config: Config, orders: Orders
) -> None:
    orders.append("tea")
    consumer = billing_consumer(config | {"heartbeat.interval.ms": 100})
    consumer.subscribe(["orders"])  # bug: no commit in on_revoke

    first_message = consumer.poll(30)
    kafkalite_server.rebalance("billing")
    second_message = consumer.poll(30)

    assert first_message is not None
    assert second_message is not None
    assert second_message.offset() == first_message.offset()
    consumer.close()


def test_a_slow_transaction_times_out(kafkalite_server: ControlledServer, config: Config, orders: Orders) -> None:
    producer = Producer(config | {"transactional.id": "billing"})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("orders", b"tea")
    producer.flush(30)

    kafkalite_server.advance_clock(61)  # bug: slow work inside a transaction

    with pytest.raises(KafkaException):
        producer.commit_transaction(30)


def test_retention_overtakes_a_consumer(kafkalite_server: ControlledServer, config: Config, orders: Orders) -> None:
    orders.append("tea")
    kafkalite_server.advance_clock(2 * 86_400)

    consumer = billing_consumer(config | {"auto.offset.reset": "error"})  # bug: "earliest" skips the order silently
    consumer.assign([TopicPartition("orders", partition=0, offset=0)])
    (message,) = consumer.consume(1, timeout=30)

    error = message.error()
    assert error is not None
    assert error.code() == KafkaError._AUTO_OFFSET_RESET
    consumer.close()
