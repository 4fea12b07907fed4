"""The overview's application on Apache Kafka: one broker on loopback, and confluent-kafka.

The broker runs for the whole benchmark, because a JVM is slow until it has warmed up. Each turn has topics of its own.
The methods are those of `overview_systems.Kafkalite`, which documents them.
"""

import contextlib
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar, Final

from tests.benchmarks.overview_systems import Handler, Record, Transform, Value, decode, encode
from tests.benchmarks.peers import BATCH_RECORDS, PATIENCE_S, Peer
from tests.kit import apache_kafka

VARIABLE: Final = "KAFKALITE_BENCHMARK_BROKER"
"""The environment variable with the broker's address, which child processes need too."""
WARM_UP_TOPIC: Final = "warm-up"
DELETION_DELAY_MS: Final = 50
RETRY_SETTINGS: Final = {"retry.backoff.ms": 1}
"""A new topic or a transaction that is still completing causes a retry, which by default waits 100 ms."""


class MissingJarsError(Exception):
    """The broker's jars are not cached, and Maven could not fetch them."""


@contextlib.contextmanager
def broker(directory: Path) -> Iterator[None]:
    """Run the broker that `Kafka` connects to, with its files in the directory."""
    with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=directory) as place:
        try:
            apache_kafka.jars(Path(os.environ.get(apache_kafka.VARIABLE) or Path(place, "jars")))
        except (AssertionError, OSError) as error:
            reason = f"no jars in {apache_kafka.VARIABLE}, and mvn is missing or could not fetch them"
            raise MissingJarsError(reason) from error

        # By default, a turn's files would be deleted a minute later, during another system's turn.
        settings = (f"log.segment.delete.delay.ms={DELETION_DELAY_MS}", "log.initial.task.delay.ms=0")
        with apache_kafka.apache_kafka(Path(place), 1, *settings) as running:
            os.environ[VARIABLE] = running.bootstrap
            try:
                yield
            finally:
                del os.environ[VARIABLE]


