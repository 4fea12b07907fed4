"""Nothing inside a transaction's block bypasses it, as in sqlite3: writes are refused, and lookups read through it."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from itertools import groupby
from typing import Any
from uuid import uuid4

import pytest

import kafkalite
from kafkalite import Store, TopicPartition, aio
from kafkalite.errors import (
    ConfigError,
    OffsetConflictError,
    TopicSettingsError,
    TransactionStateError,
    UnsupportedError,
)
from tests.unit.contract.kit import CLUSTERS, SERVERS, only, table_of, value_of

everywhere = only("file", *SERVERS, *CLUSTERS)
on_kafkalite = only("file", *SERVERS)
both_kinds = pytest.mark.parametrize("kind", ["consumer_group", "share_group"])


def values(records: Any) -> list[Any]:
    return [record.value for record in records]


# Writes


@everywhere
def test_a_write_that_would_bypass_the_transaction_is_refused(store: Store) -> None:
    events = store.topic("events", partitions=1, key=str, value=int)
    events.append(0, key="a")
    offsets = {TopicPartition("events", 0): 1}

    with store.producer() as producer, store.transaction() as tx:
        writes: list[Callable[[], object]] = [
            lambda: events.append(1, key="a"),
            lambda: events.append_many([1], keys=["a"]),
            lambda: events.cancel("0" * 32),
            lambda: events.delete_key("a"),
            lambda: events.delete_records({0: 1}),
            lambda: producer.send(events, 1),
            lambda: producer.send_many(events, [1]),
            lambda: store.delete_topic("events"),
            lambda: store.admin.alter_offsets("group", offsets),
            lambda: store.admin.alter_share_group_offsets("queue", offsets),
            lambda: store.admin.delete_group("group"),
            store.transaction().__enter__,
            producer.transaction().__enter__,
        ]
        for write in writes:
            with pytest.raises(TransactionStateError, match="autocommit"):
                write()
        tx.send(events, 2)

    assert values(events.read()) == [0, 2]


@everywhere
def test_another_connection_is_enclosed_but_not_another_store(
    store: Store, target: str, connect: Callable[..., Store]
) -> None:
    with connect(target) as same_store, connect(":memory:") as other_store, store.transaction():
        other_store.topic("log").append(b"stored")

        log = same_store.topic("log")
        with pytest.raises(TransactionStateError):
            log.append(b"refused")
        with pytest.raises(TransactionStateError), other_store.autocommit():
            log.append(b"refused")


@everywhere
def test_autocommit_writes_outlast_an_abort(store: Store) -> None:
    log = store.topic("log", partitions=1, value=str)

    with suppress(LookupError), store.transaction() as tx:
        tx.send(log, "aborted")
        with store.autocommit():
            log.append("appended")
            with store.transaction() as independent:
                independent.send(log, "independent")
        with pytest.raises(TransactionStateError):
            log.append("refused")
        raise LookupError

    assert values(log.read()) == ["appended", "independent"]


@on_kafkalite
def test_the_rest_of_a_block_is_free_once_its_transaction_has_ended(store: Store) -> None:
    log = store.topic("log", value=str)

    for ending in ("commit", "abort"):
        with store.transaction() as tx:
            getattr(tx, ending)()
            log.append(ending)

    assert values(log.read()) == ["commit", "abort"]


# Lookups


@on_kafkalite
def test_get_reads_through_the_transaction(store: Store) -> None:
    totals = table_of(store, partitions=3)

    with store.transaction() as tx:
        for _ in range(5):
            previous = value_of(totals.get("home")) or 0
            tx.send(totals, previous + 1, key="home")

    assert value_of(totals.get("home")) == 5


@on_kafkalite
@pytest.mark.real_time
def test_a_blocking_lookup_sees_asyncio_sends_that_were_not_awaited(target: str) -> None:
    async def count(totals: Any) -> None:
        async with aio.connect(target) as store, store.transaction() as tx:
            sends = [tx.send(totals, (value_of(totals.get("a")) or 0) + 1, key="a") for _ in range(10)]
            assert values(totals.read(key="a")) == list(range(1, 11))
            assert value_of(await tx.apply(lambda _: totals.get("a"))) == 10
            await asyncio.gather(*sends)

    with kafkalite.connect(target) as blocking_store:
        asyncio.run(count(table_of(blocking_store)))


@everywhere
def test_a_read_by_key_that_the_commit_cannot_check_is_refused(store: Store, request: pytest.FixtureRequest) -> None:
    events = store.topic("events", key=str, value=int)
    events.append(1, key="a")
    reads: list[Callable[[], list[Any]]] = [
        lambda: values(events.read(key="a")),
        lambda: values(events.read(0, key="a", start=0)),
        lambda: [value for batch in events.batches(key="a") for value in batch.values],
        lambda: values(events.tail(1, key="a")),
    ]
    is_apache_kafka = request.node.callspec.params["target"] in CLUSTERS
    error_type = UnsupportedError if is_apache_kafka else TopicSettingsError

    with store.transaction() as tx:
        tx.send(events, 2, key="a")
        for read in reads:
            with pytest.raises(error_type, match=r"key_index=True.*store\.autocommit\(\)"):
                read()
            with store.autocommit():
                assert read() == [1]

    assert values(events.read(key="a")) == [1, 2]


@on_kafkalite
def test_a_read_by_key_uses_an_index_that_another_connection_has_built(
    store: Store, target: str, connect: Callable[..., Store]
) -> None:
    events = store.topic("events", key=str, value=int)
    events.append(1, key="a")
    with connect(target) as other_store:
        other_store.topic("events", key=str, value=int).alter(key_index=True)

    with pytest.raises(OffsetConflictError), store.transaction():  # noqa: PT012
        assert values(events.read(key="a")) == [1]
        with store.autocommit():
            events.append(2, key="a")


@on_kafkalite
def test_a_history_is_the_same_before_and_after_the_commit(store: Store) -> None:
    events = store.topic("events", partitions=2, key=str, value=int | None, key_index=True)
    events.append(1, key="a", timestamp_ms=1)
    partition = events.append(2, key="a").partition

    def histories() -> list[list[Any]]:
        return [
            values(events.read(key="a")),
            values(events.read(partition, key="a", start=1)),
            values(events.read(1 - partition, key="a")),
            values(events.read(partition, key="a", until=1)),
            values(events.read(key="a", start=timedelta(hours=1))),
            values(events.read(key="a", start="latest")),
            [value for batch in events.batches(key="a") for value in batch.values],
            *(values(events.tail(count, key="a")) for count in (0, 1, 3, 4, 9)),
        ]

    with store.transaction() as tx:
        tx.send(events, 3, key="a")
        assert values(events.read(key="a")) == [1, 2, 3]
        tx.send_many(events, [None, 9, 4], keys=["a", "b", "a"])
        tx.send(events, 9, key="a", delay=3600)
        inside = histories()
        with store.autocommit():
            scan = values(events.read())

    assert inside == histories()
    assert inside[0] == [1, 2, 3, None, 4]
    assert scan == [1, 2]


@on_kafkalite
def test_the_offset_of_an_own_record_adds_no_condition(store: Store) -> None:
    table = table_of(store)
    table.append(0, key="a")

    with store.transaction() as tx:
        for value in (1, 2, None, 3):
            latest = table.get("a")
            tx.send(table, value, key="a", expected_key_offset=latest.offset if latest else -1)
        (own_record,) = table.tail(1, key="a")
        tx.send_many(table, [4], keys=["a"], expected_key_offset=own_record.offset)

    assert values(table.read()) == [0, 1, 2, None, 3, 4]
    # Anywhere else, that offset would silently disable the check.
    with pytest.raises(ConfigError), store.transaction() as later:
        later.send(table, 5, key="a", expected_key_offset=own_record.offset)
    with pytest.raises(ConfigError):
        table.append(5, key="a", expected_key_offset=own_record.offset)


# Groups


@pytest.fixture
def new_member(store: Store) -> Callable[..., Any]:
    """A function that returns a member of one group, whose input is 0 to 5."""
    source = store.topic("in", value=int)
    source.append_many(range(6))
    group_id = uuid4().hex
    return lambda kind, **settings: getattr(store, kind)(group_id, source, **settings)


@on_kafkalite
@both_kinds
def test_a_group_that_confirms_by_itself_delivers_nothing(
    store: Store, new_member: Callable[..., Any], kind: str
) -> None:
    with new_member(kind) as group:
        with store.transaction():
            with pytest.raises(TransactionStateError):
                next(iter(group))
            with pytest.raises(TransactionStateError):
                group.poll()

        assert values(group.records(until="end")) == list(range(6))


@on_kafkalite
@both_kinds
@pytest.mark.parametrize("max_records", [None, 1])
def test_a_loop_that_has_begun_confirms_nothing_inside_a_transaction(
    store: Store, new_member: Callable[..., Any], kind: str, max_records: int | None
) -> None:
    with pytest.raises(TransactionStateError), new_member(kind) as group:  # noqa: PT012
        for _, records in groupby(group.records(max_records=max_records), lambda record: record.value // 3):
            with store.transaction():
                list(records)

    with new_member(kind) as group:
        assert sorted(values(group.records(until="end"))) == list(range(6))


@on_kafkalite
@both_kinds
def test_a_transaction_inside_the_loop_is_allowed(store: Store, new_member: Callable[..., Any], kind: str) -> None:
    output = store.topic("out", value=int)

    with new_member(kind) as group:
        records = group.records(until="end")
        for record in records:
            with store.transaction() as tx:
                tx.send(output, record.value)
                with pytest.raises(TransactionStateError):
                    next(records)

    assert values(output.read()) == list(range(6))


@on_kafkalite
def test_an_explicit_commit_is_refused(store: Store, new_member: Callable[..., Any]) -> None:
    with new_member("consumer_group", enable_auto_commit=False) as group, store.transaction():
        next(iter(group))

        with pytest.raises(TransactionStateError):
            group.commit()
        assert not any(group.committed().values())


@on_kafkalite
def test_a_job_can_be_released_but_not_finished(store: Store, new_member: Callable[..., Any]) -> None:
    with new_member("share_group") as group:
        job = next(iter(group))
        with store.transaction():
            for finish in (group.accept, group.reject, lambda _: group.commit()):
                with pytest.raises(TransactionStateError):
                    finish(job)
            group.release(job)

        assert sorted(values(group.records(until="end"))) == list(range(6))
