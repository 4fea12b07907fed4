"""Apache Kafka for tests: KRaft brokers on loopback, whose jars are fetched with Maven.

The jars are kept in the directory that `KAFKALITE_KAFKA_JARS` names, or else in the test's directory. A broker writes
into the test's directory, listens on reserved ports, and stops when its `with` block ends. Needs `java` and `mvn`.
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

KAFKA = "4.3.2"
LOG4J = "2.24.3"
SHARE_GROUPS_KAFKA = "4.2.0"
"""The first version with which confluent-kafka's share consumer works."""
VARIABLE = "KAFKALITE_KAFKA_JARS"
"""The environment variable that names a directory in which the jars are cached."""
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

USERS = ("admin", "app")
PASSWORD = "a long password"
_ACCOUNTS = " ".join(f'user_{user}="{PASSWORD}"' for user in USERS)
SECURED = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS;User:admin",
    "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_PLAINTEXT",
    "inter.broker.listener.name=PLAINTEXT",
    "sasl.enabled.mechanisms=PLAIN",
    "sasl.mechanism.inter.broker.protocol=PLAIN",
    (
        "listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule "
        f'required username="admin" password="{PASSWORD}" {_ACCOUNTS};'
    ),
)
"""The settings of a broker that requires a `login`. `admin` may do anything, and `app` only what ACLs allow."""


def login(user: str) -> dict[str, str]:
    """Return the `config=` of a user with `PASSWORD`."""
    return {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": user,
        "sasl.password": PASSWORD,
    }


def jars(cache: Path, version: str = KAFKA) -> Path:
    """Return the directory with the broker's jars, and fetch them if they are not cached."""
    artifacts = (
        ("org.apache.kafka", "kafka_2.13", version),
        ("org.apache.kafka", "kafka-tools", version),
        ("org.apache.logging.log4j", "log4j-slf4j-impl", LOG4J),
        ("org.apache.logging.log4j", "log4j-core", LOG4J),
    )
    dependencies = "".join(DEPENDENCY.format(*artifact) for artifact in artifacts)
    return fetched(cache / f"kafka-and-tools-{version}", PROJECT.format(dependencies=dependencies))


def fetched(folder: Path, project: str) -> Path:
    """Return `folder`. If it is missing, create it with the jars that a Maven project (a pom.xml) depends on."""
    if folder.exists():
        return folder

    # The jars are fetched elsewhere and then renamed, so that no parallel test sees an incomplete folder.
    staging = folder.with_name(f"fetching-{uuid.uuid4().hex}")
    staging.mkdir(parents=True)
    (staging / "pom.xml").write_text(project)
    output = staging / "jars"
    _run_command("mvn", "-q", "-B", "-f", str(staging), "dependency:copy-dependencies", f"-DoutputDirectory={output}")

    try:
        output.rename(folder)
    except OSError:
        assert folder.exists()  # Another process was faster.
    shutil.rmtree(staging)
    return folder


def _run_command(*command: str) -> None:
    """Run a command that must succeed."""
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=900)
    last_output = result.stdout[-2000:] + result.stderr[-2000:]
    assert result.returncode == 0, COLOR.sub("", f"{command[0]} failed:\n{last_output}")


class Broker(NamedTuple):
    """A running server: its address, its process id, and the seconds until it answered."""

    bootstrap: str
    pid: int
    start_s: float

    def memory_mb(self) -> float:
        """Return the resident memory of the process, without mapped files."""
        lines = Path(f"/proc/{self.pid}/status").read_text().splitlines()
        kilobytes = next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:"))
        return kilobytes / 1024


@contextmanager
def apache_kafka(
    directory: Path, partitions: int, *settings: str, version: str = KAFKA, features: Sequence[str] = ()
) -> Iterator[Broker]:
    """Run one broker for the block. `partitions` applies to the topics that it creates automatically."""
    port = reserve_port()
    (command,) = formatted(
        directory, [port], f"num.partitions={partitions}", *settings, version=version, features=features
    )
    with running(command, port, directory / "broker.log") as broker:
        yield broker


def formatted(
    directory: Path, ports: Sequence[int], *settings: str, version: str = KAFKA, features: Sequence[str] = ()
) -> list[list[str]]:
    """Format the storage of a new cluster with a broker at each port, and return the commands that start them.

    `settings` are additional lines of `server.properties`, and `features` are levels such as `group.version=0`.
    """
    cache = Path(os.environ.get(VARIABLE) or directory / "jars")
    classpath = f"{jars(cache, version)}/*"
    cluster_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
    controllers = [reserve_port() for _ in ports]
    voters = ",".join(f"{node}@127.0.0.1:{controller}" for node, controller in enumerate(controllers, 1))

    commands = []
    for node, (port, controller) in enumerate(zip(ports, controllers, strict=True), 1):
        file = directory / f"server-{node}.properties"
        data = directory / f"data-{node}"
        base_settings = SETTINGS.format(node=node, voters=voters, port=port, controller=controller, data=data)
        file.write_text("\n".join((base_settings, *settings)))

        format_arguments = ("kafka.tools.StorageTool", "format", f"--cluster-id={cluster_id}", "-c", str(file))
        levels = [f"--feature={feature}" for feature in features]
        _run_command("java", "-XX:TieredStopAtLevel=1", "-cp", classpath, *format_arguments, *levels)
        commands.append(["java", "-Xms256m", "-Xmx512m", "-cp", classpath, "kafka.Kafka", str(file)])
    return commands


@contextmanager
def running(command: list[str], port: int, log: Path) -> Iterator[Broker]:
    """Start any server, and yield it once it accepts connections at the port. It is stopped when the block ends."""
    start_time = time.monotonic()
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT)

    try:
        _wait_until_listening(port, process, log)
        yield Broker(f"127.0.0.1:{port}", process.pid, time.monotonic() - start_time)
    finally:
        process.terminate()
        try:
            process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _wait_until_listening(port: int, process: "subprocess.Popen[bytes]", log: Path) -> None:
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline and process.poll() is None:
        try:
            socket.create_connection(("127.0.0.1", port), timeout=1).close()
        except OSError:
            time.sleep(0.01)
        else:
            return
    raise AssertionError(f"the broker did not start:\n{log.read_text(errors='replace')[-2000:]}")
