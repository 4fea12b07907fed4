"""Every read in a transaction is a precondition of its commit, or is refused."""

# ruff: noqa: B023  (each function is called within its iteration)

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.errors import OffsetConflictError, TransactionStateError, UnsupportedError
from tests.unit.contract.kit import CLUSTERS, SERVERS, Table, blocking_only, only, table_of, value_of

everywhere = only("file", *SERVERS, *CLUSTERS)
on_kafkalite = only("file", *SERVERS)

Read = Callable[[], Iterator[Any]]


def values(records: Any) -> list[Any]:
    return [record.value for record in records]


def scans_of(store: Store, topic: Any) -> list[Read]:
    return [
        topic.read,
        topic.batches,
        topic.items,
        topic.tail,
        lambda: topic.read(0, start="latest"),
        lambda: topic.read(until={}),
        lambda: topic.read(until=timedelta(hours=-1)),
        lambda: store.read([topic]),
    ]


def histories_of(topic: Any) -> list[Read]:
    return [lambda: topic.read(key="a"), lambda: topic.batches(key="a"), lambda: topic.tail(1, key="a")]


def has_conflict(store: Store, read: Callable[[], object], change: Callable[[], object] = lambda: None) -> bool:
    """Return whether a transaction that reads and sends fails, if `change` runs before its commit."""
    output = store.topic("output")
    try:
        with store.transaction() as tx:
            read()
            with store.autocommit():
                change()
            tx.send(output, b"")
    except OffsetConflictError:
        return True
    return False


@pytest.fixture
def table(store: Store) -> Table:
    table = table_of(store)
    table.append_many([1, 2, 3], keys=["a"] * 3, timestamps_ms=[1, 2, 3])
    return table


# Scans


@on_kafkalite
def test_a_scan_makes_the_ends_of_its_partitions_a_precondition(store: Store, table: Table) -> None:
    for scan in scans_of(store, table):
        assert not has_conflict(store, lambda: list(scan()))
        assert has_conflict(store, lambda: list(scan()), lambda: table.append(4, key="b"))


@on_kafkalite
def test_a_scan_depends_only_on_its_own_partitions(store: Store) -> None:
    events = store.topic("events", partitions=2)

    assert not has_conflict(store, lambda: list(events.read(0)), lambda: events.append(b"", partition=1))
    assert not has_conflict(store, lambda: list(events.read(0)), lambda: events.alter(partitions=3))
    assert has_conflict(store, lambda: list(events.read()), lambda: events.alter(partitions=4))


@on_kafkalite
def test_a_scan_up_to_a_past_time_conflicts_with_a_late_record(store: Store, table: Table) -> None:
    table.append(4, key="a")

    def read() -> list[Any]:
        return list(table.read(until=timedelta(hours=1)))

    assert has_conflict(store, read, lambda: table.append(5, key="a", timestamp_ms=4))


def seats_of(store: Store, name: str = "seats") -> Any:
    """Return a topic with the keys k0 to k5 in partition 0, a batch each. Deleting a key appends no tombstone."""
    seats = store.topic(name, partitions=1, key=str, value=int, key_index=True)
    for number in range(6):
        seats.append(number, key=f"k{number}", timestamp_ms=1000 + number)
    return seats


def expire(store: Store, topic: Any) -> None:
    """Let retention remove the records of `seats_of`."""
    topic.alter(retention_ms=3_600_000)
    store.compact()


DELETIONS: dict[str, Callable[[Store, Any], object]] = {
    "delete_key": lambda _, topic: topic.delete_key("k1"),
    "delete_records": lambda _, topic: topic.delete_records({0: 2}),
    "retention": expire,
}


@on_kafkalite
@pytest.mark.parametrize("deletion", DELETIONS)
def test_a_scan_conflicts_with_a_deletion(store: Store, deletion: str) -> None:
    scans: list[Callable[[Any], Any]] = [
        lambda topic: topic.read(),
        lambda topic: topic.read(start=1),
        lambda topic: topic.read(reverse=True),
        lambda topic: topic.batches(),
        lambda topic: topic.items(),
        lambda topic: topic.keys(),
        lambda topic: topic.tail(5),
        lambda topic: store.read([topic]),
    ]
    for number, scan in enumerate(scans):
        seats = seats_of(store, f"seats-{number}")

        assert has_conflict(store, lambda: list(scan(seats)), lambda: DELETIONS[deletion](store, seats)), number
        assert not has_conflict(store, lambda: list(seats.read()))


