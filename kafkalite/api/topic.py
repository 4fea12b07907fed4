"""Topic: appending to and reading from one topic of a store.

A handle has the topic's name, its state in the catalogue, and serdes. Serdes belong to the handle: they are neither
stored nor compared. A handle is cheap to create, works in a forked child, and can be pickled for a spawned one. Threads
may share it.
"""

import base64
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, Unpack, cast

from kafkalite import config
from kafkalite.config import ConfigMapping, TopicSettings
from kafkalite.errors import ConfigError, OffsetOutOfRangeError, UnsupportedError, missing_extra
from kafkalite.formats.serde import BatchSerde
from kafkalite.local.read import log_reader, table
from kafkalite.local.read.iterators import Batches, BatchIterator, RecordBatch, Source, records, source
from kafkalite.model import Headers, Position, Record, RecordMetadata, Until
from kafkalite.storage.catalogue import TopicState, check_partitions
from kafkalite.storage.commit import Append, Operation
from kafkalite.storage.encoder import TopicEncoder
from kafkalite.storage.handle import StoreHandle
from kafkalite.storage.schedule import cleaner_of
from kafkalite.storage.snapshot import Snapshot

if TYPE_CHECKING:
    import pyarrow as pa

    from kafkalite.formats.tables.readers import StoreReader

K = TypeVar("K")
V = TypeVar("V")

_new = tuple.__new__


