"""`python -m tests.benchmarks.server` compares a served store with Apache Kafka, under the same client.

Both servers run at the same time and take turns, so that a slow minute of the machine meets both. The client is
confluent-kafka, on the same machine, with records of 100 bytes in one partition. Apache Kafka has a heap of 512 MB.
In the flushed rows, both flush before each acknowledgment (`durability="commit"`; Kafka: `flush.messages=1`). In the
unflushed rows, kafkalite has `durability="interval"`, and Kafka leaves flushing to the operating system.
Needs `java` and `mvn`; `KAFKALITE_KAFKA_JARS` names a directory that keeps the jars.

`--long-polls` measures only the broker's CPU time for one record, while 500 fetches wait on other topics.
`--startup` measures only how long the broker of the pytest fixture takes to start, and needs no Java.
"""

import argparse
import contextlib
import os
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import Mapping
from pathlib import Path

import confluent_kafka
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import kafkalite
from kafkalite.network.protocol.apis.fetch import FETCH
from tests.benchmarks import report
from tests.benchmarks.measuring import percentile
from tests.kit.apache_kafka import Broker, apache_kafka, running
from tests.kit.ports import reserve_port
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request

VALUE = os.urandom(100)
PATIENCE_S = 60
SINGLES = 1000
MANY = "many"
PARTITIONS = 1000
TRANSACTIONS = 300
STARTS = 50
LONG_POLLS = 500
QUIET_TOPICS = [f"quiet-{number}" for number in range(50)]
AWAITED = 500
PAUSE_S = 0.01
KAFKA = "4.3.2"
LEVELS = {"flushed": "commit", "unflushed": "interval"}
MARK = "<!-- server: `python -m tests.benchmarks.server --markdown` writes what follows -->"

Round = dict[tuple[str, str], float]
"""The costs of one broker in one round, by name and unit."""


def produce(bootstrap: str, topic: str, count: int, value: bytes = VALUE) -> float:
    """Records a second, until all are acknowledged."""
    producer = Producer(
        {"bootstrap.servers": bootstrap, "linger.ms": 5, "queue.buffering.max.messages": 2 * count, "acks": "all"}
    )
    producer.list_topics(topic, PATIENCE_S)
    begin = time.perf_counter()
    for _ in range(count):
        producer.produce(topic, value)
    assert producer.flush(PATIENCE_S) == 0
    return count / (time.perf_counter() - begin)


def consume(bootstrap: str, topic: str, count: int) -> float:
    """Records a second, from the first one that comes to the last one."""
    settings: dict[str, str | int] = {
        "bootstrap.servers": bootstrap,
        "group.id": "benchmark",
        "enable.auto.commit": False,
        # By default, librdkafka stops fetching for a second when its queue is full, which is longer than this run.
        "fetch.queue.backoff.ms": 10,
    }
    consumer = Consumer(settings)
    consumer.assign([TopicPartition(topic, 0, 0)])
    first = received = len(consumer.consume(1, PATIENCE_S))
    begin = time.perf_counter()
    while received < count:
        received += len(consumer.consume(min(10_000, count - received), 0.5))
    rate = (received - first) / (time.perf_counter() - begin)
    consumer.close()
    return rate


def acknowledge(bootstrap: str, topic: str) -> list[float]:
    """Microseconds from sending one record to its acknowledgement, one after another."""
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 0, "acks": "all"})
    taken = []
    for _ in range(SINGLES):
        begin = time.perf_counter()
        producer.produce(topic, VALUE)
        assert producer.flush(PATIENCE_S) == 0
        taken.append((time.perf_counter() - begin) * 1e6)
    return taken


