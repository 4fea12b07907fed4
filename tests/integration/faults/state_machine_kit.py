"""A Hypothesis state machine that compares the public API with a model."""

import math
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import Any, Final

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import (
    ClosedError,
    OffsetConflictError,
    OffsetOutOfRangeError,
    StorePermissionError,
    UnknownTopicError,
)
from kafkalite.formats.records.partitioner import murmur2
from kafkalite.storage.journal.place import resolve
from tests.kit.ledger import LEDGER
from tests.kit.stored import as_another_process
from tests.unit.storage.kit import abandon, copied
from tests.unit.storage.model_kit import NAMES, Model, Row, StoreMachine, rows, stamps

FOR_EVER_MS: Final = 3_600_000
MAX_STORES: Final = 3
Topic = kafkalite.Topic[bytes, bytes | None]
Logs = list[list[Row]]
names = st.sampled_from(NAMES)
lists = st.lists(rows, max_size=6)


@dataclass
class Pending:
    """A record that was sent, and is not to be committed yet."""

    topic: str
    partition: int
    row: Row
    delivery: kafkalite.Delivery[kafkalite.RecordMetadata]


def row_of(record: kafkalite.Record[Any, Any]) -> Row:
    return record.value, record.key, record.timestamp_ms, record.headers


def chosen(key: bytes, partitions: int) -> int:
    """The partition of a key, as Kafka's Java client computes it."""
    return (murmur2(key) & 0x7FFF_FFFF) % partitions


def offsets_of(form: Any, logs: Logs, default: Callable[[int], int]) -> dict[int, int]:
    """What a start or an until means for each partition."""
    return {partition: _offset_of(form, partition, log, default) for partition, log in enumerate(logs)}


def _is_time(form: Any) -> bool:
    return isinstance(form, datetime | timedelta)


def _stamp_of(form: datetime | timedelta) -> int:
    moment = form if isinstance(form, datetime) else datetime.now(UTC) - form
    return round(moment.timestamp() * 1000)


def _offset_of(form: Any, partition: int, log: list[Row], default: Callable[[int], int]) -> int:
    if isinstance(form, Mapping):
        return form.get(partition, default(partition))
    if isinstance(form, int):
        return form
    if _is_time(form):
        stamp = _stamp_of(form)
        return next((offset for offset, row in enumerate(log) if row[2] >= stamp), len(log))
    return 0 if form == "earliest" else len(log)


