"""Connections and commits for the tests of the client."""

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import config
from kafkalite.backend.operation import Append, Expectation
from kafkalite.backend.protocols import Commit, Topics
from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.records import native
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.network.client.connection import ClusterConnection
from kafkalite.network.client.native import extensions
from kafkalite.network.client.native.commit import CommitWriter
from tests.kit.proxy import Proxy

TIMEOUT = 60.0


def connected(bootstrap: str, **settings: Any) -> "contextlib.closing[ClusterConnection]":
    return contextlib.closing(ClusterConnection(bootstrap, config.resolved("cluster", settings)))


def writer_of(connection: ClusterConnection, **settings: Any) -> CommitWriter:
    return CommitWriter(connection, config.resolved("producer", settings))


@pytest.fixture
def connection(proxy: Proxy) -> Iterator[ClusterConnection]:
    with connected(proxy.bootstrap) as connection:
        yield connection


@pytest.fixture
def writer(connection: ClusterConnection) -> CommitWriter:
    return writer_of(connection)


@pytest.fixture
def topic(connection: ClusterConnection) -> TopicState:
    return extensions.call(connection, Topics.get, "t")


def append(topic: TopicState, *values: bytes | None, key: bytes = b"k", end: int | None = None) -> Append:
    batch = native.encode(values, keys=[key] * len(values), base_timestamp=1000)
    return Append(topic.log_id(KeyPartitions(topic.partition_count)[key]), batch, topic, end)


def conditional(topic: TopicState, value: bytes, offset: int) -> Commit:
    commit = Commit([append(topic, value)])
    commit.expectations = [Expectation(topic, commit.appends[0].log_id, b"k", offset)]
    return commit


def values(store: kafkalite.Store) -> list[bytes | None]:
    return [record.value for record in store.topic("t").read()]


QUICK = {"socket.connection.setup.timeout.ms": 1000}