def create_many(bootstrap: str, settings: Mapping[str, str]) -> None:
    """Create the quiet topics, and the topic `MANY` with a record in each partition."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for created in admin.create_topics([NewTopic(name, 1, 1) for name in QUIET_TOPICS]).values():
        created.result(PATIENCE_S)
    admin.create_topics([NewTopic(MANY, PARTITIONS, 1, config=dict(settings))])[MANY].result(PATIENCE_S)
    spread(bootstrap)


def spread(bootstrap: str) -> float:
    """Milliseconds until one record in each partition of `MANY` is acknowledged."""
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 5, "acks": "all"})
    producer.list_topics(MANY, PATIENCE_S)
    begin = time.perf_counter()
    for number in range(PARTITIONS):
        producer.produce(MANY, VALUE, partition=number)
    assert producer.flush(PATIENCE_S) == 0
    return (time.perf_counter() - begin) * 1000


def transact(bootstrap: str, topic: str) -> float:
    """Transactions a second, of one record each, one after another."""
    settings = {"bootstrap.servers": bootstrap, "transactional.id": topic, "linger.ms": 0}
    producer = Producer(settings)
    producer.init_transactions(PATIENCE_S)
    begin = time.perf_counter()
    for _ in range(TRANSACTIONS):
        producer.begin_transaction()
        producer.produce(topic, VALUE)
        producer.commit_transaction(PATIENCE_S)
    return TRANSACTIONS / (time.perf_counter() - begin)


def start_test_broker() -> float:
    """Milliseconds to create a store and serve it, as the `kafkalite_server` fixture does."""
    begin = time.perf_counter()
    with kafkalite.connect(":memory:") as store, kafkalite.serve(store, port=0) as server:
        elapsed_ms = (time.perf_counter() - begin) * 1000
        assert AdminClient({"bootstrap.servers": server.bootstrap}).list_topics(timeout=PATIENCE_S).brokers
    return elapsed_ms


def print_startup() -> None:
    first, *later = (start_test_broker() for _ in range(1 + STARTS))
    print(f"The first broker in a process, with the server's imports: {report.number(first)} ms")
    print(f"The median of {STARTS} later brokers: {report.number(statistics.median(later))} ms")


def cpu_seconds(broker: Broker) -> float:
    """Return the CPU time that a broker's process has used."""
    fields = Path(f"/proc/{broker.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def new_topic(broker: Broker, settings: Mapping[str, str]) -> str:
    topic = f"benchmark-{uuid.uuid4().hex}"
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(topic, 1, 1, config=dict(settings))])[topic].result(PATIENCE_S)
    return topic


def cpu_per_record(broker: Broker, settings: Mapping[str, str], long_polls: int) -> float:
    """Microseconds of the broker's CPU to append a record and answer the fetch that waits for it.

    Other fetches wait on the quiet topics. What the broker uses in the pauses between the records counts too.
    """
    topic = new_topic(broker, settings)
    host, port = broker.bootstrap.split(":")
    producer = Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 0, "acks": "all"})
    producer.produce(topic, VALUE)
    assert producer.flush(PATIENCE_S) == 0
    with contextlib.ExitStack() as stack:
        reader, *idle = (stack.enter_context(WireClient(host, int(port))) for _ in range(1 + long_polls))
        for number, client in enumerate(idle):
            client.send(FETCH, fetch_request(QUIET_TOPICS[number % len(QUIET_TOPICS)], 0, max_wait_ms=30_000), BY_NAME)
        time.sleep(2)
        used = cpu_seconds(broker)
        for offset in range(1, 1 + AWAITED):
            reader.send(FETCH, fetch_request(topic, offset, max_wait_ms=30_000), BY_NAME)
            time.sleep(PAUSE_S)
            producer.produce(topic, VALUE)
            assert producer.flush(PATIENCE_S) == 0
            assert reader.receive(FETCH, BY_NAME).responses[0].partitions[0].high_watermark == offset + 1
        return (cpu_seconds(broker) - used) / AWAITED * 1e6


def long_poll_round(broker: Broker, settings: Mapping[str, str]) -> Round:
    return {
        (f"one record beside {count} idle long polls: CPU time", "µs"): cpu_per_record(broker, settings, count)
        for count in (0, LONG_POLLS)
    }


