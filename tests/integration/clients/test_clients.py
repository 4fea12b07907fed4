"""Unmodified Kafka clients work on a served store, and read what the others wrote; `table.py` names them."""

import os
import shlex
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

import kafkalite
from kafkalite.network.server.server import Server
from tests.conftest import has
from tests.integration.clients.kit import PATIENCE_S, wait_until
from tests.integration.clients.table import CLIENTS, CODECS, PROGRAMS
from tests.kit import apache_kafka
from tests.kit.lag import backlog
from tests.kit.procs import Child
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import fetch

pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")
pytestmark = pytest.mark.xdist_group("clients")  # each worker would build the programs again

PARTITIONS = 4
CODEC_AT = 22
"""Where a record batch has the low byte of its attributes, whose last three bits say the codec."""


class Tools:
    """Runs the commands of the table against a server; what a client needs is built when it is used first."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._jars = cache(lambda: apache_kafka.jars(Path(os.environ.get(apache_kafka.VARIABLE) or home / "jars")))
        self._build = cache(self._built)

    def command(self, client: str, work: str, **words: str) -> list[str]:
        """The command that makes a client do its work."""
        if "javac" in CLIENTS[client].needs:
            words["jars"] = str(self._jars())
        for tool in {"npm", "go"}.intersection(CLIENTS[client].needs):
            self._build(tool)
        template = CLIENTS[client].commands[work]
        return [word.format(home=self._home, **words) for word in shlex.split(template)]

    def run(self, client: str, work: str, *lines: str, **words: str) -> str:
        """Let a client do work that ends, and return what it printed."""
        command = self.command(client, work, **words)
        text = "".join(f"{line}\n" for line in lines)
        done = subprocess.run(command, input=text, capture_output=True, text=True, check=False, timeout=PATIENCE_S)
        assert done.returncode == 0, f"{shlex.join(command)}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _built(self, tool: str) -> None:
        shutil.copytree(PROGRAMS, self._home, dirs_exist_ok=True)
        command = {"npm": "npm install --no-audit --no-fund", "go": "go build -o bin/ ./..."}[tool]
        subprocess.run(shlex.split(command), cwd=self._home, check=True, capture_output=True)


class Written(NamedTuple):
    """What a client wrote with a codec: the values that were given to it, those found, and the codec found."""

    given: list[str]
    found: list[str]
    codec: str


@pytest.fixture(scope="module")
def tools(tmp_path_factory: pytest.TempPathFactory) -> Tools:
    return Tools(tmp_path_factory.mktemp("clients"))


@pytest.fixture(scope="module")
def store() -> Iterator[kafkalite.Store]:
    """One store for all clients."""
    with kafkalite.connect(":memory:") as opened:
        yield opened
        assert opened.check().ok


@pytest.fixture(scope="module")
def server(store: kafkalite.Store) -> Iterator[Server]:
    with kafkalite.serve(store, port=0, group_initial_rebalance_delay_ms=0) as running:
        yield running


Write = Callable[[str, str], Written]


@pytest.fixture(scope="module")
def write(tools: Tools, store: kafkalite.Store, server: Server) -> Write:
    """Let a client write with a codec, to that codec's topic; the second call gives what the first one found."""

    @cache
    def write(client: str, codec: str) -> Written:
        topic = store.topic(codec, value=str)
        start = topic.end_offsets()
        sent = [f"{client}, {codec}, {number}: {'la' * 100}" for number in range(10)]
        tools.run(client, "produce", *sent, bootstrap=server.bootstrap, topic=codec, codec=codec)
        stored = [record.value for record in topic.read(start=start)]
        with WireClient(server.host, server.port) as wire:
            batch = b"".join(fetch(wire, codec, start[0]).records)
        return Written(sent, stored, CODECS[batch[CODEC_AT] & 7])

    return write


@pytest.fixture
def codecs_of(request: pytest.FixtureRequest) -> Callable[[str], list[str]]:
    """The codecs that this run tests with a client."""
    is_full = request.config.getoption("full")
    return lambda client: CLIENTS[client].codecs if is_full else [*filter(None, [CLIENTS[client].quick])]


def cells(work: str) -> list[object]:
    """The clients that can do a work, each with its marks."""
    params = []
    for name, client in CLIENTS.items():
        if work not in client.lacks:
            marks = [pytest.mark.needs(*client.needs)]
            if not client.quick or work not in ("produce", "consume"):
                marks.append(pytest.mark.full)
            params.append(pytest.param(name, marks=marks, id=name))
    return params


@pytest.mark.parametrize("client", cells("produce"))
def test_produce(client: str, write: Write, codecs_of: Callable[[str], list[str]]) -> None:
    for codec in codecs_of(client):
        written = write(client, codec)
        assert written.found == written.given
        assert written.codec == codec