class FaceMachine(StoreMachine):
    """`topics` and `store` are the base's; `pending` is what `producer` keeps back, in the order of sending."""

    def __init__(self) -> None:
        super().__init__()
        self.others: list[kafkalite.Store] = []
        self.kept: list[tuple[Model, Topic]] = []
        self.producer: kafkalite.Producer | None = None
        self.pending: list[Pending] = []
        self.expected_results: list[tuple[Pending, int]] = []
        """Sends that the model has stored, with their offsets, and whose deliveries are not checked yet."""
        self.altered: dict[str, int] = {}
        self.copies = 0
        # Reads must leave the pending records alone, so that crashes find some.
        self._patches = ExitStack()
        self._patches.enter_context(as_another_process())

    def teardown(self) -> None:
        try:
            self._settle()
            self._compare(self.store)
            LEDGER.acknowledged(sum(len(log) for model in self.topics.values() for log in model.partitions))
        finally:
            self._patches.close()
            for other in self.others:
                other.close()
            super().teardown()  # closes the producer as well

    # Several stores, several handles

    def _stores(self) -> list[kafkalite.Store]:
        return [self.store, *self.others]

    def _some(self, data: st.DataObject) -> tuple[Topic, int, list[Row]]:
        """A partition of a topic, through any handle that there is of it."""
        name = data.draw(st.sampled_from(sorted(self.topics)))
        model = self.topics[name]
        partition = data.draw(st.integers(0, len(model.partitions) - 1))
        handles: list[Callable[[], Topic]] = [
            lambda store=store: store.topic(name, create=False)  # type: ignore[misc]
            for store in self._stores()
        ]
        handles += [lambda topic=topic: topic for known, topic in self.kept if known is model]  # type: ignore[misc]
        return data.draw(st.sampled_from(handles))(), partition, model.partitions[partition]

    @precondition(lambda self: self.layout != "memory" and len(self.others) < MAX_STORES)
    @rule()
    def open_another(self) -> None:
        self.others.append(kafkalite.connect(self.path))
        assert self.others[-1].settings == self.store.settings

    @precondition(lambda self: self.others)
    @rule(data=st.data())
    def close_another(self, data: st.DataObject) -> None:
        other = self.others.pop(data.draw(st.integers(0, len(self.others) - 1)))
        self.kept = [(model, topic) for model, topic in self.kept if topic._store is not other]
        other.close()
        with pytest.raises(ClosedError):
            other.topics()

    @precondition(lambda self: self.topics)
    @rule(data=st.data())
    def keep_a_handle(self, data: st.DataObject) -> None:
        topic, _, _ = self._some(data)
        self.kept.append((self.topics[topic.name], topic))

    @rule(name=names)
    def delete_topic(self, name: str) -> None:
        self._settle()
        self.altered.pop(name, None)
        super().delete_topic(name)

    @precondition(lambda self: any(model not in self.topics.values() for model, _ in self.kept))
    @rule(row=rows)
    def use_the_handle_of_a_deleted_topic(self, row: Row) -> None:
        """Even when there is a new one of the same name."""
        topic = next(topic for model, topic in self.kept if all(model is not known for known in self.topics.values()))
        self._expect_write(topic.name)
        with pytest.raises(UnknownTopicError):
            topic.append(row[0], partition=0)
        with pytest.raises(UnknownTopicError):
            list(topic.read(0))

    # Settings

    @precondition(lambda self: self.topics)
    @rule(data=st.data(), size=st.integers(1 << 20, 1 << 22))
    def alter_a_topic(self, data: st.DataObject, size: int) -> None:
        topic, _, _ = self._some(data)
        topic.alter(max_message_bytes=size)
        self.altered[topic.name] = size

    @rule(durability=st.sampled_from(["commit", "interval", "none"]))
    def alter_the_store(self, durability: Any) -> None:
        self._stores()[-1].alter(durability=durability)
        assert [store.settings["durability"] for store in self._stores()] == [durability] * len(self._stores())

    @precondition(lambda self: self.topics)
    @rule(data=st.data())
    def a_topics_settings_are_everybodys(self, data: st.DataObject) -> None:
        topic, _, _ = self._some(data)
        assert topic.settings["max_message_bytes"] == self.altered.get(topic.name, 1 << 20)

    # Appending

    @precondition(lambda self: self.topics)
    @rule(data=st.data(), row=rows, off_by=st.integers(-2, 2))
    def append_conditionally(self, data: st.DataObject, row: Row, off_by: int) -> None:
        topic, partition, log = self._some(data)
        self._expect_write(topic.name)
        value, key, stamp, pairs = row
        expected = max(0, len(log) + off_by)
        fields: dict[str, Any] = {"key": key, "partition": partition, "timestamp_ms": stamp, "headers": pairs}
        if expected == len(log):
            assert topic.append(value, expected_end_offset=expected, **fields).offset == expected
            log.append(row)
        else:
            with pytest.raises(OffsetConflictError) as conflict:
                topic.append(value, expected_end_offset=expected, **fields)
            assert conflict.value.expected == expected
            assert conflict.value.actual == len(log)

    @precondition(lambda self: self.topics)
    @rule(data=st.data(), many=lists)
    def append_by_key(self, data: st.DataObject, many: list[Row]) -> None:
        """In one commit, each to the partition that its key chooses."""
        topic, _, _ = self._some(data)
        logs = self.topics[topic.name].partitions
        self._expect_write(topic.name, len(many))
        before = [len(log) for log in logs]
        keyed = [(value, key or b"", stamp, pairs) for value, key, stamp, pairs in many]
        done = topic.append_many(
            [row[0] for row in keyed],
            keys=[row[1] for row in keyed],
            timestamps_ms=[row[2] for row in keyed],
            headers=[row[3] for row in keyed],
        )
        for row in keyed:
            logs[chosen(row[1], len(logs))].append(row)
        ranges = {partition: range(before[partition], len(log)) for partition, log in enumerate(logs)}
        assert done == {partition: offsets for partition, offsets in ranges.items() if offsets}

    # A producer that commits when it is told to

    @precondition(lambda self: self.topics)
    @rule(data=st.data(), row=rows, by_name=st.booleans())
    def send(self, data: st.DataObject, row: Row, by_name: bool) -> None:
        """With a key its partition is the key's, without one the producer's choice."""
        topic, partition, _ = self._some(data)
        logs = self.topics[topic.name].partitions
        if topic._store is not self.store:  # its producer takes its own store's handles, or names
            by_name = True
        value, key, stamp, pairs = row
        self.producer = self.producer or self.store.producer(linger_ms=FOR_EVER_MS)
        delivery = self.producer.send(
            topic.name if by_name else topic,
            value,
            key=key,
            partition=None if key else partition,
            timestamp_ms=stamp,
            headers=pairs,
        )
        at = chosen(key, len(logs)) if key else partition
        self.pending.append(Pending(topic.name, at, row, delivery))

    @precondition(lambda self: self.topics)
    @rule(data=st.data(), many=lists)
    def send_many(self, data: st.DataObject, many: list[Row]) -> None:
        """What is sent earlier goes first, and is committed too."""
        topic, partition, log = self._some(data)
        self.producer = self.producer or self.store.producer(linger_ms=FOR_EVER_MS)
        delivery = self.producer.send_many(
            topic.name,
            [row[0] for row in many],
            keys=[row[1] for row in many],
            timestamps_ms=[row[2] for row in many],
            headers=[row[3] for row in many],
            partition=partition,
        )
        self._settle()
        start = len(log)
        log.extend(many)
        assert delivery.result(60) == ({partition: range(start, len(log))} if many else {})

    @precondition(lambda self: self.pending)
    @rule()
    def flush_the_producer(self) -> None:
        self._settle()

    @precondition(lambda self: self.pending)
    @rule()
    def close_the_producer(self) -> None:
        assert self.producer is not None
        self.producer.close()
        self._settle()
        self.producer = None

    def _settle(self) -> None:
        """Flush the producer; each of its records is where its delivery says, which is where the model puts it."""
        if self.producer is not None:
            self._flush_producer(self.producer)
        self._store_pending_in_model()

        for sent, offset in self.expected_results:
            assert sent.delivery.result(60) == (sent.topic, sent.partition, offset, sent.row[2])
        self.expected_results.clear()

    def _store_pending_in_model(self, only_topic: str | None = None) -> None:
        remaining = []
        for sent in self.pending:
            if only_topic not in (None, sent.topic):
                remaining.append(sent)
                continue
            log = self.topics[sent.topic].partitions[sent.partition]
            self.expected_results.append((sent, len(log)))
            log.append(sent.row)
        self.pending = remaining

    def _expect_write(self, name: str, record_count: int = 1) -> None:
        """A write first stores the producer's records for its topic. That is not specified for an empty write."""
        if not record_count:
            self._settle()
        else:
            self._store_pending_in_model(name)

    def _flush_producer(self, producer: kafkalite.Producer) -> None:
        try:
            producer.flush()
        except ClosedError:  # closing flushed it
            assert all(sent.delivery.done() for sent in self.pending)

    # Reading

    def _form(self, data: st.DataObject, logs: Logs, ends: Iterable[str]) -> Any:
        """A start or an until for several partitions: any but a lone int."""
        in_log = st.fixed_dictionaries({}, optional={p: st.integers(0, len(log)) for p, log in enumerate(logs)})
        moments = stamps.map(lambda stamp: datetime.fromtimestamp(stamp / 1000, UTC))
        ages = st.sampled_from([timedelta(days=1), timedelta(days=36_500)])
        forms = [st.sampled_from(sorted(ends)), moments, ages, in_log]
        return data.draw(st.one_of(*forms))

    @precondition(lambda self: self.topics)
    @rule(data=st.data(), follow=st.booleans())
    def read_in_any_form(self, data: st.DataObject, follow: bool) -> None:
        """All partitions at once: each in its order, between start and until, and nothing else."""
        topic, _, _ = self._some(data)
        logs = self.topics[topic.name].partitions
        start = self._form(data, logs, ["earliest", "latest"])
        until = None if follow else self._form(data, logs, ["earliest", "latest", "end"])
        starts = offsets_of(start, logs, lambda _: 0)
        ends = offsets_of(None if _is_time(until) else until, logs, lambda partition: len(logs[partition]))
        expected_rows = {p: list(enumerate(logs[p]))[starts[p] : ends[p]] for p in starts}

        # A time selects records by their timestamps, unless the read follows the topic.
        first_stamp = _stamp_of(start) if _is_time(start) and not follow else -math.inf
        end_stamp = _stamp_of(until) if _is_time(until) else math.inf
        for partition, numbered in expected_rows.items():
            expected_rows[partition] = [(offset, row) for offset, row in numbered if first_stamp <= row[2] < end_stamp]

        # With two mappings, a partition that is in neither of them is not read.
        if isinstance(start, Mapping) and isinstance(until, Mapping):
            for partition in expected_rows.keys() - start.keys() - until.keys():
                expected_rows[partition] = []

        count = sum(map(len, expected_rows.values()))
        actual_rows: dict[int, list[tuple[int, Row]]] = {partition: [] for partition in expected_rows}
        for record in islice(topic.read(start=start, until=until), count + (0 if follow else 1)):
            actual_rows[record.partition].append((record.offset, row_of(record)))
        assert actual_rows == expected_rows

    @precondition(lambda self: self.topics)
    @rule(data=st.data())
    def read_batches(self, data: st.DataObject) -> None:
        """As columns, from one offset to another."""
        topic, partition, log = self._some(data)
        start = data.draw(st.integers(0, len(log)))
        until = data.draw(st.integers(0, len(log)))
        actual_rows: list[Row] = []
        for batch in topic.batches(partition, start=start, until=until):
            assert list(batch.offsets) == list(range(start + len(actual_rows), start + len(actual_rows) + len(batch)))
            assert list(map(row_of, batch)) == list(
                zip(batch.values, batch.keys, batch.timestamps_ms, batch.headers, strict=True)
            )
            actual_rows += map(row_of, batch)
        assert actual_rows == log[start:until]

    @precondition(lambda self: self.topics)
    @rule(data=st.data(), beyond=st.integers(1, 5))
    def read_from_beyond_the_end(self, data: st.DataObject, beyond: int) -> None:
        topic, partition, log = self._some(data)
        with pytest.raises(OffsetOutOfRangeError):
            topic.read(partition, start=len(log) + beyond)

    @precondition(lambda self: self.topics)
    @rule(data=st.data(), n=st.integers(0, 8))
    def tail(self, data: st.DataObject, n: int) -> None:
        topic, _, _ = self._some(data)
        actual_rows: dict[int, list[Row]] = {}
        for record in topic.tail(n):
            actual_rows.setdefault(record.partition, []).append(row_of(record))
        logs = enumerate(self.topics[topic.name].partitions)
        assert actual_rows == {partition: log[-n:] for partition, log in logs if n and log}
        assert set(topic.beginning_offsets().values()) == {0}

    @precondition(lambda self: self.topics)
    @rule()
    def read_everything(self) -> None:
        for store in self._stores():
            self._compare(store)

    def _compare(self, store: kafkalite.Store) -> None:
        """All topics with all records, topic by topic and in one read."""
        assert store.topics() == sorted(self.topics)
        together: dict[tuple[str, int], list[Row]] = {}
        for record in store.read(sorted(self.topics)):
            log = together.setdefault((record.topic, record.partition), [])
            assert record.offset == len(log)
            log.append(row_of(record))
        for name, model in self.topics.items():
            topic = store.topic(name, create=False)
            assert topic.end_offsets() == {partition: len(log) for partition, log in enumerate(model.partitions)}
            for partition, log in enumerate(model.partitions):
                assert together.get((name, partition), []) == log

    # What comes between

    def _leave(self) -> None:
        """What was under way ends with the store."""
        self.producer = None
        self.pending.clear()
        self.kept = [(model, topic) for model, topic in self.kept if topic._store in self.others]

    def _open_again(self) -> None:
        """After a crash the other stores of the path are gone as well: they are of the same process."""
        if any(not engine_of(other).is_open for other in self.others):
            for other in self.others:
                other._handle.is_closed = True
            self.others.clear()
        self._leave()
        super()._open_again()

    def _struck(self, kind: str) -> None:
        records = sum(len(log) for model in self.topics.values() for log in model.partitions)
        LEDGER.fault(f"{self.layout} {self.durability}", f"{records} records, {len(self.pending)} under way", kind)

    @precondition(lambda self: self.layout != "memory")
    @rule(loses_index=st.booleans())
    def close_and_open(self, loses_index: bool) -> None:
        """Closing commits what is under way. The index can be lost only once nobody has the store open."""
        self.store.close()
        self._settle()
        if loses_index:
            for other in self.others:
                other.close()
            self.others.clear()
            self._struck("index deleted")
            resolve(self.path).index.unlink()
        self._open_again()

    @precondition(lambda self: self.layout != "memory")
    @rule(loses_index=st.booleans())
    def kill_and_open(self, loses_index: bool) -> None:
        """What was under way is lost, nothing else."""
        self._struck("process crash, index deleted" if loses_index else "process crash")
        super().kill_and_open(loses_index)

    @precondition(lambda self: self.layout != "memory")
    @rule()
    def reboot_and_open(self) -> None:
        self._struck("machine crash")
        super().reboot_and_open()

    @precondition(lambda self: self.layout != "memory")
    @rule()
    def open_for_reading(self) -> None:
        """Beside the others, with the same answers; it changes nothing."""
        with kafkalite.connect(self.path, read_only=True) as reader:
            self._compare(reader)
            with pytest.raises(UnknownTopicError):
                reader.topic("nobody.made.this")
            for name in self.topics:
                with pytest.raises(StorePermissionError):
                    reader.topic(name).append(b"refused", partition=0)
            with pytest.raises(StorePermissionError):
                reader.producer()

    @precondition(lambda self: self.layout != "memory")
    @rule(is_killed=st.booleans())
    def open_for_reading_only(self, is_killed: bool) -> None:
        """With nobody else there, closed in order or not."""
        if is_killed:
            self._struck("process crash, then a reader")
            abandon(self.store)
        else:
            self.store.close()
            self._settle()
            for other in self.others:
                other.close()
            self.others.clear()
        with kafkalite.connect(self.path, read_only=True) as reader:
            self._compare(reader)
        self._open_again()

    @precondition(lambda self: self.layout != "memory")
    @rule()
    def open_a_copy(self) -> None:
        """The journal alone, flushed, copied under its users' hands, is a store of its own."""
        self.store.flush()
        self.copies += 1
        target = copied(self.path, self.directory, f"copy{self.copies}")
        with kafkalite.connect(target, create=False) as store:
            self._compare(store)
            assert store.topic("only.here").append(b"x").offset == 0
            assert store.check().ok


def machine_of(layout: str, durability: str) -> type[RuleBasedStateMachine]:
    return type("Machine", (FaceMachine,), {"layout": layout, "durability": durability})


PLACES: Final = [("file", "commit"), ("directory", "interval"), ("directory", "commit"), ("memory", "none")]
QUIET: Final = settings(deadline=None, suppress_health_check=list(HealthCheck), database=None)