@on_kafkalite
@pytest.mark.parametrize("deletion", DELETIONS)
def test_a_scan_conflicts_with_a_deletion_before_the_transaction(store: Store, deletion: str) -> None:
    seats = seats_of(store)
    keys = seats.keys()
    next(keys)

    DELETIONS[deletion](store, seats)

    assert has_conflict(store, lambda: list(keys))


@on_kafkalite
@pytest.mark.parametrize("deletion", DELETIONS)
def test_a_deletion_makes_a_scan_outdated(store: Store, deletion: str) -> None:
    seats = seats_of(store)

    with store.transaction() as tx:
        list(seats.read())
        assert not tx.has_outdated_reads()
        with store.autocommit():
            DELETIONS[deletion](store, seats)
        assert tx.has_outdated_reads()


@on_kafkalite
@pytest.mark.parametrize("deletion", DELETIONS)
def test_a_deletion_before_the_start_of_a_scan_is_no_conflict(store: Store, deletion: str) -> None:
    scans: list[Callable[[Any], Any]] = [
        lambda topic: topic.read(start=6),
        lambda topic: topic.read(start=timedelta(minutes=1)),
        lambda topic: topic.read(start="latest"),
        lambda topic: topic.tail(1),
    ]
    for number, scan in enumerate(scans):
        seats = seats_of(store, f"seats-{number}")
        seats.append(6, key="recent")

        assert not has_conflict(store, lambda: list(scan(seats)), lambda: DELETIONS[deletion](store, seats)), number


@on_kafkalite
def test_a_deletion_in_another_partition_is_no_conflict(store: Store) -> None:
    events = store.topic("events", partitions=2, key=str, key_index=True)
    other = 1 - events.append(b"", key="a").partition

    assert not has_conflict(store, lambda: list(events.read(other)), lambda: events.delete_key("a"))
    assert not has_conflict(store, lambda: list(events.read(other)), lambda: events.delete_records({1 - other: 1}))


@on_kafkalite
def test_merging_the_batches_of_a_deleted_key_is_no_conflict(store: Store) -> None:
    seats = seats_of(store)
    seats.delete_key("k1")

    assert not has_conflict(store, lambda: list(seats.read()), lambda: store.compact(purge=True))


@on_kafkalite
def test_compaction_is_no_conflict(store: Store, table: Table) -> None:
    table.alter(cleanup_policy="compact")

    assert not has_conflict(store, lambda: list(table.read()), store.compact)
    assert values(table.read()) == [3]


@everywhere
def test_a_scan_up_to_explicit_offsets_adds_no_precondition(store: Store) -> None:
    events = store.topic("events", partitions=1, key=str, value=int)
    ends = {0: events.append(1, key="a").offset + 1}

    with store.transaction() as tx:
        tx.send(events, 3, key="a")
        assert values(events.read(until=ends)) == [1]
        assert values(events.read(key="a", until=ends[0])) == [1]
        with store.autocommit():
            events.append(2, key="a")

    assert values(events.read()) == [1, 2, 3]


@on_kafkalite
def test_a_transaction_that_only_scans_has_no_conflict(store: Store, table: Table) -> None:
    with store.transaction() as tx:
        assert values(table.read()) == [1, 2, 3]
        with store.autocommit():
            table.append(4, key="a")
        assert tx.has_outdated_reads()


@on_kafkalite
def test_a_transaction_may_send_to_a_topic_during_its_scan(store: Store, table: Table) -> None:
    with store.transaction() as tx:
        for record in table.read():
            tx.send(table, record.value, key="b")

    assert values(table.read(key="b")) == [1, 2, 3]


@on_kafkalite
def test_a_scan_that_would_miss_sent_records_is_refused(store: Store, table: Table) -> None:
    with store.transaction() as tx:
        tx.send(table, 4, key="a")
        for scan in scans_of(store, table):
            with pytest.raises(TransactionStateError, match=r"has sent to topic 'counts'.*autocommit"):
                list(scan())

    assert value_of(table.get("a")) == 4


