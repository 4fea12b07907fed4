"""Kafka's share consumers and embedded workers take records from one queue of a served store."""

import os
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

import kafkalite
from kafkalite.network.server.server import Server
from tests.integration.clients.kit import wait_until
from tests.integration.clients.table import PROGRAMS
from tests.kit import apache_kafka
from tests.kit.procs import Child

pytest.importorskip("confluent_kafka")

NEVER_MS: Final = 3_600_000
"""So that no lock ends, however slow the machine is."""
JAVA_CLIENTS: Final = ("4.1.0", "4.4.0")
"""The first with share groups, and the newest, which speaks newer versions of the requests."""
JAVA_PROJECT: Final = apache_kafka.PROJECT.format(
    dependencies=apache_kafka.DEPENDENCY.format("org.apache.kafka", "kafka-clients", "{version}")
)

Start = Callable[..., Child]


@pytest.fixture(scope="module")
def store() -> Iterator[kafkalite.Store]:
    with kafkalite.connect(":memory:") as opened:
        yield opened
        assert opened.check().ok


@pytest.fixture(scope="module")
def server(store: kafkalite.Store) -> Iterator[Server]:
    with kafkalite.serve(store, port=0, group_share_record_lock_duration_ms=NEVER_MS) as running:
        yield running


@pytest.fixture(
    params=[
        "confluent-kafka",
        *(
            pytest.param(version, marks=[pytest.mark.full, pytest.mark.needs("javac", "mvn")])
            for version in JAVA_CLIENTS
        ),
    ]
)
def start(request: pytest.FixtureRequest, server: Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    """Start a worker of the client; the topic and the group have the same name."""
    command = [sys.executable, str(PROGRAMS / "share.py")]
    if request.param in JAVA_CLIENTS:
        cache = Path(os.environ.get(apache_kafka.VARIABLE) or tmp_path_factory.getbasetemp())
        project = JAVA_PROJECT.replace("{version}", request.param)
        jars = apache_kafka.fetched(cache / f"kafka-clients-{request.param}", project)
        command = [
            "java",
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            f"{jars}/*",
            str(PROGRAMS / "Share.java"),
        ]
    with ExitStack() as workers:
        yield lambda name, mode="implicit": workers.enter_context(Child([*command, server.bootstrap, name, name, mode]))


def lag(store: kafkalite.Store, name: str) -> int:
    return next(group.lag for group in store.admin.groups() if group.group_id == name)


def test_each_record_is_handled_though_a_worker_is_killed(
    store: kafkalite.Store, start: Start, request: pytest.FixtureRequest
) -> None:
    """Two workers of the client and an embedded one share a queue; one is killed with records in its hand."""
    name = f"killed-{request.node.callspec.id}"
    topic = store.topic(name, partitions=2, value=str)
    held = ["hold 1", "held 2", "held 3"]
    topic.append_many(held, partition=0)
    victim = start(name)
    wait_until(lambda: victim.lines == ["1 hold 1"], victim)

    other = start(name)
    sent = list[str]()
    embedded = Counter[str]()
    with store.share_group(name, topic, acquire_timeout_ms=NEVER_MS) as group:

        def work() -> None:
            """The embedded worker accepts what it had, and takes more."""
            embedded.update(
                f"{record.delivery_count} {record.value}" for record in group.poll(timeout=0, max_records=5)
            )

        def both_work() -> bool:
            more = [f"value {len(sent) + number}" for number in range(10)]
            topic.append_many(more)
            sent.extend(more)
            work()
            return bool(other.lines and embedded)

        wait_until(both_work, other)
        assert lag(store, name) >= len(held)
        victim.kill()
        wait_until(lambda: work() or not lag(store, name), other)
    other.signal(signal.SIGTERM)
    other.wait()
    handled = embedded + Counter(other.lines)
    assert Counter(line.partition(" ")[2] for line in handled.elements()) == Counter([*sent, *held])
    assert {f"2 {value}" for value in held} <= handled.keys()  # and what the victim's client had fetched ahead
    assert lag(store, name) == 0


def test_a_worker_accepts_releases_and_rejects(
    store: kafkalite.Store, start: Start, request: pytest.FixtureRequest
) -> None:
    name = f"explicit-{request.node.callspec.id}"
    topic = store.topic(name, value=str)
    topic.append_many(["accept 1", "release 2", "reject 3"])
    worker = start(name, "explicit")
    wait_until(lambda: len(worker.lines) >= 4, worker)
    worker.signal(signal.SIGTERM)
    worker.wait()
    assert worker.lines == ["1 accept 1", "1 release 2", "1 reject 3", "2 release 2"]
    (group,) = [group for group in store.admin.groups() if group.group_id == name]
    assert group.state == "Empty"
    assert group.lag == 0
