"""Projections over `kafka://`, beside a Kafka client's transactions, and into PostgreSQL."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import confluent_kafka
import psycopg
import pytest
from psycopg.rows import dict_row

import kafkalite
from kafkalite import Projection, Server, Store
from kafkalite.errors import (
    KafkaTimeoutError,
    OffsetOutOfRangeError,
    TransactionStateError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.network.server.apis.admin import METHODS
from tests.conftest import OpenStore
from tests.kit.plain_server import without_extensions
from tests.kit.postgres import postgres


@pytest.fixture
def bank(open_store: OpenStore, tmp_path: Path) -> Store:
    store = open_store(tmp_path / "bank.klite", durability="none")
    store.topic("events", partitions=2)
    return store


@pytest.fixture
def server(bank: Store) -> Iterator[Server]:
    with kafkalite.serve(bank, port=0) as server:
        yield server


@pytest.fixture
def database() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as connection:
        yield connection


def connect(server: Server) -> Store:
    return kafkalite.connect(f"kafka://127.0.0.1:{server.port}")


def project(store: Store, database: Any, apply: Any = lambda *_: None, name: str = "p") -> Projection[Any, Any]:
    return store.projection(name, store.topic("events"), database, apply)


@pytest.mark.full
@pytest.mark.parametrize("is_remote", [False, True])
def test_a_kafka_transaction_is_applied_whole(bank: Store, server: Server, database: Any, is_remote: bool) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": f"127.0.0.1:{server.port}", "transactional.id": "t"})
    producer.init_transactions()
    with connect(server) as remote:
        projection = project(remote if is_remote else bank, database)
        for end_transaction, count in [(producer.commit_transaction, 2), (producer.abort_transaction, 0)]:
            producer.begin_transaction()
            for partition in range(2):
                producer.produce("events", b"half", partition=partition)
                producer.flush()
                with pytest.raises(KafkaTimeoutError, match="open transaction"):
                    projection.catch_up(timeout=0)
            end_transaction()

            assert projection.catch_up() == count
            assert bank.admin.groups("kafkalite-projection-p")[0].lag == 0


def test_a_server_shows_added_partitions_and_a_recreated_topic(bank: Store, server: Server, database: Any) -> None:
    with connect(server) as remote:
        projection = project(remote, database)
        assert projection.catch_up() == 0
        bank.topic("events").alter(partitions=3)
        bank.topic("events").append(b"1", partition=2)
        assert projection.catch_up() == 1
        assert project(bank, database).catch_up() == 0

        bank.delete_topic("events")
        bank.topic("events", partitions=3)
        with pytest.raises(UnknownTopicError):
            projection.catch_up()
        with pytest.raises(OffsetOutOfRangeError, match="created again"):
            project(remote, database).catch_up()


@pytest.mark.parametrize("new_count", [0, 1, 5])
def test_a_restored_server_is_refused(bank: Store, database: Any, tmp_path: Path, new_count: int) -> None:
    bank.backup(tmp_path / "backup.klite")
    bank.topic("events").append(b"lost", partition=0)
    project(bank, database).catch_up()

    with kafkalite.serve(tmp_path / "backup.klite", port=0) as server, connect(server) as restored:
        restored.topic("events").append_many([b"new"] * new_count, partition=0)
        with pytest.raises(OffsetOutOfRangeError, match="as after a restore"):
            project(restored, database).catch_up()


def test_an_old_server_is_refused(server: Server, database: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(METHODS, "Topics.settled_bounds")

    with connect(server) as remote, pytest.raises(UnsupportedError, match="upgrade it"):
        project(remote, database)


def test_apache_kafka_is_refused(bank: Store, database: Any) -> None:
    with (
        without_extensions(),
        kafkalite.serve(bank, port=0) as server,
        connect(server) as remote,
        pytest.raises(UnsupportedError, match="use a consumer group"),
    ):
        project(remote, database)


@pytest.mark.full
@pytest.mark.needs("psql")
@pytest.mark.parametrize("autocommit", [False, True])
def test_postgresql(bank: Store, open_to_all: Path, autocommit: bool) -> None:
    def insert(record: Any, cursor: Any) -> None:
        cursor.execute("INSERT INTO seen VALUES (%s)", (record.offset,))

    def hide_an_error(record: Any, cursor: Any) -> None:
        with pytest.raises(psycopg.errors.UniqueViolation):
            insert(record, cursor)

    with postgres(open_to_all) as url, psycopg.connect(url, autocommit=autocommit, row_factory=dict_row) as connection:
        connection.execute("CREATE TABLE seen (number INTEGER PRIMARY KEY)")
        projection = project(bank, connection, insert, name="100% 'sure'")
        for count in (1, 2):
            bank.topic("events").append(b"1", partition=0)
            assert projection.catch_up() == 1
            assert len(connection.execute("SELECT * FROM seen").fetchall()) == count

        with pytest.raises(psycopg.errors.UniqueViolation):
            project(bank, connection, insert).catch_up()
        bank.topic("events").delete_records({0: 1})
        with pytest.raises(TransactionStateError, match="after a failed statement"):
            project(bank, connection, hide_an_error).catch_up()
        with connection.transaction(), pytest.raises(TransactionStateError if autocommit else psycopg.ProgrammingError):
            projection.catch_up()
        assert projection.catch_up() == 0
