"""Stateful processing: `Transaction.get` sees the transaction's own writes, and its reads are preconditions."""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any

import pytest

import kafkalite
from kafkalite import OffsetConflictError, aio
from kafkalite.errors import (
    ConfigError,
    DeserializationError,
    SerializationError,
    TopicSettingsError,
    TransactionStateError,
    UnknownPartitionError,
    UnknownTopicError,
    UnsupportedError,
)
from tests.kit.lag import backlog
from tests.kit.manual_clock import ManualClock
from tests.unit.contract.kit import (
    CLUSTERS,
    PAGES,
    Table,
    as_dict,
    blocking_only,
    increment,
    only,
    over,
    table_of,
    value_of,
)

needs_kafkalite = over(clusters="Kafka has no key index, and cannot check a precondition")


@needs_kafkalite
@pytest.mark.parametrize("connect", ["blocking", pytest.param("asyncio", marks=pytest.mark.full)], indirect=True)
def test_the_batched_counter_counts_every_record_despite_conflicts(store: kafkalite.Store) -> None:
    clicks = store.topic("clicks", partitions=2, key=str)
    counts = table_of(store, partitions=3)
    for start in range(0, len(PAGES), 2500):
        clicks.append_many([b""] * 2500, keys=PAGES[start : start + 2500])
    expected_counts = Counter(PAGES)
    delivery_count = 0

    with store.consumer_group("counter", clicks, enable_auto_commit=False) as group, store.producer() as producer:
        for number, batch in enumerate(group.batches(until="end")):
            with suppress(OffsetConflictError), producer.transaction(group) as transaction:
                for click in batch:
                    assert click.key is not None
                    increment(transaction, counts, click.key)
                    delivery_count += 1

                # Cause one conflict before the group has committed offsets, and one after.
                if number in (0, 3):
                    with store.autocommit(), store.transaction() as rival:
                        increment(rival, counts, click.key)
                    expected_counts[click.key] += 1

    assert as_dict(counts) == expected_counts
    assert expected_counts.total() == 10_002  # the clicks, and the rival's two increments
    assert delivery_count > 10_000  # the batches that had a conflict were delivered again
    assert [backlog(group) for group in store.admin.groups("counter")] == [0]


@needs_kafkalite
def test_get_returns_the_same_as_topic_get(store: kafkalite.Store) -> None:
    table = table_of(store, partitions=3)
    table.append_many([1, 2, 3, None], keys=["a", "a", "gone", "gone"], headers=[{"h": b"1"}] * 4)
    table.append(4, key="a", partition=2)

    with store.transaction() as transaction, store.autocommit():
        for key in ("a", "gone", "never"):
            for partition in (None, 0, 1, 2):
                assert transaction.get(table, key, partition=partition) == table.get(key, partition=partition)

        raw_record = transaction.get("counts", b"a")
        assert raw_record == store.topic("counts").get(b"a")
        assert raw_record is not None