def round_of(broker: Broker, count: int, settings: Mapping[str, str]) -> Round:
    """Return one round's costs. `settings` are those of the topic."""
    topic = new_topic(broker, settings)
    used = cpu_seconds(broker)
    produce_rate = produce(broker.bootstrap, topic, count)
    used = cpu_seconds(broker) - used
    consume_rate = consume(broker.bootstrap, topic, count)
    singles = acknowledge(broker.bootstrap, topic)
    transaction_rate = transact(broker.bootstrap, topic)
    return {
        ("one record acknowledged: median", "µs"): statistics.median(singles),
        ("one record acknowledged: p99", "µs"): percentile(singles, 0.99),
        ("a transaction of one record", "µs"): 1e6 / transaction_rate,
        (f"one record in each of {PARTITIONS:,} partitions", "ms"): spread(broker.bootstrap),
        ("produce in batches, per record", "µs"): 1e6 / produce_rate,
        ("produce in batches, per record: CPU time", "µs"): max(used, 0.01) / count * 1e6,
        ("consume, per record", "µs"): 1e6 / consume_rate,
        ("process startup", "ms"): broker.start_s * 1000,
        ("memory", "MB"): broker.memory_mb(),
    } | long_poll_round(broker, settings)


def compare(level: str, options: argparse.Namespace) -> list[report.Cost]:
    """Run both brokers at one level of durability, and return the medians of their rounds."""
    with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as directory:
        home = Path(directory).resolve()
        port = reserve_port()
        kafkalite.connect(home / "shop.klite", durability=LEVELS[level]).close()
        serve = [sys.executable, "-m", "kafkalite", "serve", str(home / "shop.klite"), "--port", str(port)]

        with running(serve, port, home / "kafkalite.log") as own, apache_kafka(home, 1, version=KAFKA) as kafka:
            brokers = [(own, {}), (kafka, {"flush.messages": "1"} if level == "flushed" else {})]
            for broker, settings in brokers:
                create_many(broker.bootstrap, settings)
            rounds = [
                [
                    long_poll_round(broker, settings)
                    if options.long_polls
                    else round_of(broker, options.records, settings)
                    for broker, settings in brokers
                ]
                for _ in range(options.rounds)
            ]

    costs = []
    for name, unit in rounds[0][0]:
        own_median = statistics.median(own_round[name, unit] for own_round, _ in rounds)
        kafka_median = statistics.median(kafka_round[name, unit] for _, kafka_round in rounds)
        costs.append(report.Cost(f"{level}: {name}", unit, own_median, kafka_median))
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.server", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default: %(default)s")
    parser.add_argument("--records", type=int, default=300_000, metavar="N", help="of a round; default: %(default)s")
    parser.add_argument("--only", choices=LEVELS, help="measure only this level of durability")
    parser.add_argument("--startup", action="store_true", help="measure only the startup time of the test broker")
    parser.add_argument("--long-polls", action="store_true", help="measure only the cost of idle long polls")
    parser.add_argument("--markdown", type=Path, metavar="PAGE", help="write the table into this page")
    report.add_directory_option(parser)
    options = parser.parse_args()
    if options.startup:
        print_startup()
        return

    conditions = report.Conditions(options.directory)
    costs = []
    for level in [options.only] if options.only else LEVELS:
        sys.stderr.write(f"{level} ...\n")
        costs += compare(level, options)

    versions = [f"Apache Kafka {KAFKA}", f"confluent-kafka {confluent_kafka.__version__}"]
    note = f"{conditions.describe(versions)} Medians; rounds: {options.rounds}, of {options.records:,} records each."
    comparison = report.Comparison("Apache Kafka", costs, note)
    report.show(comparison)
    if options.markdown:
        report.renew(options.markdown, comparison, MARK)


if __name__ == "__main__":
    main()
