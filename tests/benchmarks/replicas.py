"""`python -m tests.benchmarks.replicas` compares three kafkalite hosts with one served store and with Apache Kafka.

Apache Kafka runs as three brokers, each with a heap of 512 MB, `min.insync.replicas=2` and otherwise its defaults. It
is measured twice: as it comes, and with a flush of each batch. All processes run on this machine, one system after the
other. The client is confluent-kafka with `acks=all`, the topic has one partition.
Needs `etcd`, `java` and `mvn`; `KAFKALITE_KAFKA_JARS` names a directory that keeps the jars.
"""

import argparse
import contextlib
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

import kafkalite
from tests.benchmarks import report
from tests.benchmarks.measuring import Row, percentile
from tests.benchmarks.server import VALUE, acknowledge, produce
from tests.kit.apache_kafka import KAFKA, VARIABLE, formatted
from tests.kit.ports import reserve_host_ports, reserve_port

NAMES = "abc"
TOPIC: Final = "benchmark"
LARGE: Final = os.urandom(10_000)
PATIENCE_S: Final = 120
PAUSE_S: Final = 0.02
ASKING_OFTEN: Final = {
    "reconnect.backoff.ms": 10,
    "reconnect.backoff.max.ms": 50,
    "retry.backoff.ms": 10,
    "retry.backoff.max.ms": 50,
    "topic.metadata.refresh.fast.interval.ms": 20,
}
"""A client that looks for the new leader all the time: else its pauses would be measured."""

START = Row("from the start to the first record", "ms")
MEDIAN = Row("one record acknowledged: median", "µs")
SLOWEST = Row("… 99th percentile (p99)", "µs")
RECORDS = Row("in batches, 100 bytes each", "records/s", is_cost=False)
BYTES = Row("in batches, 10,000 bytes each", "MB/s", is_cost=False)
MEMORY = Row("memory of all processes after it", "MB")
OUTAGE = Row("from the leader's death to the next record", "ms")
ROWS = (START, MEDIAN, SLOWEST, RECORDS, BYTES, MEMORY, OUTAGE)

Commands = Mapping[int, Sequence[str]]
"""What runs each server, by the port at which clients reach it."""


def hosts(directory: Path) -> Commands:
    """Three hosts, which start an etcd each."""
    ports = {name: reserve_host_ports() for name in NAMES}
    peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports.items())
    run = (sys.executable, "-m", "kafkalite", "cluster", "run")
    return {port: (*run, f"{directory / name}/", "--name", name, "--peers", peers) for name, port in ports.items()}


def alone(directory: Path) -> Commands:
    """A server with the same durability as a host."""
    path = directory / "store"
    port = reserve_port()
    kafkalite.connect(path, durability="commit").close()
    return {port: (sys.executable, "-m", "kafkalite", "serve", str(path), "--port", str(port))}


def brokers(directory: Path, *settings: str) -> Commands:
    """Three brokers of Apache Kafka."""
    ports = [reserve_port() for _ in NAMES]
    return dict(zip(ports, formatted(directory, ports, "min.insync.replicas=2", *settings), strict=True))


@dataclass(frozen=True, slots=True)
class System:
    """What is compared, and what has happened to a record when it is acknowledged."""

    name: str
    prepare: Callable[[Path], Commands]
    acknowledged: str


SYSTEMS = (
    System("3 kafkalite hosts", hosts, "flushed to disk on all in-sync replicas"),
    System("1 kafkalite server", alone, "flushed to disk"),
    System("3 Kafka brokers", brokers, "in the memory of all in-sync replicas, not flushed"),
    System(
        "3 Kafka brokers, flushing",
        lambda directory: brokers(directory, "log.flush.interval.messages=1"),
        "flushed to disk on all in-sync replicas (`log.flush.interval.messages=1`)",
    ),
)
OWN: Final = SYSTEMS[0]


def processes_of(directory: Path) -> list[Path]:
    """The entries in `/proc` of processes whose command line names something in the directory."""
    processes = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended
            if os.fsencode(f"{directory}/") in (process / "cmdline").read_bytes():
                processes.append(process)
    return processes


class Servers:
    """The running processes of a system. All of them name its directory in their command line, also each etcd."""

    def __init__(self, directory: Path, commands: Commands) -> None:
        self._directory = directory
        self._commands = commands
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in commands)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        for port in commands:
            self.start(port)

    def start(self, port: int) -> None:
        with (self._directory / f"{port}.log").open("ab") as log:
            self._processes[port] = subprocess.Popen(self._commands[port], stdout=log, stderr=log)

    def kill(self, port: int) -> None:
        self._processes[port].kill()
        self._processes[port].wait()

    def memory_mb(self) -> float:
        """Megabytes that the processes have for themselves, without mapped files."""
        status = "".join((process / "status").read_text() for process in processes_of(self._directory))
        return sum(int(line.split()[1]) for line in status.splitlines() if line.startswith("RssAnon:")) / 1024

    def close(self) -> None:
        """End them, also an etcd that a killed host left behind."""
        for process in self._processes.values():
            process.terminate()
        for process in self._processes.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(10)
            process.kill()
            process.wait()
        while left := processes_of(self._directory):
            for process_directory in left:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(process_directory.name), signal.SIGKILL)
            time.sleep(PAUSE_S)