@needs_kafkalite
@pytest.mark.parametrize("reads_first", [False, True], ids=["sends first", "reads first"])
def test_get_sees_the_transactions_own_writes(store: kafkalite.Store, reads_first: bool) -> None:
    table = table_of(store, partitions=3)
    other = table_of(store, "other", partitions=3)
    table.append_many([1, 1, 1], keys=["a", "deleted", "kept"])
    default_partition = table.append(1, key="explicit").partition
    other_partition = (default_partition + 1) % 3

    # These are by key and partition. Only the records from before the transaction have the value 1.
    expected_values = {
        ("a", None): 3,
        ("b", None): 5,
        ("c", None): 6,
        ("deleted", None): None,
        ("revived", None): 7,
        ("kept", None): 1,
        ("raw", None): 9,
        ("explicit", None): 1,
        ("explicit", other_partition): 8,
    }

    with store.transaction() as transaction:
        if reads_first:
            assert value_of(transaction.get(table, "a")) == 1

        transaction.send(table, 2, key="a")
        transaction.send_many(table, [3, 4, 5, None], keys=["a", "b", "b", "revived"], timestamps_ms=[0] * 4)
        transaction.send_many(table, [6, 0], keys=["c", None], headers=[{"h": b"many"}, {}])
        transaction.send_many(table, [0])
        transaction.send(table, 7, key="revived", headers={"h": b"one"}, timestamp_ms=77)
        transaction.send(table, None, key="deleted")
        transaction.send(table, 8, key="explicit", partition=other_partition)
        transaction.send("counts", (9).to_bytes(8), key=b"raw")
        transaction.send(other, 0, key="kept")

        records = [transaction.get(table, key, partition=partition) for key, partition in expected_values]
        assert [value_of(record) for record in records] == list(expected_values.values())
        assert value_of(transaction.get("counts", b"a")) == (3).to_bytes(8)
        with store.autocommit():
            assert value_of(table.get("a")) == 1  # outside of the transaction, nothing has changed yet

    # The transaction saw the records that are now stored, except that its own had no offsets yet.
    for (key, partition), record in zip(expected_values, records, strict=True):
        expected_record = table.get(key, partition=partition)
        if expected_record is not None and record is not None and expected_record.value != 1:
            expected_record = expected_record._replace(offset=-2)
            if key == "c":
                # `send_many` was given no timestamp for this record, so the stored one may differ.
                expected_record = expected_record._replace(timestamp_ms=record.timestamp_ms)
        assert record == expected_record


@needs_kafkalite
def test_reads_are_repeatable_and_share_no_values(store: kafkalite.Store) -> None:
    carts = store.topic("carts", key=str, value=kafkalite.JSON, key_index=True)
    carts.append(["tea"], key="alice")

    with store.transaction() as transaction:
        cart = value_of(transaction.get(carts, "alice"))
        cart.append("never sent")
        assert transaction.get(carts, "bob") is None

        with store.autocommit():
            carts.append_many([["cup"], ["pot"]], keys=["alice", "bob"])

        assert value_of(transaction.get(carts, "alice")) == ["tea"]
        assert transaction.get(carts, "bob") is None
        transaction.abort()


@needs_kafkalite
def test_every_key_that_was_read_is_a_precondition(store: kafkalite.Store) -> None:
    table = table_of(store, partitions=2)
    audit = store.topic("audit")

    # Each case has a key's values before the read, its values after the read, and whether that is a conflict.
    cases: list[tuple[list[int | None], list[int | None], bool]] = [
        ([], [], False),
        ([1], [], False),
        ([], [1], True),
        ([1], [2], True),
        ([1], [None], True),
        ([1, None], [1], True),
        ([1], [2, 1], True),
        ([1], [None, 1], True),
        ([], [1, None], False),  # still absent, so the transaction would do the same if it ran now
    ]

    for number, (before, after, is_conflict) in enumerate(cases):
        for sends in (False, True):
            key = f"{number}-{sends}"
            end_before = audit.end_offsets()[0]
            table.append_many(before, keys=[key] * len(before))

            expectation = pytest.raises(OffsetConflictError, match=key) if is_conflict else nullcontext()
            with expectation, store.transaction() as transaction:
                transaction.get(table, key)
                with store.autocommit():
                    table.append_many([*after, 0], keys=[key] * len(after) + ["unrelated"])
                if sends:
                    transaction.send(audit, b"")

            stored_count = 1 if sends and not is_conflict else 0
            assert audit.end_offsets()[0] == end_before + stored_count, key


