"""Flink and Spring Kafka work unmodified on a served store; `FRAMEWORKS` has their versions."""

import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from tests.integration.clients.kit import PATIENCE_S, wait_until
from tests.integration.clients.table import FRAMEWORKS, PROGRAMS
from tests.kit import apache_kafka
from tests.kit.lag import backlog
from tests.kit.ports import reserve_port
from tests.kit.procs import Child

pytestmark = pytest.mark.needs("javac", "mvn")

ROUND = 3000
"""The records that Flink gets before each kill of the server, and after the last one."""


def compiled(name: str, home: Path) -> list[str]:
    """Compile a framework's program, and return the command that runs it."""
    framework = FRAMEWORKS[name]
    dependencies = "".join(apache_kafka.DEPENDENCY.format(*artifact.split(":")) for artifact in framework.artifacts)
    cache = Path(os.environ.get(apache_kafka.VARIABLE) or home / "jars")
    folder = cache / f"{name.lower().replace(' ', '-')}-{framework.version}"
    classes = f"{apache_kafka.fetched(folder, apache_kafka.PROJECT.format(dependencies=dependencies))}/*:{home}"
    source = PROGRAMS / f"{framework.program}.java"
    subprocess.run(["javac", "-proc:none", "-cp", classes, "-d", str(home), str(source)], check=True)
    options = ["-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={home}"]
    return ["java", *options, "-cp", classes, framework.program]


def test_flink_copies_exactly_once_while_the_server_is_killed_twice(tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    port = reserve_port()
    serve = [sys.executable, "-m", "kafkalite", "serve", str(path), "--port", str(port)]
    serve += ["-c", "transaction.max.timeout.ms=3600000"]
    job = [*compiled("Flink", tmp_path), f"127.0.0.1:{port}", "input", "output"]
    values = [f"value {number}" for number in range(3 * ROUND)]
    with kafkalite.connect(path) as store, ExitStack() as stack:
        source, copy = (store.topic(name, partitions=2, value=str) for name in ("input", "output"))

        def copied() -> list[str]:
            return [record.value for record in copy.read()]

        def is_in_transaction(committed: int) -> bool:
            ends = copy.end_offsets(isolation_level="read_uncommitted")
            return len(copied()) > committed and ends != copy.end_offsets(isolation_level="read_committed")

        server = stack.enter_context(Child(serve))
        wait_until(engine_of(store).is_served, server)
        flink = stack.enter_context(Child(job))
        for start in (0, ROUND):
            committed = len(copied())
            source.append_many(values[start : start + ROUND])
            wait_until(lambda: is_in_transaction(committed), flink, server)  # noqa: B023  (called right away)
            server.close()
            server = stack.enter_context(Child(serve))
        source.append_many(values[2 * ROUND :])
        wait_until(lambda: set(copied()) == set(values), flink, server)
        wait_until(lambda: [*map(backlog, store.admin.groups())] == [0], flink, server)  # after a later checkpoint
        assert Counter(copied()) == Counter(values)
        assert store.check().ok


def test_spring_manages_its_topic_s_settings_at_every_start(tmp_path: Path) -> None:
    settings = {
        "cleanup.policy": "delete,compact",
        "compression.type": "lz4",
        "min.insync.replicas": "1",
        "retention.ms": "-1",
        "segment.ms": "600000",
    }
    application = compiled("Spring Kafka", tmp_path)
    with kafkalite.connect(":memory:") as store, kafkalite.serve(store, port=0) as server:

        def start(wanted: dict[str, str]) -> int:
            """Run the application, and return the version of the catalog."""
            command = [*application, server.bootstrap, "managed", *map("=".join, wanted.items())]
            done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE_S)
            assert done.returncode == 0, done.stderr
            return engine_of(store).positions().catalog

        assert start(settings) == start(settings), "the second start changed a setting"
        start(settings | {"segment.ms": "1000", "retention.ms": "86400000"})
        topic = store.topic("managed", value=str, retention_ms=86_400_000, config={"segment.ms": 1000})
        assert [record.value for record in topic.read()] == ["started"] * 3
