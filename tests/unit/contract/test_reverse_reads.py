"""A reverse read returns what a forward read does, in the opposite order, and a page costs the same at any depth."""

import random
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from itertools import islice
from typing import Any

import pytest

import kafkalite
from kafkalite import OffsetConflictError, Record, Store
from kafkalite.api import reverse
from kafkalite.errors import (
    ConfigError,
    OffsetOutOfRangeError,
    TopicSettingsError,
    TransactionStateError,
    UnsupportedError,
)
from kafkalite.local.read import table
from kafkalite.network.server.apis import admin
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame
from tests.kit.following import count_calls
from tests.unit.contract.kit import blocking_only, only, over

needs_kafkalite = over(clusters="Kafka has no key index, and compacts when it chooses")

Topic = kafkalite.Topic[str, Any]
KEYS = ["a", "b", "c", "d"]


def values_of(records: Iterable[Record[Any, Any]]) -> list[Any]:
    return [record.value for record in records]


def time_at(second: int) -> datetime:
    return datetime.fromtimestamp(second, UTC)


@pytest.fixture
def small_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a few records need several windows, some of which exceed a key page or the limit on memory."""
    monkeypatch.setattr(table, "PAGE_BYTES", 60)
    monkeypatch.setattr(reverse, "MAX_WINDOW_BYTES", 40)
    monkeypatch.setattr(reverse, "FIRST_SCAN_BYTES", 200)


class History:
    """Makes random changes to a topic, and to a model of the records that it must have."""

    def __init__(self, store: Store, seed: int) -> None:
        self._store = store
        self._random = random.Random(seed)
        self.is_indexed = seed % 3 != 0
        self.topic: Topic = store.topic(
            f"t{seed}", partitions=2, key=str, value=int, key_index=self.is_indexed, retention_ms=-1
        )
        self.records: list[Record[str, int]] = []

    def change(self) -> None:
        changes = [self._append, self._transact, self._abort, self._erase, self._trim, self._compact]
        (change,) = self._random.choices(changes, weights=[20, 10, 2, 1, 1, 1])
        change()

    def _new_records(self) -> tuple[list[int], dict[str, Any]]:
        values = [self._random.randrange(1000) for _ in range(self._random.randint(1, 9))]
        timestamps_ms = [1000 * self._random.randrange(100) for _ in values]
        return values, {"key": self._random.choice(KEYS), "timestamps_ms": timestamps_ms}

    def _add(self, ranges: Any, values: list[int], options: dict[str, Any]) -> None:
        ((partition, offsets),) = ranges.items()
        for offset, timestamp_ms, value in zip(offsets, options["timestamps_ms"], values, strict=True):
            self.records.append(Record(self.topic.name, partition, offset, timestamp_ms, options["key"], value, ()))

    def _append(self) -> None:
        values, options = self._new_records()
        self._add(self.topic.append_many(values, **options), values, options)

    def _transact(self) -> None:
        values, options = self._new_records()
        ends = self.topic.end_offsets()
        with self._store.transaction() as tx:
            tx.send_many(self.topic, values, **options)
        new_ends = self.topic.end_offsets()
        ranges = {number: range(end, new_ends[number]) for number, end in ends.items() if end < new_ends[number]}
        self._add(ranges, values, options)

    def _abort(self) -> None:
        values, options = self._new_records()
        with suppress(LookupError), self._store.transaction() as tx:
            tx.send_many(self.topic, values, **options)
            raise LookupError

    def _erase(self) -> None:
        if self.is_indexed:
            key = self._random.choice(KEYS)
            self.topic.delete_key(key)
            self.records = [record for record in self.records if record.key != key]

    def _trim(self) -> None:
        start = self._random.randint(0, self.topic.end_offsets()[0] // 2)
        self.topic.delete_records({0: start})
        self.records = [record for record in self.records if record.partition != 0 or record.offset >= start]

    def _compact(self) -> None:
        self.topic.alter(cleanup_policy="compact")
        self._store.compact()
        self.topic.alter(cleanup_policy="delete")
        self.records = list({record.key: record for record in self.records}.values())

    def check_random_read(self, reader_topic: Topic) -> None:
        """Compare a reverse read with the model, partition by partition."""
        options: dict[str, Any] = {}
        expected = self.records
        if self._random.random() < 0.6:
            options["key"] = self._random.choice(KEYS)
            expected = [record for record in expected if record.key == options["key"]]
        if self._random.random() < 0.3:
            options["partition"] = self._random.randrange(2)
            expected = [record for record in expected if record.partition == options["partition"]]

        log_starts, ends = self.topic.beginning_offsets(), self.topic.end_offsets()
        takes_offset = "partition" in options or ("key" in options and self.is_indexed)
        for name, is_before in ("start", False), ("until", True):
            kind = self._random.choice(["default", "default", "time", "offsets", "offset"])
            if kind == "time":
                second = self._random.randrange(100)
                options[name] = time_at(second)
                expected = [record for record in expected if (record.timestamp_ms < 1000 * second) == is_before]
            elif kind == "offsets":
                offsets = {number: self._random.randint(log_starts[number], ends[number]) for number in ends}
                options[name] = offsets
                expected = [record for record in expected if (record.offset < offsets[record.partition]) == is_before]
            elif kind == "offset" and takes_offset and expected:
                options[name] = self._random.choice(expected).offset
                expected = [record for record in expected if (record.offset < options[name]) == is_before]

        records = list(reader_topic.read(**options, reverse=True))

        by_partition = sorted(records, key=lambda record: record.partition)
        assert by_partition == sorted(expected, key=lambda record: (record.partition, -record.offset)), options


@only("memory", "served")
@pytest.mark.usefixtures("small_windows")
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(2, 12))])
def test_reverse_reads_agree_with_a_model(store: Store, target: str, seed: int, request: pytest.FixtureRequest) -> None:
    is_served = target.startswith("kafka://")
    history = History(request.getfixturevalue("served_store") if is_served else store, seed)
    reader_topic = store.topic(history.topic.name, key=str, value=int)

    for _ in range(6 if is_served else 30):
        for _ in range(10 if is_served else 3):
            history.change()
        history.check_random_read(reader_topic)


def test_pages_return_each_record_once(store: Store) -> None:
    topic = store.topic("t", key=str, value=int)
    topic.append_many(range(250), keys=["a", "b"] * 125)

    first_page = list(islice(topic.read(key="a", reverse=True), 100))
    second_page = list(islice(topic.read(key="a", reverse=True, until=first_page[-1].offset), 100))

    assert values_of(first_page + second_page) == list(range(248, -1, -2))
    assert values_of(topic.read(reverse=True, start=247, until=10**9)) == [249, 248, 247]


def test_what_cannot_be_reversed_is_refused(store: Store) -> None:
    topic: Any = store.topic("t")

    with pytest.raises(ConfigError, match=r"reverse=True.*follow"):
        topic.read(reverse=True, until=None)
    with pytest.raises(ConfigError, match="reverse='yes' is not valid"):
        topic.read(reverse="yes")


def cost_of_page(store: Store, depth: int, erased_count: int, options: dict[str, Any]) -> Counter[str]:
    """Count the work for a page that has `depth` records after it and before it, and erased ones in its middle."""
    topic = store.topic(f"t{depth}-{len(options)}", key=str, value=bytes, key_index=True)
    for key, count in ("a", depth), ("erased", erased_count), ("a", depth + 10):
        for _ in range(count // 5):
            topic.append_many([bytes(100)] * 5, key=key)
    topic.delete_key("erased")

    calls = Counter[str]()
    real_batch_of = frame.batch_of

    def batch_of(*arguments):
        """Count the batches that are found. With `--moves`, how many failed reads get this far varies."""
        batch = real_batch_of(*arguments)
        calls["batch_of"] += batch is not None
        return batch

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(frame, "batch_of", batch_of)
        count_calls(patch, calls, index, "batch_row")
        count_calls(patch, calls, reverse, "_last_records")
        page = list(islice(topic.read(**options, reverse=True, until=depth + erased_count + 10), 20))

    assert page[-1].offset == depth - 10
    return calls


@only("memory")
@blocking_only("both APIs have one reader")
@pytest.mark.parametrize("options", [{}, {"key": "a"}], ids=["scan", "key"])
def test_a_page_costs_the_same_at_any_depth_and_across_an_erasure(store: Store, options: dict[str, Any]) -> None:
    small_cost = cost_of_page(store, 200, 10, options)
    large_cost = cost_of_page(store, 2000, 2000, options)

    assert large_cost <= small_cost
    assert large_cost["_last_records"] == 1
    assert 0 < large_cost["batch_of"] < 20


@only("memory", "served")
@pytest.mark.parametrize("options", [{}, {"key": "a"}], ids=["scan", "key"])
def test_retention_ends_a_read_unless_it_has_a_start_offset(store: Store, options: dict[str, Any]) -> None:
    topic = store.topic("t", key=str, value=bytes, key_index=True)
    for _ in range(10):
        topic.append_many([bytes(1000)] * 10, key="a")
    from_earliest = topic.read(**options, reverse=True)
    from_offset = topic.read(**options, start=0, reverse=True)
    next(from_earliest)
    next(from_offset)

    topic.delete_records({0: 15})

    assert [record.offset for record in from_earliest] == list(range(98, 14, -1))
    with pytest.raises(OffsetOutOfRangeError):
        list(from_offset)


@only("memory")
def test_a_read_that_compaction_overtakes_raises_at_its_end(store: Store) -> None:
    topic = store.topic("t", key=int, value=bytes, cleanup_policy="compact")
    for key in range(10):
        topic.append(bytes(5000), key=key)
    records = topic.read(reverse=True)
    next(records)

    topic.append(b"new", key=0)
    store.compact()

    assert [record.key for record in islice(records, 8)] == list(range(8, 0, -1))
    with pytest.raises(OffsetOutOfRangeError, match=r"may have missed keys.* from offset 10"):
        next(records)


@needs_kafkalite
def test_a_transaction_reads_its_own_records_of_a_key_first(store: Store) -> None:
    topic = store.topic("t", key=str, value=int, key_index=True)
    topic.append_many(range(30), key="a")

    with store.transaction() as tx:
        tx.send_many(topic, [30, 31], key="a")
        values = values_of(topic.read(key="a", reverse=True))

    assert values == list(range(31, -1, -1))


@needs_kafkalite
@pytest.mark.parametrize("options", [{}, {"key": "a"}], ids=["scan", "key"])
def test_a_transaction_conflicts_if_the_newest_record_has_changed(store: Store, options: dict[str, Any]) -> None:
    topic = store.topic("t", key=str, value=int, key_index=True)
    output = store.topic("output", value=int)
    topic.append_many(range(30), key="a")
    records = topic.read(**options, reverse=True)
    older_records = topic.read(**options, reverse=True, until=10)
    topic.append(30, key="a")

    with pytest.raises(OffsetConflictError), store.transaction() as tx:
        tx.send(output, next(records).value)
    with store.transaction() as tx:
        tx.send(output, next(older_records).value)

    assert values_of(output.read()) == [9]


@only("memory")
def test_a_transaction_refuses_what_it_cannot_check(store: Store) -> None:
    topic = store.topic("t", key=str, value=int)

    with pytest.raises(TopicSettingsError, match="no key index"), store.transaction():
        list(topic.read(key="a", reverse=True))
    with store.transaction() as tx:
        tx.send(topic, 1)
        with pytest.raises(TransactionStateError):
            list(topic.read(reverse=True))


@only("served")
def test_an_old_server_reverses_a_key_and_refuses_a_scan(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(admin.METHODS, "Topics.start_of_last")
    topic = store.topic("t", key=str, value=int, key_index=True)
    topic.append_many([1, 2], key="a")

    assert values_of(topic.read(key="a", reverse=True)) == [2, 1]
    with pytest.raises(UnsupportedError, match="upgrade it"):
        list(topic.read(reverse=True))
