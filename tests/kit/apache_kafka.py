"""Apache Kafka for tests: KRaft brokers on loopback, their jars fetched with Maven; a broker ends with its block.

The jars are kept in the directory that `KAFKALITE_KAFKA_JARS` names, else in one that goes with the tests. The broker
writes into a directory of the test's and listens on reserved ports. Needs `java` (17) and `mvn`.
"""

import base64
import os
import re
import shutil
import socket
import subprocess
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.kit.ports import reserve_port

KAFKA = "4.1.0"
LOG4J = "2.24.3"
SHARE_GROUPS_KAFKA = "4.2.0"
"""The first version with which confluent-kafka's share consumer works."""
VARIABLE = "KAFKALITE_KAFKA_JARS"
START_SECONDS = 300.0
"""On a busy machine, three brokers that start together need more than a minute."""
STOP_SECONDS = 30.0
COLOR = re.compile(r"\x1b\[[0-9;]*m")

PROJECT = """<project xmlns="http://maven.apache.org/POM/4.0.0">
<modelVersion>4.0.0</modelVersion><groupId>kafkalite</groupId><artifactId>broker</artifactId><version>1</version>
<dependencies>{dependencies}</dependencies>
</project>
"""
DEPENDENCY = "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"

SETTINGS = """process.roles=broker,controller
node.id={node}
controller.quorum.voters={voters}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{port}
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
log.dirs={data}
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
"""


def jars(cache: Path, version: str = KAFKA) -> Path:
    """The directory with the broker's jars, fetched unless they are there."""
    artifacts = (
        ("org.apache.kafka", "kafka_2.13", version),
        ("org.apache.kafka", "kafka-tools", version),
        ("org.apache.logging.log4j", "log4j-slf4j-impl", LOG4J),
        ("org.apache.logging.log4j", "log4j-core", LOG4J),
    )
    dependencies = "".join(DEPENDENCY.format(*artifact) for artifact in artifacts)
    return fetched(cache / f"kafka-and-tools-{version}", PROJECT.format(dependencies=dependencies))


def fetched(folder: Path, project: str) -> Path:
    """The directory with the jars that a Maven project depends on, fetched unless they are there."""
    if not folder.exists():
        work = folder.with_name(f"fetching-{uuid.uuid4().hex}")
        work.mkdir(parents=True)
        (work / "pom.xml").write_text(project)
        _done("mvn", "-q", "-B", "-f", str(work), "dependency:copy-dependencies", f"-DoutputDirectory={work / 'jars'}")
        try:
            (work / "jars").rename(folder)
        except OSError:
            assert folder.exists()  # another process was faster
        shutil.rmtree(work)
    return folder


def _done(*command: str) -> None:
    """Run a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=900)
    assert done.returncode == 0, COLOR.sub("", f"{command[0]} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")


class Broker(NamedTuple):
    """A running server: its address, its process id, and the seconds until it answered."""

    bootstrap: str
    pid: int
    start_s: float

    def memory_mb(self) -> float:
        """Megabytes that the process has for itself, without mapped files."""
        lines = Path(f"/proc/{self.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) / 1024 for line in lines if line.startswith("RssAnon:"))


@contextmanager
def apache_kafka(directory: Path, partitions: int, *settings: str, version: str = KAFKA) -> Iterator[Broker]:
    """A broker; topics that are created by their first record have so many partitions."""
    port = reserve_port()
    (command,) = formatted(directory, [port], f"num.partitions={partitions}", *settings, version=version)
    with running(command, port, directory / "broker.log") as broker:
        yield broker


def formatted(directory: Path, ports: Sequence[int], *settings: str, version: str = KAFKA) -> list[list[str]]:
    """The commands that run the brokers of a new cluster, one at each port, with more lines of `server.properties`."""
    classes = f"{jars(Path(os.environ.get(VARIABLE) or directory / 'jars'), version)}/*"
    cluster_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
    controllers = [reserve_port() for _ in ports]
    voters = ",".join(f"{node}@127.0.0.1:{controller}" for node, controller in enumerate(controllers, 1))
    commands = []
    for node, (port, controller) in enumerate(zip(ports, controllers, strict=True), 1):
        file, data = directory / f"server-{node}.properties", directory / f"data-{node}"
        basic = SETTINGS.format(node=node, voters=voters, port=port, controller=controller, data=data)
        file.write_text("\n".join((basic, *settings)))
        format_it = ("kafka.tools.StorageTool", "format", f"--cluster-id={cluster_id}", "-c", str(file))
        _done("java", "-XX:TieredStopAtLevel=1", "-cp", classes, *format_it)
        commands.append(["java", "-Xms256m", "-Xmx512m", "-cp", classes, "kafka.Kafka", str(file)])
    return commands


@contextmanager
def running(command: list[str], port: int, log: Path) -> Iterator[Broker]:
    """The server that a command starts, once it answers at the port; it is stopped when the block is left."""
    begin = time.monotonic()
    with log.open("wb") as out:
        process = subprocess.Popen(command, stdout=out, stderr=subprocess.STDOUT)
    try:
        _wait_for(port, process, log)
        yield Broker(f"127.0.0.1:{port}", process.pid, time.monotonic() - begin)
    finally:
        process.terminate()
        try:
            process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _wait_for(port: int, process: "subprocess.Popen[bytes]", log: Path) -> None:
    """Return when the broker answers."""
    ends = time.monotonic() + START_SECONDS
    while time.monotonic() < ends and process.poll() is None:
        try:
            socket.create_connection(("127.0.0.1", port), timeout=1).close()
        except OSError:
            time.sleep(0.01)
        else:
            return
    raise AssertionError(f"the broker did not start:\n{log.read_text(errors='replace')[-2000:]}")