class Topic(Generic[K, V]):
    """A topic of a store, from `Store.topic`."""

    def __init__(self, store: StoreHandle, state: TopicState, key: BatchSerde[K], value: BatchSerde[V]) -> None:
        self._store = store
        self._engine = store._engine
        self._state = state
        self.name = state.name
        self.key_serde = key
        self.value_serde = value
        self._encoder: TopicEncoder[K, V] = TopicEncoder(state, key, value, store._engine.current)

    def __repr__(self) -> str:
        return f"<Topic {self.name!r}, {self._state.partition_count} partitions, of {self._store!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, (type(self), self._store, self.name, self.key_serde, self.value_serde)

    @property
    def partition_count(self) -> int:
        """How many partitions there are now. They are numbered from 0."""
        return self._now().partition_count

    @property
    def topic_id(self) -> str:
        """Kafka's topic id, in base64."""
        return base64.urlsafe_b64encode(self._state.topic_id).decode().rstrip("=")

    def _now(self) -> TopicState:
        self._store._use()
        return self._engine.current(self._state)

    @property
    def settings(self) -> Mapping[str, Any]:
        """The topic's current settings, by Kafka's names with `_` for `.`."""
        return dict(self._now().settings)

    def alter(
        self, *, partitions: int | None = None, config: ConfigMapping | None = None, **settings: Unpack[TopicSettings]
    ) -> None:
        """Change settings of the topic for everybody, in one commit; `partitions` raises the number of its partitions
        to this total.

        Partitions are only added (Kafka's createPartitions, KIP-195). Existing records stay where they are. Keys are
        now spread over all partitions, so later records of a key may go to another partition than earlier ones:
        `repartition` keeps them together. Followers and groups read new partitions from their beginning.
        `key_index=True` reads the topic's records once, while others go on appending.
        Raises `InvalidPartitionsError` unless `partitions` is more than there are, `ConfigError`, `UnknownTopicError`.
        """
        self._store._use_to_write()
        if partitions is not None:
            check_partitions(partitions)
        wanted = _given(settings, config, may_be_none=partitions is not None)
        if wanted.get("key_index") and not self._now().settings["key_index"]:
            from kafkalite.storage.maintenance.key_rows import build  # noqa: PLC0415  (rarely used)

            switch_on = partial(self._engine.alter_topic, self._state, wanted, partitions)
            build(self._engine, self._state, self._encoder.partition_of, lambda also: switch_on(also=also))
        else:
            self._engine.alter_topic(self._state, wanted, partitions)

    def repartition(self, partitions: int, *, progress: Callable[[int, int], object] | None = None) -> None:
        """Give the topic more partitions, `partitions` in all, and keep the order of each key, unlike `alter`.

        Copies the records, each to the partition where its key belongs then. Others go on writing and reading.
        One final commit switches to the new partitions, whose offsets start far above all old ones. Each consumer group
        resumes at the first record that it has not processed. Readers without a group get an `UnknownTopicError`, an
        old offset raises `OffsetOutOfRangeError`, and Kafka clients with `assign()` follow their `auto.offset.reset`.
        An interrupted call has changed nothing, and the next call resumes it. Calls `progress(copied, total)`, counted
        in records. Stop the Kafka producers of a served store first: they learn of new partitions late, and until then
        send keys to their old partitions.

        Raises `InvalidPartitionsError` for fewer partitions than there are, `UnsupportedError` for a topic of a share
        group, or for a Kafka client's transaction that does not end within 90 seconds, `GroupNotEmptyError` while Kafka
        clients read the topic in a group, and `TopicSettingsError` when it was altered or trimmed meanwhile, or another
        process repartitions it.
        """
        self._store._use_to_write()
        check_partitions(partitions)
        from kafkalite.local.transactions.transaction_log import abort_abandoned  # noqa: PLC0415  (rarely used)
        from kafkalite.storage.maintenance.repartition import repartition  # noqa: PLC0415  (likewise)

        repartition(self._engine, self._state, partitions, progress, abort_abandoned)
        cleaner_of(self._engine).free_space()

    # Appending

    def append(
        self,
        value: V,
        *,
        key: K | None = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
    ) -> RecordMetadata:
        """Append one record; it is committed on return. Does not wait for earlier `Producer.send`s.

        With `expected_end_offset`, appends only if the partition ends there: optimistic concurrency for event stores.
        With `expected_key_offset`, appends only if the last record of `key` has that offset (-1: there is none). The
        topic needs `key_index=True`.
        Without `partition`, the key chooses it (Kafka's murmur2); records without a key take the next partition in
        turn. Raises `SerializationError`, `RecordTooLargeError`, `UnknownPartitionError`, `OffsetConflictError`,
        `UnknownTopicError`, and what `Engine.commit` does.
        """
        self._store._use_to_write()
        state = self._state
        log_ids = state.log_ids
        partition, batch = self._encoder.one(value, key, partition, headers, timestamp_ms, expected_end_offset)
        log_id = log_ids[partition] if partition < len(log_ids) else state.log_ids[partition]  # see `chosen_log`
        append = _new(Append, (log_id, batch, state, expected_end_offset))
        operation = Operation((append,))
        if expected_key_offset is not None:
            self._expect(operation, (key,), expected_key_offset)
        self._engine.commit(operation)
        if operation.is_moved:
            partition = state.log_ids.index(operation.appends[0].log_id)
        return _new(RecordMetadata, (self.name, partition, operation.offsets[0], batch[7]))

    def append_many(
        self,
        values: Iterable[V],
        *,
        keys: Iterable[K | None] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
    ) -> dict[int, range]:
        """Append records in one atomic commit; return the offsets of each partition's records, in order.

        `keys`, `timestamps_ms` and `headers` are as long as `values`. With `expected_key_offset` all are of one key.
        Raises as `append`, appending nothing.
        """
        self._store._use_to_write()
        keys = keys if expected_key_offset is None or keys is None else list(keys)
        state = self._state
        log_ids = state.log_ids
        batches = self._encoder.many(values, keys, partition, headers, timestamps_ms, expected_end_offset)
        if not batches:
            return {}
        expectations = _expectations(batches, expected_end_offset)
        appends = [
            Append(state.chosen_log(log_ids, number), batch, state, expected)
            for (number, batch), expected in zip(batches, expectations, strict=True)
        ]
        operation = Operation(appends)
        if expected_key_offset is not None:
            self._expect(operation, keys, expected_key_offset)
        self._engine.commit(operation)
        return self._ranges(operation)

    def _ranges(self, operation: Operation) -> dict[int, range]:
        """The offsets that each partition's records got."""
        log_ids = self._state.log_ids
        ranges: dict[int, range] = {}
        for append, offset in zip(operation.appends, operation.offsets, strict=True):
            number = log_ids.index(append.log_id)
            start = ranges[number].start if number in ranges else offset
            ranges[number] = range(start, offset + append.batch.count)
        return ranges

    def _expect(self, operation: Operation, keys: Iterable[K | None] | None, offset: int) -> None:
        """Let an operation fail unless the last record of its key has this offset."""
        appends = operation.appends
        expectation = self._encoder.expectation(appends[0].log_id, keys, offset)

        def decide(transaction: Snapshot) -> Sequence[Append]:
            expectation.check(transaction)
            return appends

        operation.decide = decide

    # Reading

    def get(self, key: K, *, partition: int | None = None) -> Record[K, V] | None:
        """The last record of a key, or None: there is none, or its value is null, which deletes the key.

        For a topic with `key_index=True`. The key is looked for in the partition it belongs to; give `partition` if its
        sender did. Raises `TopicSettingsError` without the index, `DeserializationError`, `UnknownTopicError`.
        """
        self._store._use()
        encoder = self._encoder
        partition_of = encoder.partition_of if partition is None else lambda _: partition
        return table.get(self._engine, self._whole(), encoder.raw_key(key), partition_of)

    def items(self) -> Iterator[Record[K, V]]:
        """The last record of each key, as of the call, without keys whose last value is null: the topic as a table.

        For a topic with `key_index=True`. Takes memory for each key, none for the values. Raises as `get` and `read`.
        """
        return records(BatchIterator(self._engine, [self._latest()], follow=False, store=self._store))

    def _latest(self) -> Source:
        self._store._use()
        return table.latest_of_all(self._engine, self._whole())

    def _whole(self) -> Source:
        return Source(self._state, self.key_serde, self.value_serde, ())

    def read(
        self,
        partition: int | None = None,
        *,
        key: K | None = None,
        start: Position = "earliest",
        until: Until = "end",
    ) -> Iterator[Record[K, V]]:
        """Records of one partition, or of all, from `start` until `until` (exclusive).

        Records are in order within a partition; partitions take turns by batch. `until="end"` ends at what is visible
        when this is called. `until=None` follows the topic without end, and sleeps while there is nothing new. Raises
        `OffsetOutOfRangeError`, `ConfigError` at the call; while iterating `DeserializationError` in place of a record
        (the next `next()` continues behind it), `OffsetOutOfRangeError`, `CorruptRecordError`, `ClosedError`.

        With `key`, gives only the records of that key. All partitions are searched for them; with `key_index=True` only
        the key's own partition, up to the key's last record.
        """
        return records(self._batches(partition, key, start, until))

    def batches(
        self,
        partition: int | None = None,
        *,
        key: K | None = None,
        start: Position = "earliest",
        until: Until = "end",
        timeout: float | None = None,
    ) -> Iterator[RecordBatch[K, V]]:
        """Like `read`, but in batches: sequences of records, with their parts as columns."""
        batches: Any = self._batches(partition, key, start, until)
        batches.timeout = timeout
        return cast("Iterator[RecordBatch[K, V]]", batches)

    def to_arrow(self, *, start: Position = "earliest", until: Until = "end") -> "pa.RecordBatchReader":
        """The topic's records as a stream of Arrow, with the columns that `Store.sql` has.

        `start` and `until` are those of `read`. Raises as `read`, and `UnsupportedError` without the extra `sql`.
        """
        try:
            from kafkalite.api.arrow import to_arrow  # noqa: PLC0415  (it needs the extra)
        except ModuleNotFoundError as error:
            raise UnsupportedError(missing_extra("to_arrow()", "sql", error)) from error
        return to_arrow(cast("StoreReader", self._store), self, start, until)

    def _batches(self, partition: int | None, key: K | None, start: Position, until: Until) -> Batches[K, V]:
        self._store._use()
        wanted = self._source(partition, key, start, until)
        return BatchIterator(self._engine, [wanted], follow=until is None, store=self._store)

    def _source(self, partition: int | None, key: K | None, start: Position, until: Until) -> Source:
        """What to read; raises as `read`."""
        engine, state = self._engine, self._state
        raw = None if key is None else self._encoder.raw_key(key)
        if raw is not None and partition is None and engine.current(state).settings["key_index"]:
            partition = self._encoder.partition_of(raw)
        found = source(engine, state, self.key_serde, self.value_serde, partition, start, until)
        return found if raw is None else table.of_key(engine, found, raw)

    def tail(self, n: int = 10) -> Iterator[Record[K, V]]:
        """The last `n` records of each partition, oldest first."""
        if not isinstance(n, int) or n < 0:
            raise ConfigError(f"tail({n!r}) is not valid: give the number of records, 0 or more")
        found = self._bounds()
        return self.read(start={number: max(first, end - n) for number, (first, end) in found.items()})

    def beginning_offsets(self) -> dict[int, int]:
        """The offset of the first record, by partition."""
        return {partition: start for partition, (start, _) in self._bounds().items()}

    def end_offsets(
        self, isolation_level: Literal["read_committed", "read_uncommitted"] = "read_committed"
    ) -> dict[int, int]:
        """The offset after the last visible record, by partition. An open transaction of a Kafka client hides all
        records behind its beginning.
        """
        if isolation_level == "read_uncommitted":
            return self._high_watermarks()
        return {partition: end for partition, (_, end) in self._bounds().items()}

    def delete_records(self, before: Mapping[int, int]) -> None:
        """Remove the records before an offset, for everybody: `{partition: offset}`, as Kafka's DeleteRecords.

        When this returns, nobody can read them, also after a crash. Their offsets are never used again. Disk space is
        freed later, when nothing in a segment is needed any more. Raises `UnknownPartitionError`, and
        `OffsetOutOfRangeError` for an offset behind a partition's end; then nothing is removed.
        """
        self._store._use_to_write()
        state = self._engine.current(self._state)
        check_deletion(self.name, before, log_reader.bounds(self._engine, state, list(before)))
        from kafkalite.storage.maintenance.log_start import remove_before  # noqa: PLC0415  (as above)

        remove_before(self._engine, {state.log_id(partition): offset for partition, offset in before.items()}, state)
        cleaner_of(self._engine).free_space()

    def _bounds(self) -> dict[int, tuple[int, int]]:
        return log_reader.stable_bounds(self._engine, self._state, range(self.partition_count))

    def _high_watermarks(self) -> dict[int, int]:
        """As `end_offsets`, including open transactions and the records after them."""
        found = log_reader.bounds(self._engine, self._state, range(self.partition_count))
        return {partition: end for partition, (_, end) in found.items()}


