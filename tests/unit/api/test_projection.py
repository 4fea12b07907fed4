"""Projections: exactly once, whole transactions, and refusals of a topic that no longer matches."""

import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import duckdb
import pytest

import kafkalite
from kafkalite import Projection, Record, Store, Topic
from kafkalite.errors import (
    ConcurrentUseError,
    ConfigError,
    DeserializationError,
    KafkaTimeoutError,
    OffsetOutOfRangeError,
    TransactionStateError,
    UnknownTopicError,
)
from kafkalite.formats.position_groups import is_position_group
from tests.conftest import OpenStore

Events = Topic[str, int]
DRIVERS: dict[str, Callable[[Path], Any]] = {
    "legacy": sqlite3.connect,
    "no_isolation_level": lambda path: sqlite3.connect(path, isolation_level=None),
    "autocommit": lambda path: sqlite3.connect(path, autocommit=True),
    "no_autocommit": lambda path: sqlite3.connect(path, autocommit=False),
    "duckdb": lambda _: duckdb.connect(),
}
all_drivers = pytest.mark.parametrize("database", DRIVERS, indirect=True)


@pytest.fixture
def shop(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "shop.klite", durability="none")


@pytest.fixture
def events(shop: Store) -> Events:
    return events_of(shop)


@pytest.fixture
def database(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    connect = DRIVERS[getattr(request, "param", "legacy")]
    with closing(connect(tmp_path / "read.db")) as connection:
        connection.execute("PRAGMA threads = 1")
        connection.execute("CREATE TABLE seen (amount INTEGER)")
        yield connection


def events_of(store: Store) -> Events:
    return store.topic("events", key=str, value=int, key_index=True)


def add(events: Events, *amounts: int, key: str = "a") -> None:
    events.append_many(amounts, keys=[key] * len(amounts))


def insert(record: Record[str, int], cursor: Any) -> None:
    cursor.execute("INSERT INTO seen VALUES (?)", (record.value,))


def project(store: Store, database: Any, apply: Any = insert, name: str = "seen") -> Projection[str, int]:
    return store.projection(name, events_of(store), database, apply)


def seen(database: Any) -> list[int]:
    return [amount for (amount,) in database.execute("SELECT amount FROM seen ORDER BY amount").fetchall()]


@all_drivers
def test_each_record_is_applied_once(shop: Store, events: Events, database: Any) -> None:
    projection = project(shop, database)
    assert projection.catch_up() == 0
    add(events, *range(20))
    assert projection.catch_up() == 20
    assert seen(database) == list(range(20))
    add(events, 20)

    assert project(shop, database).catch_up() == 1
    assert projection.catch_up() == 0
    assert seen(database) == list(range(21))


@all_drivers
@pytest.mark.parametrize("error", [KeyboardInterrupt, KafkaTimeoutError, StopIteration])
def test_an_error_rolls_back(shop: Store, events: Events, database: Any, error: type[BaseException]) -> None:
    def fail(record: Record[str, int], cursor: Any) -> None:
        insert(record, cursor)
        if record.value == 2:
            raise error("in apply")

    add(events, 1, 2)
    with pytest.raises(error, match=r"^in apply"):
        project(shop, database, fail).run()

    assert seen(database) == []
    assert project(shop, database).catch_up() == 2


@all_drivers
def test_a_function_that_commits_is_refused(shop: Store, events: Events, database: Any) -> None:
    def commit(record: Record[str, int], cursor: Any) -> None:
        insert(record, cursor)
        cursor.execute("COMMIT")
        cursor.execute("BEGIN")

    add(events, 1)
    with pytest.raises(TransactionStateError, match="commit"):
        project(shop, database, commit).catch_up()

    with pytest.raises(OffsetOutOfRangeError, match="committed by itself"):
        project(shop, database).catch_up()
    assert seen(database) == [1]


@all_drivers
def test_names_stay_text(shop: Store, events: Events, database: Any) -> None:
    names = ["1", "01", "it's ? {} %s; --"]
    add(events, 1)

    counts = [project(shop, database, name=name).catch_up() for name in names * 2]

    assert counts == [1, 1, 1, 0, 0, 0]


def test_row_and_text_factories_are_accepted(shop: Store, events: Events, database: Any) -> None:
    database.row_factory = lambda _, row: dict(enumerate(row))
    database.text_factory = bytes
    add(events, 1)

    assert project(shop, database).catch_up() == 1
    assert project(shop, database).catch_up() == 0


def test_open_transactions_are_refused(shop: Store, database: Any) -> None:
    projection = project(shop, database)
    with shop.transaction(), pytest.raises(TransactionStateError):
        projection.catch_up()

    database.execute("INSERT INTO seen VALUES (7)")
    with pytest.raises(TransactionStateError, match="has an open transaction"):
        projection.catch_up()
    assert database.in_transaction


def test_a_call_from_the_function_is_refused(shop: Store, events: Events, database: Any) -> None:
    projection: Projection[str, int] = project(shop, database, lambda *_: projection.catch_up())
    add(events, 1)

    with pytest.raises(ConcurrentUseError):
        projection.catch_up()


def test_bad_arguments_are_refused(shop: Store, database: Any) -> None:
    async def coroutine(*_: object) -> None:
        pass

    for name in ("", "a\0", "x" * 201):
        with pytest.raises(ConfigError, match="name="):
            project(shop, database, name=name)
    for apply in (None, coroutine):
        with pytest.raises(ConfigError, match="apply="):
            project(shop, database, apply)
    for connection in ("read.db", database.cursor()):
        with pytest.raises(ConfigError, match="connection="):
            project(shop, connection)


def test_returned_work_does_not_count_as_applied(shop: Store, events: Events, database: Any) -> None:
    async def insert_later(record: Record[str, int], cursor: Any) -> None:
        insert(record, cursor)

    add(events, 1)

    with pytest.raises(ConfigError, match="coroutine"):
        project(shop, database, lambda *arguments: insert_later(*arguments)).catch_up()  # noqa: PLW0108

    assert project(shop, database).catch_up() == 1


def test_an_invalid_record_is_not_skipped(shop: Store, events: Events, database: Any) -> None:
    add(events, 1)
    shop.topic("events", value=bytes, validate=False).append(b"text")
    projection = project(shop, database)

    for _ in range(2):
        with pytest.raises(DeserializationError, match="offset 1"):
            projection.catch_up()
    assert seen(database) == []


def test_a_locked_database_times_out(shop: Store, events: Events, database: Any, tmp_path: Path) -> None:
    add(events, 1)
    database.execute("BEGIN IMMEDIATE")

    with closing(sqlite3.connect(tmp_path / "read.db", timeout=0)) as other:
        with pytest.raises(KafkaTimeoutError, match="another connection"):
            project(shop, other).catch_up(timeout=0)
        database.rollback()
        assert project(shop, other).catch_up(timeout=0) == 1


def test_a_projection_that_is_overtaken_applies_nothing(
    shop: Store, events: Events, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow = project(shop, database)
    update = slow._database.update

    def update_late(change: Any) -> None:
        add(events, 2)
        project(shop, database).catch_up()
        update(change)

    monkeypatch.setattr(slow._database, "update", update_late)
    add(events, 1)

    assert slow.catch_up() == 0
    assert project(shop, database).catch_up() == 0
    assert seen(database) == [1, 2]


def test_earlier_sends_and_added_partitions_are_applied(shop: Store, events: Events, database: Any) -> None:
    projection = project(shop, database)
    projection.catch_up()
    events.alter(partitions=3)

    with shop.producer(linger_ms=60_000) as producer:
        producer.send(events, 5, partition=2)
        assert projection.catch_up() == 1


def test_run_follows_until_it_is_stopped(shop: Store, events: Events, database: Any) -> None:
    writer = threading.Thread(target=add, args=(events, 2))

    def apply(record: Record[str, int], cursor: Any) -> None:
        insert(record, cursor)
        if record.value == 1:
            writer.start()
        else:
            projection.stop()

    projection = project(shop, database, apply)
    add(events, 1)
    projection.run()
    writer.join()

    assert seen(database) == [1, 2]
    assert shop.admin.groups()[0].lag == 0


def test_the_lag_shows_in_a_position_group(shop: Store, events: Events, database: Any) -> None:
    add(events, 1, 2)
    with pytest.raises(ZeroDivisionError):
        project(shop, database, lambda *_: 1 / 0).catch_up()

    (group,) = shop.admin.groups()
    assert group.group_id == "kafkalite-projection-seen"
    assert is_position_group(group.group_id)
    assert group.lag == 2

    project(shop, database).catch_up()
    assert shop.admin.groups()[0].lag == 0


def test_a_read_only_store_has_no_group(shop: Store, events: Events, database: Any) -> None:
    add(events, 1)

    with kafkalite.connect(shop.path, read_only=True) as reader:
        assert project(reader, database).catch_up() == 1
    assert shop.admin.groups() == []


def test_a_recreated_topic_is_refused(shop: Store, events: Events, database: Any) -> None:
    add(events, 1)
    old = project(shop, database)
    old.catch_up()
    shop.delete_topic("events")
    add(events_of(shop), 1, 2)

    with pytest.raises(UnknownTopicError):
        old.catch_up()
    with pytest.raises(OffsetOutOfRangeError, match=r"created again\. Rebuild it"):
        project(shop, database).catch_up()


@pytest.mark.parametrize("new_count", [0, 1, 2, 20])
def test_a_restore_that_lost_applied_records_is_refused(
    shop: Store, events: Events, database: Any, open_store: OpenStore, tmp_path: Path, new_count: int
) -> None:
    add(events, 1)
    shop.backup(tmp_path / "backup.klite")
    add(events, 2, 3)
    project(shop, database).catch_up()
    restored = open_store(tmp_path / "backup.klite")
    add(events_of(restored), *range(100, 100 + new_count))

    with pytest.raises(OffsetOutOfRangeError, match="as after a restore"):
        project(restored, database).catch_up()
    assert seen(database) == [1, 2, 3]


def test_a_restore_that_kept_applied_records_is_accepted(
    shop: Store, events: Events, database: Any, open_store: OpenStore, tmp_path: Path
) -> None:
    """The position is beyond the backup's end, because of a record that was erased before it was applied."""
    add(events, 1)
    shop.backup(tmp_path / "backup.klite")
    add(events, 2, key="erased")
    events.delete_key("erased")
    project(shop, database).catch_up()
    restored = open_store(tmp_path / "backup.klite")
    add(events_of(restored), 3)

    assert project(restored, database).catch_up() == 1
    assert seen(database) == [1, 3]


def test_erased_records_are_accepted(shop: Store, events: Events, database: Any) -> None:
    projection = project(shop, database)
    add(events, 1)
    projection.catch_up()
    add(events, 2)
    events.delete_key("a")
    shop.compact(purge=True)
    add(events, 3, key="b")

    assert projection.catch_up() == 1


def test_only_the_removal_of_unseen_records_is_refused(shop: Store, events: Events, database: Any) -> None:
    projection = project(shop, database)
    add(events, 1)
    projection.catch_up()
    events.delete_records({0: 1})
    assert projection.catch_up() == 0

    add(events, 2, 3)
    events.delete_records({0: 2})
    with pytest.raises(OffsetOutOfRangeError, match="offsets 1 to 1"):
        projection.catch_up()
    assert project(shop, database, name="rebuilt").catch_up() == 1


def test_compaction_during_a_read_loses_no_key(shop: Store, database: Any) -> None:
    prices = shop.topic("prices", key=str, value=int, partitions=2, cleanup_policy="compact")
    prices.append(1, key="a")
    prices.append(1, key="d")
    keys = []

    def apply(record: Record[str, int], _cursor: Any) -> None:
        keys.append(record.key)
        if len(keys) == 1:
            prices.append(2, key="d" if record.key == "a" else "a")
            shop.compact()

    assert prices.end_offsets() == {0: 1, 1: 1}
    shop.projection("prices", prices, database, apply).catch_up()

    assert set(keys) == {"a", "d"}
