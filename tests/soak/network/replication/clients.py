"""The clients of the cluster stress test. Each runs in a thread, and records what it was told."""

import contextlib
import json
import os
import random
import subprocess
import threading
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

import kafkalite
from tests.soak.network.replication.hosts import BOOTSTRAP, KAFKALITE, LOGIN, URL, Hosts
from tests.soak.network.replication.network import NAMES

Partition = tuple[str, int]
Log = list[tuple[int, bytes | None]]
"""Offsets and values."""
CHECKED: Sequence[Partition] = [("log", 0), ("log", 1), ("tx", 0), ("tx", 1)]
RECORDS_PER_TRANSACTION = 4
KEYS = 7
QUERY = "INSERT INTO selected SELECT n FROM log WHERE n % 3 = 0 EMIT CHANGES"


def value_of(number: int) -> bytes:
    return b'{"n": %d}' % number


def number_of(value: bytes | None) -> int:
    return int(json.loads(value or b"")["n"])


class Clients:
    """All clients. They start at once."""

    def __init__(self, hosts: Hosts, seed: int) -> None:
        self._hosts = hosts
        self._seed = seed
        self.acknowledged: dict[int, tuple[int, int | None]] = {}
        """Partition and offset of each record of the idempotent producer."""
        self.outcomes: dict[int, str] = {}
        """For each transaction: committed, aborted or unknown."""
        self.assigned: dict[Partition, Log] = defaultdict(list)
        """What the consumer with `assign()` has read."""
        self.local: dict[str, Log] = defaultdict(list)
        """What a process on each host has read of partition 0 of `log`."""
        self.errors = Counter[str]()
        """Errors that an application has to expect, and handles."""
        self.failures: list[str] = []

        self.copy = hosts.directory / "copy.klite"
        config = hosts.directory / "client.properties"
        config.write_text("".join(f"{name}={value}\n" for name, value in LOGIN.items()))
        self._commands = {
            "mirror": ["mirror", URL, str(self.copy), "-t", "log", "-t", "tx", "--from-config", str(config)],
            "sql": ["sql", str(self.copy), QUERY],
        }

        self._stop_writing = threading.Event()
        self._stop_reading = threading.Event()
        self._writers = [self._thread(self._produce), self._thread(self._transact)]
        self._writers += [self._thread(self._process, name) for name in ("first", "second")]
        self._readers = [self._thread(self._consume)]
        self._run_once("mirror")  # the query needs its topic
        self._readers += [self._thread(self._keep_running, name) for name in self._commands]

    def _thread(self, work: Any, *arguments: str) -> threading.Thread:
        def run() -> None:
            try:
                work(*arguments)
            except BaseException as error:
                self.failures.append(f"{work.__name__} failed: {error!r}")
                raise

        thread = threading.Thread(target=run, name=work.__name__, daemon=True)
        thread.start()
        return thread

    def _settings(self, more: dict[str, Any]) -> dict[str, Any]:
        common = {"log_level": 0, "reconnect.backoff.max.ms": 1000, "socket.timeout.ms": 8000}
        return {"bootstrap.servers": BOOTSTRAP, **LOGIN, **common, **more}

    def stop_writing(self) -> None:
        self._stop_writing.set()
        self._join(self._writers)

    def stop_reading(self) -> None:
        """Stop the readers, and let the mirror and the query finish."""
        self._stop_reading.set()
        self._join(self._readers)
        for name in self._commands:
            self._run_once(name)

    def _join(self, threads: Sequence[threading.Thread]) -> None:
        for thread in threads:
            thread.join(150)
        self.failures += [f"{thread.name} hangs" for thread in threads if thread.is_alive()]

    # Writers

    def _produce(self) -> None:
        """An idempotent producer. `junk` keeps retention busy."""

        def on_delivery(error: Any, message: Any) -> None:
            if error:
                self.failures.append(f"a record was not delivered: {error}")
            elif message.topic() == "log":
                self.acknowledged[number_of(message.value())] = message.partition(), message.offset()

        settings = {"enable.idempotence": True, "linger.ms": 20, "message.timeout.ms": 0, "request.timeout.ms": 8000}
        producer = Producer(self._settings(settings))
        count = 0
        while not self._stop_writing.wait(0.1):
            if len(producer) < 400:
                for number in range(count, count + 10):
                    producer.produce("log", value_of(number), partition=number % 2, on_delivery=on_delivery)
                producer.produce("junk", os.urandom(20_000), on_delivery=on_delivery)
                count += 10
            producer.poll(0)
        assert not producer.flush(120), "records stay undelivered"

    def _transactional(self, name: str) -> Producer:
        # After a failover, librdkafka may wait for a change of any connection, without a timeout (its issue 5456).
        settings = {"transactional.id": name, "transaction.timeout.ms": 30_000, "connections.max.idle.ms": 10_000}
        producer = Producer(self._settings(settings))
        producer.init_transactions(30)
        return producer

    def _transact(self) -> None:
        """Transactions over two partitions and a compacted topic. A third of them is aborted."""
        draw = random.Random(self._seed)
        number = 0
        producer = None
        while not self._stop_writing.wait(0.1):
            try:
                producer = producer if producer is not None else self._transactional("tx")
                number += 1
                self.outcomes[number] = "aborted"
                producer.begin_transaction()
                for part in range(RECORDS_PER_TRANSACTION):
                    producer.produce("tx", value_of(number * RECORDS_PER_TRANSACTION + part), partition=part % 2)
                producer.produce("table", value_of(number), key=b"%d" % (number % KEYS))
                producer.flush(30)

                if draw.random() < 1 / 3:
                    producer.abort_transaction(30)
                else:
                    self.outcomes[number] = "unknown"
                    producer.commit_transaction(30)
                    self.outcomes[number] = "committed"
            except KafkaException as error:
                self.errors[f"transaction: {error.args[0].name()}"] += 1
                producer = None
        self._transactional("tx")  # decides a transaction that is still open

    def _process(self, name: str) -> None:
        """A member of a group that copies `log` to `out` exactly once."""
        protocol = {"group.protocol": "consumer"} if self._seed % 2 else {"session.timeout.ms": 10_000}
        settings = {"group.id": "copy", "enable.auto.commit": False, "auto.offset.reset": "earliest", **protocol}
        while not self._stop_writing.is_set():
            with contextlib.closing(Consumer(self._settings(settings))) as consumer:
                try:
                    producer = self._transactional(name)
                    consumer.subscribe(["log"])
                    while not self._stop_writing.wait(0.1):
                        _copy_some(consumer, producer)
                except KafkaException as error:
                    self.errors[f"processor: {error.args[0].name()}"] += 1

    # Readers

    def _consume(self) -> None:
        settings = {"group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error"}
        with contextlib.closing(Consumer(self._settings(settings))) as consumer:
            consumer.assign([TopicPartition(topic, number, 0) for topic, number in [*CHECKED, ("table", 0)]])
            while not self._stop_reading.is_set():
                messages: list[Any] = consumer.consume(500, 0.5)
                for message in messages:
                    if message.error():
                        self.errors[f"consumer: {message.error().name()}"] += 1
                    else:
                        self.assigned[message.topic(), message.partition()].append((message.offset(), message.value()))

    def read_locally(self) -> None:
        """Read each host's store directly, between two faults. What a process has read there must stay."""
        for name in NAMES:
            seen = self.local[name]
            with kafkalite.connect(self._hosts.store(name), create=False) as store:
                topic = store.topic("log")
                start = seen[-1][0] + 1 if seen else 0
                seen += [(record.offset, record.value) for record in topic.read(0, start=start)]

    def _start(self, name: str, *options: str) -> "subprocess.Popen[bytes]":
        with (self._hosts.directory / f"{name}.log").open("ab") as log:
            return subprocess.Popen([*KAFKALITE, *self._commands[name], *options], stdout=log, stderr=log)

    def _run_once(self, name: str) -> None:
        if self._start(name, "--once").wait(120):
            self.failures.append(f"{name} --once failed: see {name}.log")

    def _keep_running(self, name: str) -> None:
        """Run a command, and restart it as a service manager would."""
        process = self._start(name)
        while not self._stop_reading.wait(0.5):
            if process.poll() is not None:
                self.errors[f"{name}: exited"] += 1
                process = self._start(name)
        process.kill()
        process.wait()


def _copy_some(consumer: Consumer, producer: Producer) -> None:
    """One transaction. The group's generation is taken before a later poll can change it."""
    first: Any = consumer.poll(0.5)
    if first is None or first.error():
        return
    member = consumer.consumer_group_metadata()
    batch = [first]
    while len(batch) < 10 and (more := consumer.poll(0)) is not None and not more.error():
        batch.append(more)
    producer.begin_transaction()
    for message in batch:
        producer.produce("out", message.value(), partition=message.partition())
    offsets = {
        message.partition(): TopicPartition("log", message.partition(), message.offset() + 1) for message in batch
    }
    producer.send_offsets_to_transaction(list(offsets.values()), member, 30)
    producer.commit_transaction(30)