@needs_kafkalite
def test_a_transaction_knows_whether_its_reads_are_outdated(store: kafkalite.Store) -> None:
    table = store.topic("table", partitions=2, key=str, value=int | None, key_index=True)
    table.append_many([1, 2], keys=["changed", "deleted"])

    for key, value in (("changed", 3), ("deleted", None), ("added", 4)):
        with store.transaction() as tx:
            tx.get(table, key)
            tx.send(table, 0, key=key)
            with store.autocommit():
                table.append(0, key="unread")
            assert not tx.has_outdated_reads()

            with store.autocommit():
                table.append(value, key=key)
            assert tx.has_outdated_reads()
            tx.abort()


@needs_kafkalite
def test_there_is_no_write_skew(store: kafkalite.Store) -> None:
    """Alice and Bob each go off call after checking that the other is on call. Only one of them may succeed."""
    on_call = table_of(store, partitions=2)
    on_call.append_many([1, 1], keys=["alice", "bob"])

    with pytest.raises(OffsetConflictError, match="bob"), store.transaction() as alice:  # noqa: PT012
        assert alice.get(on_call, "bob")
        alice.send(on_call, None, key="alice")
        with store.autocommit(), store.transaction() as bob:
            assert bob.get(on_call, "alice")
            bob.send(on_call, None, key="bob")

    assert as_dict(on_call) == {"alice": 1}


@needs_kafkalite
def test_new_partitions_are_a_conflict(store: kafkalite.Store, target: str) -> None:
    """The rival has its own connection where that is possible, so that this one does not know of the change."""
    rival_connection = nullcontext(store) if target == ":memory:" else kafkalite.connect(target)
    with rival_connection as rival:

        def grow(name: str) -> Table:
            """Add partitions, which moves the key "a" to another one, and set its value there to 1."""
            table = table_of(rival, name)
            table.alter(partitions=8)
            assert table.append(1, key="a").partition != 0
            return table

        # The transaction has read the key in its old partition. A second attempt uses the new one.
        table = table_of(store, "read", partitions=1)
        with (  # noqa: PT012
            pytest.raises(OffsetConflictError, match="have changed since"),
            store.transaction() as transaction,
            store.autocommit(),
        ):
            increment(transaction, table, "a")
            grow("read")
        with store.transaction() as transaction:
            increment(transaction, table, "a")
        assert as_dict(table) == {"a": 2}

        # The transaction has sent the key to its old partition, and then reads it.
        table = table_of(store, "sent", partitions=1)
        with (  # noqa: PT012
            pytest.raises(OffsetConflictError, match="partitions"),
            store.transaction() as transaction,
            store.autocommit(),
        ):
            transaction.send(table, 5, key="a")
            grow("sent")
            transaction.get(table, "a")
        assert as_dict(table) == {"a": 1}

        # The transaction has used no key before the change, so there is no conflict.
        table = table_of(store, "unused", partitions=1)
        with store.transaction() as transaction, store.autocommit():
            transaction.send_many(table, [])
            grow("unused")
            increment(transaction, table, "a")
        assert as_dict(table) == {"a": 2}


