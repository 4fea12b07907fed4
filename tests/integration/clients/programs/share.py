"""A share consumer on confluent-kafka: `share.py BOOTSTRAP TOPIC GROUP explicit|implicit`. It runs until SIGTERM.

It prints "DELIVERY-COUNT VALUE" for each record. With explicit acknowledgments, it rejects "reject …", and releases
"release …" on its first delivery. It accepts all other records. At the first "hold …" it blocks forever.
"""

import signal
import sys
import time
from typing import Any

from confluent_kafka import AcknowledgeType, ShareConsumer


def work(bootstrap: str, topic: str, group: str, mode: str) -> None:
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "share.acknowledgement.mode": mode, "log_level": 0}
    consumer = ShareConsumer(settings)
    consumer.subscribe([topic])
    ending = list[int]()
    signal.signal(signal.SIGTERM, lambda number, _: ending.append(number))
    while not ending:
        for message in consumer.poll(0.1):
            print(f"{message.delivery_count()} {message.value().decode()}\n", end="", flush=True)
            if is_first(message, b"hold"):
                time.sleep(1_000_000)
            if mode == "explicit":
                consumer.acknowledge(message, type_for(message))
        for place, error in consumer.commit_sync().items():
            if error is not None:
                print("error", place, error, flush=True)
    consumer.close()


def type_for(message: Any) -> AcknowledgeType:
    if is_first(message, b"release"):
        return AcknowledgeType.RELEASE
    return AcknowledgeType.REJECT if message.value().startswith(b"reject") else AcknowledgeType.ACCEPT


def is_first(message: Any, prefix: bytes) -> bool:
    return bool(message.delivery_count() == 1 and message.value().startswith(prefix))


work(*sys.argv[1:])
