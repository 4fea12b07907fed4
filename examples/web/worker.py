"""A worker: packs orders. Start as many as you like; the group `packers` divides the orders among them.

    python -m examples.web.worker BROKER

A worker stores an order's offset only after it has stored the parcel, so killing a worker loses no orders. Another
worker may pack the most recent ones again, which is harmless because a parcel is keyed by its order.
"""

import os
import signal
import sys

from confluent_kafka import Consumer, Producer

from examples.web import send


def main(broker: str) -> None:
    """Pack until SIGTERM or Ctrl-C."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    producer = Producer({"bootstrap.servers": broker, "linger.ms": 0})
    consumer = Consumer(
        {
            "bootstrap.servers": broker,
            "group.id": "packers",
            "auto.offset.reset": "earliest",
            "enable.auto.offset.store": False,
            "session.timeout.ms": 6_000,  # how soon the others take over from a killed worker
        }
    )
    consumer.subscribe(["orders"])
    try:
        while True:
            order = consumer.poll(1)
            if order is not None and order.error() is None:
                parcel = b"%s, packed by worker %d" % (order.value() or b"", os.getpid())
                send(producer, "parcels", order.key() or b"", parcel)
                consumer.store_offsets(order)
    except KeyboardInterrupt:
        pass
    finally:
        consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
