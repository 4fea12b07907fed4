"""The client scenarios, implemented with confluent-kafka."""

import signal
import sys

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic


def produce(bootstrap: str, topic: str, codec: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": codec})
    for line in sys.stdin:
        producer.produce(topic, line.rstrip("\n"))
    assert producer.flush(60) == 0


def consume(bootstrap: str, topics: str, group: str, protocol: str = "classic") -> None:
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest"}
    consumer = Consumer(settings | {"group.protocol": protocol})
    consumer.subscribe(topics.split("|"))
    ended: list[int] = []  # an exception could come between a record and its line
    signal.signal(signal.SIGTERM, lambda number, _frame: ended.append(number))
    while not ended:
        message = consumer.poll(0.1)
        if message is not None and message.error() is None:
            print(message.value().decode(), flush=True)
    consumer.close()


def join(bootstrap: str, topic: str, group: str) -> None:
    consume(bootstrap, topic, group, "consumer")


def transact(bootstrap: str, topic: str, output: str) -> None:
    settings = {"bootstrap.servers": bootstrap, "group.id": output, "auto.offset.reset": "earliest"}
    consumer = Consumer(settings | {"enable.auto.commit": False, "isolation.level": "read_committed"})
    consumer.subscribe([topic])
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": output})
    producer.init_transactions()

    ended: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _frame: ended.append(number))

    while not ended:
        values = [message.value() for message in consumer.consume(10, 0.1) if message.error() is None]
        # Each batch is written twice: in a transaction that is aborted, then in one that is committed.
        for is_commit in (False, True) if values else ():
            producer.begin_transaction()
            for value in values:
                producer.produce(output, value)
            producer.flush()
            if is_commit:
                offsets = consumer.position(consumer.assignment())
                producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
                producer.commit_transaction()
            else:
                producer.abort_transaction()

    consumer.close()


def create(bootstrap: str, topic: str) -> None:
    client = AdminClient({"bootstrap.servers": bootstrap})
    client.create_topics([NewTopic(topic, 3)])[topic].result()


def describe(bootstrap: str, topic: str) -> None:
    description = AdminClient({"bootstrap.servers": bootstrap}).list_topics(topic, timeout=60).topics[topic]
    print(f"PartitionCount: {len(description.partitions)}")


def delete(bootstrap: str, topic: str) -> None:
    client = AdminClient({"bootstrap.servers": bootstrap})
    client.delete_topics([topic])[topic].result()


globals()[sys.argv[1]](*sys.argv[2:])
