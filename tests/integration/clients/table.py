"""The clients with which a served store is tested: a table of the commands that run their scenarios.

    produce   writes the lines of its standard input, compressed with {codec}
    consume   reads as a member of {group}, and prints each value as a line, until SIGTERM; {topic} may be several
              names with | between them
    join      as consume, with the protocol of KIP-848
    transact  copies committed records of {topic} to {output} until SIGTERM, as a member of the group {output}; writes
              them first in a transaction that it aborts, then in one that commits their offsets as well
    create, describe, delete   a topic with 3 partitions; `describe` prints "PartitionCount: 3"

The table is also shown in `docs/reference/differences.md`. So a cell there is a test that passes, or a reason.
"""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

PROGRAMS: Final = Path(__file__).with_name("programs")
CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")
"""In the order of their numbers in a record batch."""
WORKS: Final = ("produce", "consume", "rebalance", "join", "transact", "administrate")


class Client(NamedTuple):
    """A client; `quick` is the codec that the sample tests, None if the client runs only with `--full`."""

    version: str
    commands: Mapping[str, str]
    needs: tuple[str, ...] = ()
    quick: str | None = None
    lacks: Mapping[str, str] = {}
    """Why a work or a codec is not tested."""

    @property
    def codecs(self) -> list[str]:
        """Those that it writes."""
        return [codec for codec in CODECS if codec not in self.lacks]


def _program(command: str) -> dict[str, str]:
    """A program of our own, in `programs`."""
    arguments = {
        "produce": "{codec}",
        "consume": "{group}",
        "join": "{group}",
        "transact": "{output}",
        "create": "",
        "describe": "",
        "delete": "",
    }
    return {work: f"{command} {work} {{bootstrap}} {{topic}} {last}" for work, last in arguments.items()}


def _python(name: str) -> dict[str, str]:
    return _program(f"{sys.executable} {PROGRAMS / name}.py")


_LOGGING: Final = f"-Dlog4j2.configurationFile={PROGRAMS / 'log4j2.properties'}"
_JVM: Final = f"java -Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 {_LOGGING} -cp {{jars}}/*"
_JAVA: Final = f"{_JVM} org.apache.kafka.tools."
_SERVER: Final = "--bootstrap-server {bootstrap}"
_TOPIC: Final = f"{_SERVER} --topic {{topic}}"

_CLASSIC: Final = {"join": "it has no `group.protocol=consumer` yet"}
_PLUGIN: Final = "kafkajs needs a package from another author for this codec"

CLIENTS: Final[Mapping[str, Client]] = {
    "confluent-kafka": Client("2.17", _python("with_confluent_kafka"), quick="zstd"),
    "aiokafka": Client("0.15", _python("with_aiokafka"), quick="gzip", lacks=_CLASSIC),
    "kafka-python": Client("3.0", _python("with_kafka_python"), quick="lz4", lacks=_CLASSIC),
    "kcat": Client(
        "1.7",
        {
            "produce": "kcat -q -b {bootstrap} -P -t {topic} -z {codec}",
            "consume": "kcat -q -u -b {bootstrap} -X auto.offset.reset=earliest -G {group} ^({topic})$",
        },
        needs=("kcat",),
        quick="snappy",
        lacks={
            **_CLASSIC,
            "transact": "kcat has no transactions",
            "administrate": "kcat lists topics, and changes none",
        },
    ),
    "Apache Kafka's client and tools": Client(
        "4.3",
        {
            "produce": f"{_JAVA}ConsoleProducer {_TOPIC} --compression-codec {{codec}}",
            "consume": f"{_JAVA}consumer.ConsoleConsumer {_SERVER} --include {{topic}} --group {{group}}"
            " --from-beginning",
            "join": f"{_JAVA}consumer.ConsoleConsumer {_TOPIC} --group {{group}} --from-beginning"
            " --command-property group.protocol=consumer",
            "transact": f"{_JVM} {PROGRAMS / 'Transact.java'} {{bootstrap}} {{topic}} {{output}}",
            "create": f"{_JAVA}TopicCommand {_TOPIC} --create --partitions 3",
            "describe": f"{_JAVA}TopicCommand {_TOPIC} --describe",
            "delete": f"{_JAVA}TopicCommand {_TOPIC} --delete",
        },
        needs=("javac", "mvn"),
    ),
    "kafkajs": Client(
        "2.2",
        _program("node {home}/with_kafkajs.js"),
        needs=("node", "npm"),
        lacks=_CLASSIC | dict.fromkeys(("snappy", "lz4", "zstd"), _PLUGIN),
    ),
    "@platformatic/kafka": Client("2.20", _program("node {home}/with_platformatic.mjs"), needs=("node", "npm")),
    "franz-go": Client("1.22", _program("{home}/bin/with_franz_go"), needs=("go",)),
    "sarama": Client("1.62", _program("{home}/bin/with_sarama"), needs=("go",), lacks=_CLASSIC),
    "kafka-go": Client(
        "0.4",
        _program("{home}/bin/with_kafka_go") | {"fetch": "{home}/bin/with_kafka_go fetch {bootstrap} {topic}"},
        needs=("go",),
        lacks=_CLASSIC | {"transact": "kafka-go has no transactional writer"},
    ),
}


class Framework(NamedTuple):
    """A framework, its Maven artifacts, its program in `programs`, and what its test in `tests/soak/clients` shows."""

    version: str
    artifacts: tuple[str, ...]
    program: str
    tested: str


FRAMEWORKS: Final[Mapping[str, Framework]] = {
    "Flink": Framework(
        "2.2.1",
        (
            "org.apache.flink:flink-clients:2.2.1",
            "org.apache.flink:flink-streaming-java:2.2.1",
            "org.apache.flink:flink-connector-base:2.2.1",
            "org.apache.flink:flink-connector-kafka:5.0.0-2.2",
            "com.fasterxml.jackson.core:jackson-databind:2.18.2",
        ),
        "WithFlink",
        "A job with default settings copies a topic exactly once while the server is killed twice. As on Kafka, the "
        "server needs `transaction.max.timeout.ms=3600000`.",
    ),
    "Spring Kafka": Framework(
        "4.2.0",
        ("org.springframework.kafka:spring-kafka:4.2.0",),
        "WithSpring",
        "An application that manages its topic's settings starts repeatedly, changes only what differs, and produces.",
    ),
}