def check_deletion(name: str, before: Mapping[int, int], bounds: Mapping[int, tuple[int, int]]) -> None:
    """Raise `OffsetOutOfRangeError` unless every offset is between 0 and its partition's end."""
    for partition, (_, end) in bounds.items():
        if type(before[partition]) is not int or not 0 <= before[partition] <= end:
            raise OffsetOutOfRangeError(
                f"records before offset {before[partition]!r} of topic {name!r}, partition {partition} cannot be "
                f"removed: it ends at {end}; give 0 to {end}"
            )


def _given(settings: Mapping[str, Any], dotted: ConfigMapping | None, *, may_be_none: bool) -> dict[str, Any]:
    found = config.given("topic", settings, dotted)
    if not found and not may_be_none:
        raise ConfigError("alter() was given no setting: name at least one, such as retention_ms=…")
    return found


def _expectations(batches: Sequence[tuple[int, Any]], expected: int | None) -> list[int | None]:
    """The expected end offset for each batch of one partition: each batch moves the end."""
    if expected is None:
        return [None] * len(batches)
    expectations: list[int | None] = []
    for _, batch in batches:
        expectations.append(expected)
        expected += batch.count
    return expectations


def _unpickled(
    kind: type[Topic[Any, Any]], store: StoreHandle, name: str, key: BatchSerde[Any], value: BatchSerde[Any]
) -> Topic[Any, Any]:
    store._use()
    return kind(store, store._engine.topic(name), key, value)