def until_done(attempt: Callable[[], Any]) -> None:
    """Repeat what fails while servers start or change their leader, until it returns something true."""
    ends = time.monotonic() + PATIENCE_S
    last: object = None
    while time.monotonic() < ends:
        try:
            if attempt():
                return
        except KafkaException as error:
            last = error
        time.sleep(PAUSE_S)
    raise AssertionError(f"the servers are not ready after {PATIENCE_S} s: {last}")


def create_topic(servers: Servers, replicas: int) -> None:
    admin = AdminClient({"bootstrap.servers": servers.bootstrap, "log_level": 0, **ASKING_OFTEN})

    def create() -> bool:
        try:
            admin.create_topics([NewTopic(TOPIC, 1, replicas)], request_timeout=5)[TOPIC].result()
        except KafkaException as error:
            if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                raise
        return True

    until_done(create)


def append(producer: Producer) -> None:
    """Return when one more record is acknowledged."""
    errors: list[KafkaError | None] = []
    producer.produce(TOPIC, VALUE, partition=0, on_delivery=lambda error, _: errors.append(error))
    producer.flush(PATIENCE_S)
    assert errors == [None], f"the record was not acknowledged: {errors}"


def leader_in_sync(producer: Producer, replicas: int) -> int:
    """The port of the partition's leader, once all replicas are in sync."""
    leader_ports: list[int] = []

    def look() -> bool:
        cluster = producer.list_topics(TOPIC, 5)
        partition = cluster.topics[TOPIC].partitions.get(0)
        if (
            partition
            and len(partition.isrs) == replicas == len(cluster.brokers)
            and partition.leader in cluster.brokers
        ):
            leader_ports.append(cluster.brokers[partition.leader].port)
        return bool(leader_ports)

    until_done(look)
    return leader_ports[0]


def measure(system: System, directory: Path, records: int, kills: int) -> dict[Row, float]:
    """One round's measurements."""
    commands = system.prepare(directory)
    begin = time.perf_counter()
    servers = Servers(directory, commands)
    with contextlib.closing(servers):
        create_topic(servers, len(commands))
        producer = Producer(
            {"bootstrap.servers": servers.bootstrap, "acks": "all", "linger.ms": 0, "log_level": 0, **ASKING_OFTEN}
        )
        append(producer)
        metrics = {START: (time.perf_counter() - begin) * 1000}

        leader_in_sync(producer, len(commands))
        produce(servers.bootstrap, TOPIC, records)  # Java compiles what has run often: measured is what comes then
        acknowledge(servers.bootstrap, TOPIC)

        singles = acknowledge(servers.bootstrap, TOPIC)
        metrics |= {MEDIAN: statistics.median(singles), SLOWEST: percentile(singles, 0.99)}
        metrics[RECORDS] = produce(servers.bootstrap, TOPIC, records)
        metrics[BYTES] = produce(servers.bootstrap, TOPIC, records // 10, LARGE) * len(LARGE) / 1e6
        metrics[MEMORY] = servers.memory_mb()

        if len(commands) > 1:
            metrics[OUTAGE] = statistics.median(outage(servers, producer, len(commands)) for _ in range(kills))
    return metrics


def outage(servers: Servers, producer: Producer, replicas: int) -> float:
    """Milliseconds from the leader's death to the next acknowledged record. The leader is started again."""
    leader = leader_in_sync(producer, replicas)
    append(producer)
    begin = time.perf_counter()
    servers.kill(leader)
    append(producer)
    taken = (time.perf_counter() - begin) * 1000
    servers.start(leader)
    return taken


@dataclass
class Outcome:
    """The measurements of all rounds."""

    kills: int
    load: float = field(default_factory=lambda: os.getloadavg()[0])
    rounds: list[dict[System, dict[Row, float]]] = field(default_factory=list)

    def table(self) -> list[list[str]]:
        return [
            ["Measurement", *(system.name for system in SYSTEMS)],
            *([row.name, *(self._cell(row, system) for system in SYSTEMS)] for row in ROWS),
        ]

    def _cell(self, row: Row, system: System) -> str:
        samples = [measurements[system][row] for measurements in self.rounds if row in measurements[system]]
        return f"{report.number(statistics.median(samples))} {row.unit}" if samples else report.NOTHING

    def notes(self) -> Iterator[str]:
        yield "An acknowledged record is\n\n" + "\n".join(
            f"- {system.name}: {system.acknowledged}" for system in SYSTEMS
        )
        yield (
            f"Measured on {time.strftime('%Y-%m-%d')}: {os.cpu_count()} processors for servers and client, load "
            f"{self.load:.1f} at the start; kafkalite {kafkalite.__version__}, Apache Kafka {KAFKA}. Medians; rounds: "
            f"{len(self.rounds)}, leader kills per round: {self.kills}."
        )


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.replicas", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default: %(default)s")
    parser.add_argument("--records", type=int, default=100_000, metavar="N", help="of a round; default: %(default)s")
    parser.add_argument("--kills", type=int, default=3, metavar="N", help="of a round; default: %(default)s")
    parser.add_argument("--directory", type=Path, metavar="PATH", help="where the data lies: the disk that is measured")
    options = parser.parse_args(arguments)

    outcome = Outcome(options.kills)
    with tempfile.TemporaryDirectory(prefix="kafkalite-jars-") as jars:
        os.environ.setdefault(VARIABLE, jars)
        for _ in range(options.rounds):
            metrics = {}
            for system in SYSTEMS:
                sys.stderr.write(f"{system.name} ...\n")
                with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as directory:
                    metrics[system] = measure(system, Path(directory).resolve(), options.records, options.kills)
            outcome.rounds.append(metrics)

    report.show(outcome)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