@only("file")
@blocking_only("it needs the manual clock")
def test_compaction_neither_causes_nor_hides_a_conflict(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    table = table_of(store, cleanup_policy="compact", delete_retention_ms=0)

    def compact() -> list[tuple[str | None, int | None]]:
        for _ in range(2):  # the first compaction sets the delete horizon
            store.compact()
            manual_clock.advance(1)
        with store.autocommit():
            return [(record.key, record.value) for record in table.read()]

    # Compaction removes an outdated value and a tombstone, which changes nothing that the transaction has read.
    table.append_many([1, None, 1, 2], keys=["gone", "gone", "a", "a"])
    with store.transaction() as transaction:
        increment(transaction, table, "a")
        increment(transaction, table, "gone")
        assert compact() == [("a", 2)]
    assert as_dict(table) == {"a": 3, "gone": 1}

    # The key is deleted, removed by compaction, and written again with the value that the transaction has read.
    with pytest.raises(OffsetConflictError), store.transaction() as transaction:  # noqa: PT012
        increment(transaction, table, "a")
        with store.autocommit():
            table.append_many([None, 1], keys=["a", "gone"])
            assert compact() == [("gone", 1)]
            table.append(3, key="a")
    assert as_dict(table) == {"a": 3, "gone": 1}


@needs_kafkalite
def test_a_read_that_can_no_longer_be_confirmed_fails_the_commit(store: kafkalite.Store) -> None:
    audit = store.topic("audit")

    def recreate(table: Table) -> None:
        store.delete_topic(table.name)
        table_of(store, table.name).append(1, key="a")

    changes: dict[type[Exception], Callable[[Table], object]] = {
        OffsetConflictError: lambda table: table.delete_records({0: 1}),
        TopicSettingsError: lambda table: table.alter(key_index=False),
        UnknownTopicError: recreate,
    }

    for error, change in changes.items():
        table = table_of(store, error.__name__)
        table.append(1, key="a")
        with pytest.raises(error), store.transaction() as transaction, store.autocommit():  # noqa: PT012
            transaction.get(table, "a")
            transaction.send(audit, b"")
            change(table)

    assert audit.end_offsets() == {0: 0}


@needs_kafkalite
def test_bad_input_leaves_the_transaction_open(store: kafkalite.Store) -> None:
    table = table_of(store)
    plain = store.topic("plain")
    store.topic("counts").append(b"not a number", key=b"bad")

    with store.transaction() as transaction:
        transaction.send(plain, b"", key=b"a")
        get: Any = transaction.get
        with pytest.raises(TopicSettingsError, match=r"'plain' .*topic\.alter\(key_index=True\)"):
            get(plain, b"a")

        for error, topic, key, partition in [
            (ConfigError, table, None, None),
            (ConfigError, 5, "a", None),
            (SerializationError, table, 5, None),
            (UnknownTopicError, "missing", b"a", None),
            (UnknownPartitionError, table, "a", 1),
            (DeserializationError, table, "bad", None),
        ]:
            with pytest.raises(error):
                get(topic, key, partition=partition)

        increment(transaction, table, "a")

    assert value_of(table.get("a")) == 1
    with pytest.raises(TransactionStateError, match="was committed"):
        transaction.get(table, "a")


@only(*CLUSTERS)
def test_kafka_refuses_get_even_for_a_key_that_was_sent(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    with store.transaction() as transaction:
        transaction.send(topic, b"1", key=b"a")

        with pytest.raises(UnsupportedError, match="kafkalite store or server"):
            transaction.get(topic, b"a")
        transaction.abort()


@needs_kafkalite
@pytest.mark.real_time
def test_tasks_lose_no_update(target: str) -> None:
    async def add_two(store: aio.Store, table: aio.Topic[str, int], all_have_read: asyncio.Barrier) -> int:
        """Increment the key twice in one transaction, and return the number of attempts that this took."""
        for attempt in range(1, 5):
            with suppress(OffsetConflictError):
                async with store.transaction() as transaction:
                    for _ in range(2):
                        count = value_of(await transaction.get(table, "a")) or 0
                        await transaction.send(table, count + 1, key="a")
                    if attempt == 1:
                        await all_have_read.wait()
                return attempt
        raise AssertionError("one of four tasks wins each round")

    async def main() -> None:
        async with aio.connect(target) as store:
            table = await store.topic("counts", key=str, value=int, key_index=True)
            barrier = asyncio.Barrier(4)

            attempts = await asyncio.gather(*(add_two(store, table, barrier) for _ in range(4)))
            assert value_of(await table.get("a")) == 8
            assert attempts.count(1) == 1  # all first attempts read the same state, so only one could commit

            async with store.transaction() as transaction:  # concurrent calls take effect in order
                before, _, after = await asyncio.gather(
                    transaction.get(table, "a"), transaction.send(table, 0, key="a"), transaction.get(table, "a")
                )
            assert value_of(before) == 8
            assert value_of(after) == 0

    asyncio.run(main())
