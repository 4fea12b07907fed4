"""A shop in which a web process accepts orders and workers pack them, connected by a kafkalite server."""

from concurrent.futures import Future

from confluent_kafka import KafkaError, KafkaException, Producer


def send(producer: Producer, topic: str, key: bytes, value: bytes) -> None:
    """Send a record and wait until it is stored. Raises `KafkaException` on failure."""
    outcome: Future[KafkaError | None] = Future()
    producer.produce(topic, value, key, on_delivery=lambda error, _: outcome.set_result(error))
    producer.flush()
    error = outcome.result()
    if error is not None:
        raise KafkaException(error)