class Kafka(Peer):
    """With Kafka's default, which acknowledges a record without flushing it."""

    name = "Kafka, unflushed"
    module = "confluent_kafka"
    topic_config: ClassVar[dict[str, str]] = {}

    @classmethod
    def missing(cls) -> str | None:
        return super().missing() or (None if shutil.which("java") else "no java on the PATH")

    @classmethod
    def version(cls) -> str:
        return f"{apache_kafka.KAFKA} through confluent-kafka {super().version()}"

    def __init__(self, directory: Path, *, durable: bool, partitions: int | None = None) -> None:
        from confluent_kafka.admin import AdminClient

        self.settings = {"bootstrap.servers": os.environ[VARIABLE], "log_level": 3}
        self.group = directory.name
        self.topics = {name: f"{directory.name}-{name}" for name in ("orders", "invoices")}
        self.cleanup = contextlib.ExitStack()
        self.admin = self.cleanup.enter_context(AdminClient(self.settings | RETRY_SETTINGS))

        if partitions is not None:
            self._create_topics(partitions)
            self.producer = self._producer({"queue.buffering.max.messages": 1_000_000})

    def close(self) -> None:
        self.cleanup.close()

    def _create_topics(self, partitions: int) -> None:
        from confluent_kafka.admin import NewTopic

        topics = [NewTopic(topic, partitions, 1, config=self.topic_config) for topic in self.topics.values()]
        for future in self.admin.create_topics(topics).values():
            future.result(PATIENCE_S)
        self.cleanup.callback(self._delete_topics)
        self.partitions = range(partitions)

        for topic in self.topics.values():
            self._wait_for_leaders(topic)

    def _wait_for_leaders(self, topic: str) -> None:
        """The broker creates a topic's logs after it has confirmed the topic."""
        from confluent_kafka import KafkaException

        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                self._end_offsets(topic)
            except KafkaException:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.01)
            else:
                return

    def _delete_topics(self) -> None:
        for future in self.admin.delete_topics(list(self.topics.values())).values():
            future.result(PATIENCE_S)
        time.sleep(3 * DELETION_DELAY_MS / 1000)  # The broker deletes the files in the background.

    def _end_offsets(self, topic: str) -> dict[int, int]:
        from confluent_kafka import TopicPartition
        from confluent_kafka.admin import OffsetSpec

        requests = {TopicPartition(topic, partition): OffsetSpec.latest() for partition in self.partitions}
        futures = self.admin.list_offsets(requests)
        return {request.partition: future.result(PATIENCE_S).offset for request, future in futures.items()}

    def _producer(self, settings: dict[str, Any]) -> Any:
        """Return a producer that is connected, has its producer id, and knows the topics."""
        from confluent_kafka import Producer

        producer = Producer(self.settings | RETRY_SETTINGS | {"enable.idempotence": True} | settings)
        self.cleanup.callback(producer.close)
        for topic in self.topics.values():
            producer.list_topics(topic, PATIENCE_S)

        if "transactional.id" in settings:
            producer.init_transactions(PATIENCE_S)
        else:
            producer.produce(WARM_UP_TOPIC, b"")
            producer.flush(PATIENCE_S)
        return producer

    def _consumer(self, settings: dict[str, Any]) -> Any:
        from confluent_kafka import Consumer

        common = {"group.id": self.group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = Consumer(self.settings | RETRY_SETTINGS | common | settings)
        self.cleanup.callback(consumer.close)
        return consumer

    def _process_backlog(self, process: Callable[[Any, list[Any]], None], start: float) -> int:
        """Call `process(consumer, messages)` for each batch. The time from `start` to the assignment is not counted."""

        def on_assign(consumer: Any, partitions: list[Any]) -> None:
            # Without a committed offset, the client would wait 100 ms before it looks up the earliest one.
            for partition in partitions:
                partition.offset = 0
            consumer.assign(partitions)
            self.untimed_s = time.perf_counter() - start

        remaining = sum(self._end_offsets(self.topics["orders"]).values())
        # By default, the client stops fetching for a second whenever its queue is full.
        consumer = self._consumer({"fetch.queue.backoff.ms": 1, "fetch.wait.max.ms": 10})
        consumer.subscribe([self.topics["orders"]], on_assign=on_assign)

        batch_count = 0
        while remaining:
            messages = consumer.consume(min(BATCH_RECORDS, remaining), PATIENCE_S)
            if not messages:
                raise RuntimeError(f"Kafka did not deliver the last {remaining} orders within {PATIENCE_S} s")
            process(consumer, messages)
            remaining -= len(messages)
            batch_count += 1
        return batch_count

    @cached_property
    def _appender(self) -> Any:
        return self._producer({"linger.ms": 0})

    def append(self, key: str, value: Value) -> None:
        self._appender.produce(self.topics["orders"], encode(value), key)
        self._appender.flush(PATIENCE_S)

    def send_all(self, records: Sequence[Record]) -> None:
        producer = self.producer
        topic = self.topics["orders"]
        for key, value in records:
            producer.produce(topic, encode(value), key)
        producer.flush(PATIENCE_S)

    def consume(self, handle: Handler) -> int:
        def process(consumer: Any, messages: list[Any]) -> None:
            for message in messages:
                handle(message.key().decode(), decode(message.value()))
            consumer.commit(asynchronous=False)

        return self._process_backlog(process, time.perf_counter())

    def follow(self) -> Iterator[Record]:
        consumer = self._consumer({})
        consumer.subscribe([self.topics["orders"]])
        while True:
            message = consumer.poll(PATIENCE_S)
            yield message.key().decode(), decode(message.value())

    def run_stage(self, transform: Transform) -> int:
        start = time.perf_counter()
        producer = self._producer({"transactional.id": self.group})
        topic = self.topics["invoices"]

        def process(consumer: Any, messages: list[Any]) -> None:
            producer.begin_transaction()
            for message in messages:
                producer.produce(topic, encode(transform(decode(message.value()))), message.key())
            positions = consumer.position(consumer.assignment())
            producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), PATIENCE_S)
            producer.commit_transaction(PATIENCE_S)

        return self._process_backlog(process, start)

    def stored(self, name: str) -> list[Record]:
        from confluent_kafka import OFFSET_BEGINNING, KafkaError, TopicPartition

        topic = self.topics[name]
        unread_ends = {partition: end for partition, end in self._end_offsets(topic).items() if end}
        consumer = self._consumer({"enable.partition.eof": True, "fetch.wait.max.ms": 10})
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unread_ends])

        records = []
        while unread_ends:
            message = consumer.poll(PATIENCE_S)
            if message is None:
                raise RuntimeError(f"Kafka did not deliver all {name} within {PATIENCE_S} s")
            if not message.error():
                records.append((message.key().decode(), decode(message.value())))
            elif message.error().code() != KafkaError._PARTITION_EOF:
                raise RuntimeError(f"cannot read the {name}: {message.error()}")
            elif message.offset() >= unread_ends.get(message.partition(), 0):
                # An earlier end is the last stable offset, before the marker of the last transaction.
                unread_ends.pop(message.partition(), None)
        return records

    def uncommitted(self) -> int:
        from confluent_kafka import TopicPartition

        topic = self.topics["orders"]
        ends = self._end_offsets(topic)
        positions = self._consumer({}).committed([TopicPartition(topic, partition) for partition in ends], PATIENCE_S)
        # The offset of a partition without a commit is negative.
        return sum(ends[position.partition] - max(position.offset, 0) for position in positions)


class FlushedKafka(Kafka):
    """The records are flushed before they are acknowledged. Committed offsets and transaction states are not."""

    name = "Kafka, flushed"
    topic_config: ClassVar[dict[str, str]] = {"flush.messages": "1"}
