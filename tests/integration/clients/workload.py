"""What the processes of `test_kills` do until they are killed. Values are unique, and each outcome is a printed line:

acked PARTITION OFFSET VALUE    an append was acknowledged
begun, committed, aborted ID    a transaction; its values are ID.0, ID.1 …
read PARTITION OFFSET VALUE     a reader saw a record
"""

import itertools
import signal
import time
from typing import Any, Final

from confluent_kafka import Consumer, Producer, TopicPartition

import kafkalite

EVENTS: Final = "events"
COPIES: Final = "copies"
PARTITIONS: Final = 3
PARTS: Final = 4
"""Records of a transaction."""
PAUSE_S: Final = 0.02
PATIENCE_S: Final = 60
CLIENT: Final = {
    "reconnect.backoff.ms": 10,
    "reconnect.backoff.max.ms": 100,
    "metadata.recovery.strategy": "none",  # https://github.com/confluentinc/librdkafka/issues/5511
    "log_level": 0,
}


def say(*words: object) -> None:
    print(f"{' '.join(map(str, words))}\n", end="", flush=True)  # in one write: a kill leaves no half line


def produce(bootstrap: str, name: str) -> None:
    """An idempotent producer."""
    producer = Producer(CLIENT | {"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 0})

    def note(error: object, message: Any) -> None:
        if error is None:
            say("acked", message.partition(), message.offset(), message.value().decode())

    for number in itertools.count():
        producer.produce(EVENTS, f"{name}-{number}", partition=number % PARTITIONS, on_delivery=note)
        producer.poll(PAUSE_S / 4)


def transact(bootstrap: str, name: str, transactional_id: str) -> None:
    """A transactional producer, which aborts every third transaction."""
    producer = Producer(CLIENT | {"bootstrap.servers": bootstrap, "transactional.id": transactional_id, "linger.ms": 0})
    producer.init_transactions(PATIENCE_S)
    for number in itertools.count():
        transaction = f"{name}-{number}"
        say("begun", transaction)
        producer.begin_transaction()
        for part in range(PARTS):
            producer.produce(EVENTS, f"{transaction}.{part}", partition=part % PARTITIONS)
        if number % 3:
            producer.commit_transaction(PATIENCE_S)
            say("committed", transaction)
        else:
            producer.flush(PATIENCE_S)
            producer.abort_transaction(PATIENCE_S)
            say("aborted", transaction)
        time.sleep(PAUSE_S)


def embed(path: str, name: str) -> None:
    """A process that has the store open: appends, and transactions."""
    with kafkalite.connect(path) as store:
        topic = store.topic(EVENTS, value=str)
        for number in itertools.count():
            value = f"{name}-{number}"
            place = topic.append(value, partition=number % PARTITIONS)
            say("acked", place.partition, place.offset, value)
            transaction = f"{name}t-{number}"
            say("begun", transaction)
            with store.transaction() as writing:
                for part in range(PARTS):
                    writing.send(topic, f"{transaction}.{part}", partition=part % PARTITIONS)
            say("committed", transaction)
            time.sleep(PAUSE_S)


def copy(bootstrap: str, name: str, group: str) -> None:
    """Copy all events exactly once. Any error ends the process, and the next one continues."""
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "group.instance.id": group}
    consumer = Consumer(CLIENT | settings | {"auto.offset.reset": "earliest", "enable.auto.commit": False})
    producer = Producer(CLIENT | {"bootstrap.servers": bootstrap, "transactional.id": group, "linger.ms": 0})
    producer.init_transactions(PATIENCE_S)
    consumer.subscribe([EVENTS])
    say("ready", name)
    while True:
        messages = [message for message in consumer.consume(100, PAUSE_S) if message.error() is None]
        if messages:
            producer.begin_transaction()
            for message in messages:
                producer.produce(COPIES, message.value(), partition=message.partition())
            offsets = consumer.position(consumer.assignment())
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), PATIENCE_S)
            producer.commit_transaction(PATIENCE_S)


def consume(bootstrap: str, name: str) -> None:
    """Read all events as a Kafka client, from the start."""
    consumer = Consumer(CLIENT | {"bootstrap.servers": bootstrap, "group.id": name, "enable.auto.commit": False})
    consumer.assign([TopicPartition(EVENTS, number, 0) for number in range(PARTITIONS)])
    while True:
        for message in consumer.consume(1000, PAUSE_S):
            if message.error() is None:
                say("read", message.partition(), message.offset(), message.value().decode())


def follow(path: str, name: str) -> None:
    """Read all events embedded, from the start."""
    with kafkalite.connect(path) as store:
        say("ready", name)
        for record in store.topic(EVENTS, value=str).read(until=None):
            say("read", record.partition, record.offset, record.value)


def be_client(bootstrap: str) -> None:
    """A member of the group `shared`, as a Kafka client, until SIGTERM."""
    settings = {"bootstrap.servers": bootstrap, "group.id": "shared", "group.protocol": "consumer"}
    consumer = Consumer(CLIENT | settings | {"auto.offset.reset": "earliest", "enable.auto.offset.store": False})
    ended: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: ended.append(number))
    consumer.subscribe([EVENTS])
    say("ready")
    while not ended:
        message = consumer.poll(PAUSE_S)
        if message is not None and message.error() is None:
            say(message.value().decode())
            consumer.store_offsets(message)
    consumer.close()


def be_member(path: str) -> None:
    """A member of the group `shared`, with the store open, until SIGTERM."""
    with kafkalite.connect(path) as store, store.consumer_group("shared", store.topic(EVENTS, value=str)) as group:
        signal.signal(signal.SIGTERM, lambda *_: group.stop())
        say("ready")
        for record in group:
            say(record.value)