@pytest.mark.parametrize("client", cells("consume"))
def test_consume(
    client: str,
    tools: Tools,
    store: kafkalite.Store,
    server: Server,
    write: Write,
    codecs_of: Callable[[str], list[str]],
) -> None:
    """A client reads what all clients wrote, as a member of a group, and commits that it did."""
    values = set[str]()
    for name, other in CLIENTS.items():
        if all(map(has, other.needs)):
            for codec in set(codecs_of(name)).intersection(CLIENTS[client].codecs):
                values.update(write(name, codec).given)
    topics = "|".join(codec for codec in CLIENTS[client].codecs if codec in store.topics())
    with Child(tools.command(client, "consume", bootstrap=server.bootstrap, topic=topics, group=client)) as member:
        wait_until(lambda: len(member.lines) >= len(values), member)
        member.signal(signal.SIGTERM)
        member.wait()
        assert sorted(member.lines) == sorted(values)
    (group,) = [group for group in store.admin.groups() if group.group_id == client]
    assert group.state == "Empty"
    assert backlog(group) == 0


@pytest.mark.full
@pytest.mark.needs("go")
def test_kafka_go_fetches_without_a_reader(tools: Tools, store: kafkalite.Store, server: Server) -> None:
    store.topic("fetched", value=str).append_many(["a", "b"])
    assert tools.run("kafka-go", "fetch", bootstrap=server.bootstrap, topic="fetched").split() == ["a", "b"]


@pytest.mark.parametrize("client", cells("rebalance"))
def test_rebalance(client: str, tools: Tools, store: kafkalite.Store, server: Server) -> None:
    """Two members share a topic, and one takes over when the other leaves."""
    name = f"rebalance-{list(CLIENTS).index(client)}"
    topic = store.topic(name, partitions=PARTITIONS, value=str)
    command = tools.command(client, "consume", bootstrap=server.bootstrap, topic=name, group=name)
    sent = set[str]()

    def send() -> None:
        for partition in range(PARTITIONS):
            value = f"value {len(sent)}"
            topic.append(value, partition=partition)
            sent.add(value)

    def both_read() -> bool:
        send()
        return bool(first_member.lines and other.lines)

    def all_is_read() -> bool:
        return sent <= {*first_member.lines, *other.lines}

    with Child(command) as first_member, Child(command) as other:
        wait_until(both_read, first_member, other)
        wait_until(all_is_read, first_member, other)  # kcat does not print its in-flight record when it is told to stop
        first_member.signal(signal.SIGTERM)
        first_member.wait()
        send()
        wait_until(all_is_read, first_member, other)


@pytest.mark.parametrize("client", cells("join"))
def test_join(client: str, tools: Tools, store: kafkalite.Store, server: Server) -> None:
    """A client and an embedded member share a topic, and the client takes over when the member leaves."""
    name = f"join-{list(CLIENTS).index(client)}"
    topic = store.topic(name, partitions=PARTITIONS, value=str)
    sent = list[str]()
    own = list[str]()

    def send() -> None:
        sent.append(f"value {len(sent)}")
        topic.append(sent[-1], partition=len(sent) % PARTITIONS)

    with Child(tools.command(client, "join", bootstrap=server.bootstrap, topic=name, group=name)) as member:

        def both_read() -> bool:
            send()
            own.extend(record.value for record in group.poll(timeout=0))
            return bool(member.lines and own and len(group.members()) == 2)

        with store.consumer_group(name, topic) as group:
            wait_until(both_read, member)
            group.commit()
        for _ in range(PARTITIONS):
            send()
        wait_until(lambda: len(member.lines) + len(own) >= len(sent), member)
        member.signal(signal.SIGTERM)
        member.wait()
        assert sorted([*member.lines, *own]) == sorted(sent)


@pytest.mark.parametrize("client", cells("transact"))
def test_transact(client: str, tools: Tools, store: kafkalite.Store, server: Server) -> None:
    """Two copies in a row have each record once, beside what was aborted; the second one reads the first."""
    names = [f"transact-{list(CLIENTS).index(client)}-{hop}" for hop in range(3)]
    first, *_, last = topics = [store.topic(name, value=str) for name in names]
    commands = [
        tools.command(client, "transact", bootstrap=server.bootstrap, topic=topic, output=output)
        for topic, output in pairwise(names)
    ]
    sent = [f"value {number}" for number in range(25)]
    first.append_many(sent)
    with Child(commands[0]) as first_member, Child(commands[1]) as two:
        wait_until(lambda: last.end_offsets()[0] and len(list(last.read())) >= len(sent), first_member, two)
        for member in (first_member, two):
            member.signal(signal.SIGTERM)
            member.wait()
    for topic in topics[1:]:
        assert [record.value for record in topic.read()] == sent
        assert topic.end_offsets()[0] > 2 * len(sent), "nothing was aborted"
        assert next(group for group in store.admin.groups() if group.group_id == topic.name).state == "Empty"


@pytest.mark.parametrize("client", cells("administrate"))
def test_administrate(client: str, tools: Tools, store: kafkalite.Store, server: Server) -> None:
    words = {"bootstrap": server.bootstrap, "topic": "administrated"}
    tools.run(client, "create", **words)
    assert store.topic("administrated", create=False).partition_count == 3
    assert "PartitionCount: 3" in tools.run(client, "describe", **words)
    tools.run(client, "delete", **words)
    assert "administrated" not in store.topics()
