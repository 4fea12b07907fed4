"""A Kafka client: Confluent's consumer joins a group on the served store, and reads the events as JSON."""

from contextlib import closing
from dataclasses import dataclass
from time import perf_counter
from typing import Final

from confluent_kafka import Consumer

import kafkalite
from examples.flights import DemoFailedError

TIMEOUT_S: Final = 60


@dataclass(frozen=True, slots=True)
class Consumed:
    """The `values` that the client received from the server at `address`, and the time that this took."""

    address: str
    values: list[bytes]
    seconds: float


def consume(store: kafkalite.Store, count: int) -> Consumed:
    """Serve the store on a free port, and consume `count` events."""
    with kafkalite.serve(store, port=0) as server:
        config = {"bootstrap.servers": server.bootstrap, "group.id": "demo", "auto.offset.reset": "earliest"}
        with closing(Consumer({**config})) as consumer:
            started = perf_counter()
            consumer.subscribe(["events"])

            values = []
            for _ in range(count):
                message = consumer.poll(TIMEOUT_S)
                if message is None:
                    raise DemoFailedError("the client failed: timeout")
                if message.error():
                    raise DemoFailedError(f"the client failed: {message.error()}")
                values.append(message.value() or b"")

            return Consumed(server.bootstrap, values, perf_counter() - started)
