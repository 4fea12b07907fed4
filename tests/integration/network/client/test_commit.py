"""The Commit API with threads, a forked child, and a real member of a group."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

import kafkalite
from kafkalite.backend.protocols import Commit, MemberOffsets, Topics
from kafkalite.errors import FencedMemberError
from kafkalite.network.client.native import extensions
from tests.conftest import OpenStore
from tests.kit.forks import Forked
from tests.unit.network.client.kit import TIMEOUT, append, conditional, connected, values, writer_of

WRITERS = 4
EVENTS = 20


def test_threads_and_a_forked_child_share_a_writer(open_store: OpenStore) -> None:
    store = open_store(":memory:")
    with kafkalite.serve(store, port=0) as server, connected(server.bootstrap) as connection:
        topic = extensions.call(connection, Topics.create, "t", 1, {"key_index": True})
        writer = writer_of(connection)
        writer.commit_transaction(conditional(topic, b"0", -1), TIMEOUT)

        def count(_: int) -> None:
            left = EVENTS
            last = 0
            while left:
                try:
                    writer.commit_transaction(conditional(topic, b"%d" % (last + 1), last), TIMEOUT)
                    left -= 1
                    last += 1
                except kafkalite.OffsetConflictError as conflict:
                    last = conflict.actual

        with closing(Forked(count, 0)) as child, ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(count, range(WRITERS)))
            child.result()
    assert values(store) == [b"%d" % number for number in range(1 + (WRITERS + 1) * EVENTS)]


def test_the_offsets_of_a_kafka_client_are_fenced(open_store: OpenStore) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka")
    store = open_store(":memory:")
    store.topic("t").append(b"input")
    with kafkalite.serve(store, port=0) as server, connected(server.bootstrap) as connection:
        topic = extensions.call(connection, Topics.get, "t")
        writer = writer_of(connection)
        settings = {"group.id": "g", "group.protocol": "consumer", "auto.offset.reset": "earliest"}
        consumer = confluent_kafka.Consumer(
            {**settings, "bootstrap.servers": server.bootstrap, "enable.auto.commit": False}
        )

        def commit(value: bytes, offset: int) -> None:
            request = Commit([append(topic, value)])
            request.member_offsets = MemberOffsets(member, {0: offset})
            writer.commit_transaction(request, TIMEOUT)

        with closing(consumer):
            consumer.subscribe(["t"])
            assert consumer.poll(TIMEOUT).value() == b"input"
            member: Any = SimpleNamespace(group_id="g", member_id=consumer.memberid(), owned={0: (topic, 0)})
            commit(b"output", 1)
        with pytest.raises(FencedMemberError):
            commit(b"zombie", 2)
    assert values(store) == [b"input", b"output"]
    assert store.admin.groups("g")[0].partitions[0].committed == 1
