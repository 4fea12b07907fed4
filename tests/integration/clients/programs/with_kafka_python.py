"""The client scenarios, implemented with kafka-python."""

import signal
import sys

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.structs import OffsetAndMetadata


def produce(bootstrap: str, topic: str, codec: str) -> None:
    producer = KafkaProducer(bootstrap_servers=bootstrap, compression_type=None if codec == "none" else codec)
    for line in sys.stdin:
        producer.send(topic, line.rstrip("\n").encode())
    producer.close(60)


def consume(bootstrap: str, topics: str, group: str) -> None:
    consumer = KafkaConsumer(
        *topics.split("|"), bootstrap_servers=bootstrap, group_id=group, auto_offset_reset="earliest"
    )
    ended: list[int] = []  # an exception could come between a record and its line
    signal.signal(signal.SIGTERM, lambda number, _frame: ended.append(number))
    while not ended:
        for records in consumer.poll(1000).values():  # version 3.0.12 may never read if a call ends while it joins
            for record in records:
                print(record.value.decode(), flush=True)
    consumer.close()


def transact(bootstrap: str, topic: str, output: str) -> None:
    consumer = KafkaConsumer(
        topic, bootstrap_servers=bootstrap, group_id=output, auto_offset_reset="earliest", enable_auto_commit=False,
        isolation_level="read_committed",
    )  # fmt: skip
    producer = KafkaProducer(bootstrap_servers=bootstrap, transactional_id=output)
    producer.init_transactions()

    ended: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _frame: ended.append(number))

    while not ended:
        polled = consumer.poll(100, max_records=10)
        # Each batch is written twice: in a transaction that is aborted, then in one that is committed.
        for is_commit in (False, True) if polled else ():
            producer.begin_transaction()
            for records in polled.values():
                for record in records:
                    producer.send(output, record.value)
            producer.flush()
            if is_commit:
                offsets = {
                    place: OffsetAndMetadata(records[-1].offset + 1, "", -1) for place, records in polled.items()
                }
                producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
                producer.commit_transaction()
            else:
                producer.abort_transaction()

    consumer.close()


def create(bootstrap: str, topic: str) -> None:
    KafkaAdminClient(bootstrap_servers=bootstrap).create_topics({topic: {"num_partitions": 3}})


def describe(bootstrap: str, topic: str) -> None:
    (description,) = KafkaAdminClient(bootstrap_servers=bootstrap).describe_topics([topic])
    print(f"PartitionCount: {len(description['partitions'])}")


def delete(bootstrap: str, topic: str) -> None:
    KafkaAdminClient(bootstrap_servers=bootstrap).delete_topics([topic])


globals()[sys.argv[1]](*sys.argv[2:])