@only(*CLUSTERS)
def test_apache_kafka_refuses_scans(store: Store) -> None:
    events = store.topic("events", partitions=1, key=str, value=int)
    events.append(1, key="a")

    with store.transaction():
        for scan in scans_of(store, events):
            with pytest.raises(UnsupportedError, match=r"Apache Kafka.*autocommit"):
                list(scan())
        with store.autocommit():
            assert values(events.read()) == [1]


# Reads that cannot be checked


@on_kafkalite
def test_following_is_refused_and_skips_nothing(store: Store, table: Table) -> None:
    followers = [table.read(until=None), table.read(key="a", until=None), store.read([table], until=None)]

    with store.transaction():
        for follower in followers:
            with pytest.raises(TransactionStateError, match=r"until=None.*autocommit"):
                next(follower)
            with store.autocommit():
                assert next(follower).value == 1


@on_kafkalite
def test_listing_the_schedule_is_refused(store: Store, table: Table) -> None:
    with store.transaction(), pytest.raises(TransactionStateError, match=r"schedule.*autocommit"):
        list(table.scheduled())


@only("file")
@pytest.mark.usefixtures("table")
def test_sql_is_refused(store: Store) -> None:
    pytest.importorskip("duckdb")
    query = "SELECT count(*) FROM counts"
    result = store.sql(query)

    with store.transaction():
        for use in (lambda: store.sql(query), lambda: list(result), result.arrow):
            with pytest.raises(TransactionStateError, match=r"SQL.*autocommit"):
                use()
        with store.autocommit():
            assert list(result) == [(3,)]


@only("file")
@blocking_only("only the blocking API has to_arrow")
def test_to_arrow_is_a_scan(store: Store, table: Table) -> None:
    pytest.importorskip("pyarrow")

    assert not has_conflict(store, lambda: table.to_arrow().read_all())
    assert has_conflict(store, lambda: table.to_arrow().read_all(), lambda: table.append(4, key="a"))


# Where an iterator counts


@on_kafkalite
def test_an_earlier_iterator_counts_in_the_transaction_that_consumes_it(store: Store, table: Table) -> None:
    for read in (*scans_of(store, table), *histories_of(table)):
        iterator = read()
        assert has_conflict(store, lambda: list(iterator), lambda: table.append(4, key="a"))


@on_kafkalite
@pytest.mark.parametrize("changes", [[4], [None], [None, 4]])
def test_an_iterator_that_is_outdated_before_the_transaction_has_a_conflict(
    store: Store, table: Table, changes: list[int | None]
) -> None:
    iterators = [table.read(), table.read(key="a")]
    for iterator in iterators:
        next(iterator)
    table.append_many(changes, keys=["a"] * len(changes))

    for iterator in iterators:
        assert has_conflict(store, lambda: next(iterator))
        assert values(iterator) == [3]


@on_kafkalite
def test_a_history_that_ends_with_a_tombstone_has_no_conflict(store: Store, table: Table) -> None:
    table.append(None, key="a")

    for read in histories_of(table):
        assert not has_conflict(store, lambda: list(read()))


@on_kafkalite
def test_an_iterator_that_is_consumed_elsewhere_does_not_count(store: Store, table: Table) -> None:
    with store.transaction() as tx:
        scan = table.read()
        history = table.read(key="a")
        tx.send(store.topic("output"), b"")
        with store.autocommit():
            table.append(4, key="a")

    assert values(scan)[:3] == [1, 2, 3]
    assert values(history)[:3] == [1, 2, 3]


@on_kafkalite
def test_a_loop_around_transactions_is_outside_them(store: Store, table: Table) -> None:
    for record in table.read():
        with store.transaction() as tx:
            tx.send(table, record.value, key="b")

    assert values(table.read(key="b")) == [1, 2, 3]


# Iterables


@only("file")
@blocking_only("an event loop cannot wait for threads")
def test_the_iterable_of_send_many_may_wait_for_threads_that_use_the_transaction(store: Store, table: Table) -> None:
    output = store.topic("output", value=int)

    with ThreadPoolExecutor(1) as pool, store.transaction() as tx:
        lookups = (pool.submit(tx.get, table, "a").result(timeout=10) for _ in range(2))
        tx.send_many(output, map(value_of, lookups))

    assert values(output.read()) == [3, 3]
