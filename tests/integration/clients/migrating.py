"""Members of one group, with either protocol, for `test_migration`. Each runs until SIGTERM, and prints lines:

gain, lose TIME PARTITION    a rebalance callback, with the machine's monotonic time
read TIME PARTITION VALUE    a record
forfeit TIME PARTITION       on closing, the member could not commit what it had read since the assignment
stale accepted, refused      SIGUSR1 makes the member suspend itself. Once resumed, it commits offset 0 and exits
"""

import os
import signal
import time
from collections.abc import Callable, Iterable
from typing import Any, Final

import confluent_kafka
import kafka

import kafkalite
from tests.integration.clients.workload import CLIENT, EVENTS, PAUSE_S, say

GROUP: Final = "shared"
SESSION_MS: Final = 6000
HEARTBEAT_MS: Final = 100
CLASSIC: Final = {"session.timeout.ms": SESSION_MS, "heartbeat.interval.ms": HEARTBEAT_MS}
LIBRDKAFKA: Final[dict[str, dict[str, Any]]] = {
    "eager": CLASSIC | {"partition.assignment.strategy": "range"},
    "cooperative": CLASSIC | {"partition.assignment.strategy": "cooperative-sticky"},
    "consumer": {"group.protocol": "consumer"},
}


def be_member(kind: str, bootstrap: str, path: str) -> None:
    if kind == "local":
        _local(path)
    elif kind == "kafka-python":
        _kafka_python(bootstrap)
    else:
        _librdkafka(bootstrap, LIBRDKAFKA[kind])


def _report(what: str, partitions: Iterable[Any]) -> None:
    for topic_partition in partitions:
        say(what, time.monotonic_ns(), topic_partition.partition)


def _run(poll: Callable[[], None], rewind: Callable[[], object], refusal: type[Exception]) -> None:
    received: list[int] = []
    for number in (signal.SIGTERM, signal.SIGUSR1):
        signal.signal(number, lambda number, _: received.append(number))
    say("ready")
    while not received:
        poll()
    if signal.SIGUSR1 in received:
        os.kill(os.getpid(), signal.SIGSTOP)
        try:
            rewind()
        except refusal as error:
            say("stale refused", error)
        else:
            say("stale accepted")
        os._exit(0)


def _librdkafka(bootstrap: str, settings: dict[str, Any]) -> None:
    common = {"bootstrap.servers": bootstrap, "group.id": GROUP, "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer(CLIENT | common | {"enable.auto.commit": False} | settings)
    positions: dict[int, int] = {}
    is_closing = False

    def commit(offsets: dict[int, int]) -> None:
        to_commit = [confluent_kafka.TopicPartition(EVENTS, *position) for position in offsets.items()]
        for result in consumer.commit(offsets=to_commit, asynchronous=False) if to_commit else ():
            if result.error:
                raise confluent_kafka.KafkaException(result.error)

    def revoke(_: object, partitions: list[Any]) -> None:
        try:
            commit(
                {
                    topic_partition.partition: positions.pop(topic_partition.partition)
                    for topic_partition in partitions
                    if topic_partition.partition in positions
                }
            )
        except confluent_kafka.KafkaException:
            # A cooperative member that closes during its JoinGroup has missed a generation, in any classic group.
            if not (is_closing and settings is LIBRDKAFKA["cooperative"]):
                raise
            _report("forfeit", partitions)
        _report("lose", partitions)

    def poll() -> None:
        message = consumer.poll(PAUSE_S)
        if message is not None and message.error() is not None:  # an upgrade interrupts a JoinGroup, as in Kafka
            assert message.error().code() == confluent_kafka.KafkaError.REBALANCE_IN_PROGRESS, message.error()
        elif message is not None:
            say("read", time.monotonic_ns(), message.partition(), message.value().decode())
            positions[message.partition()] = message.offset() + 1

    consumer.subscribe([EVENTS], on_assign=lambda _, partitions: _report("gain", partitions), on_revoke=revoke)
    _run(poll, lambda: commit(dict.fromkeys(positions, 0)), confluent_kafka.KafkaException)
    is_closing = True
    consumer.close()


def _kafka_python(bootstrap: str) -> None:
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=bootstrap, group_id=GROUP, auto_offset_reset="earliest",
        session_timeout_ms=SESSION_MS, heartbeat_interval_ms=HEARTBEAT_MS,
    )  # fmt: skip

    class Listener(kafka.ConsumerRebalanceListener):  # type: ignore[misc]
        def on_partitions_assigned(self, assigned: Iterable[Any]) -> None:
            _report("gain", assigned)

        def on_partitions_revoked(self, revoked: Iterable[Any]) -> None:
            _report("lose", revoked)

    def poll() -> None:
        for records in consumer.poll(timeout_ms=1000).values():
            for record in records:
                say("read", time.monotonic_ns(), record.partition, record.value.decode())

    consumer.subscribe([EVENTS], listener=Listener())
    # Without metadata, kafka-python 3.0 joins twice, and drops its assignment if `poll` times out in the second join.
    consumer.partitions_for_topic(EVENTS)
    first = kafka.OffsetAndMetadata(0, "", -1)
    _run(poll, lambda: consumer.commit(dict.fromkeys(consumer.assignment(), first)), kafka.errors.KafkaError)
    _report("lose", consumer.assignment())
    consumer.close()


def _local(path: str) -> None:
    with (
        kafkalite.connect(path) as store,
        store.consumer_group(
            GROUP,
            store.topic(EVENTS, value=str),
            on_assigned=lambda _, partitions: _report("gain", partitions),
            on_revoked=lambda _, partitions: _report("lose", partitions),
        ) as group,
    ):
        signal.signal(signal.SIGTERM, lambda *_: group.stop())
        say("ready")
        for record in group:
            say("read", time.monotonic_ns(), record.partition, record.value)
