"""Topic: appending to and reading from one topic of a store.

A handle has the topic's name, its state in the catalogue, and serdes. Serdes belong to the handle: they are neither
stored nor compared. A handle is cheap to create, works in a forked child, and can be pickled for a spawned one. Threads
may share it.
"""

import base64
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, Unpack, cast

from kafkalite import config as config_table
from kafkalite.api.batches import Batches, RecordBatch, decode_records
from kafkalite.api.handle import DEFAULT_TIMEOUT, Owner
from kafkalite.api.positions import resolve_range, tail_offsets
from kafkalite.backend import Backend, Commit, Reader, Source
from kafkalite.config import ConfigMapping, TopicSettings
from kafkalite.errors import ConfigError, OffsetOutOfRangeError, UnsupportedError, missing_extra
from kafkalite.formats.serde import BatchSerde
from kafkalite.model import Headers, Position, Record, RecordMetadata, Until
from kafkalite.storage.catalogue import TopicState, check_partitions
from kafkalite.storage.commit import Append
from kafkalite.storage.encoder import TopicEncoder
from kafkalite.system import lifecycle
from kafkalite.system.clock import check_timeout
from kafkalite.system.wakeup import Wait

if TYPE_CHECKING:
    import pyarrow as pa

    from kafkalite.formats.tables.readers import StoreReader

K = TypeVar("K")
V = TypeVar("V")

_new = tuple.__new__


@lifecycle.guarded()
class Topic(Generic[K, V]):
    """A topic of a store, from `Store.topic`."""

    def __init__(self, store: Owner, state: TopicState, key: BatchSerde[K], value: BatchSerde[V]) -> None:
        self._store = store
        self._handle = store._handle
        self._backend = store._handle.backend
        self._state = state
        self.name = state.name
        self.key_serde = key
        self.value_serde = value
        self._encoder: TopicEncoder[K, V] = TopicEncoder(state, key, value, partial(_current, self._backend))

    def __repr__(self) -> str:
        return f"<Topic {self.name!r}, {self._state.partition_count} partitions, of {self._store!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, (self._store, self.name, self.key_serde, self.value_serde)

    @property
    def partition_count(self) -> int:
        """How many partitions there are now. They are numbered from 0."""
        return self._now().partition_count

    def _now(self) -> TopicState:
        self._handle.use()
        return self._backend.topics.current(self._state)

    @property
    def topic_id(self) -> str:
        """Kafka's topic id (KIP-516), in base64. A topic that is deleted and created again gets a new one."""
        return base64.urlsafe_b64encode(self._state.topic_id).decode().rstrip("=")

    @property
    def settings(self) -> Mapping[str, Any]:
        """The topic's current settings, by Kafka's names with `_` for `.`."""
        self._handle.use()
        return self._backend.topics.settings(self._state)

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
        self._handle.use_to_write()
        if partitions is not None:
            check_partitions(partitions)
        wanted = _given(settings, config, may_be_none=partitions is not None)
        self._backend.topics.validate(wanted)
        state = self._now()
        config_table.check_topic(state.settings | wanted)
        if partitions is not None:
            state.missing(partitions)  # raises InvalidPartitionsError
        self._backend.topics.alter(state, wanted, partitions)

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
        self._handle.use_to_write()
        check_partitions(partitions)
        self._backend.topics.repartition(self._state, partitions, progress)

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
        self._handle.use_to_write()
        commit, partition = self._one(
            value, key, partition, headers, timestamp_ms, expected_end_offset, expected_key_offset
        )
        self._handle.writer.commit_all((commit,), DEFAULT_TIMEOUT)
        return self._metadata(commit, partition)

    def _one(
        self,
        value: V,
        key: K | None,
        partition: int | None,
        headers: Headers,
        timestamp_ms: int | None,
        expected_end_offset: int | None,
        expected_key_offset: int | None,
    ) -> tuple[Commit, int]:
        """Validate the arguments of `append`. Return its commit, and the record's partition."""
        state = self._state
        if self._backend.is_remote:
            self._backend.topics.recent(state)
        log_ids = state.log_ids
        partition, batch = self._encoder.one(value, key, partition, headers, timestamp_ms, expected_end_offset)
        log_id = log_ids[partition] if partition < len(log_ids) else state.log_ids[partition]  # see `chosen_log`
        commit = Commit((_new(Append, (log_id, batch, state, expected_end_offset)),))
        if expected_key_offset is not None:
            commit.expectations = (self._encoder.expectation(log_id, (key,), expected_key_offset),)
        return commit, partition

    def _metadata(self, commit: Commit, partition: int) -> RecordMetadata:
        """Return the outcome of an `append`, or raise its error."""
        if commit.error is not None:
            raise commit.error
        append = commit.appends[0]
        if commit.is_moved:
            partition = self._state.log_ids.index(append.log_id)
        return _new(RecordMetadata, (self.name, partition, commit.offsets[0], append[1][7]))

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
        self._handle.use_to_write()
        commit = self._many(values, keys, partition, timestamps_ms, headers, expected_end_offset, expected_key_offset)
        if commit.appends:
            self._handle.writer.commit_all((commit,), DEFAULT_TIMEOUT)
        return self._ranges(commit)

    def _many(
        self,
        values: Iterable[V],
        keys: Iterable[K | None] | None,
        partition: int | None,
        timestamps_ms: Iterable[int] | None,
        headers: Iterable[Headers] | None,
        expected_end_offset: int | None,
        expected_key_offset: int | None,
    ) -> Commit:
        """Validate the arguments of `append_many`, and return its commit."""
        keys = keys if expected_key_offset is None or keys is None else list(keys)
        state = self._state
        if self._backend.is_remote:
            self._backend.topics.recent(state)
        log_ids = state.log_ids
        appends = []
        expected = expected_end_offset
        for number, batch in self._encoder.many(values, keys, partition, headers, timestamps_ms, expected):
            appends.append(Append(state.chosen_log(log_ids, number), batch, state, expected))
            expected = None if expected is None else expected + batch.count
        commit = Commit(appends)
        if expected_key_offset is not None and appends:
            commit.expectations = (self._encoder.expectation(appends[0].log_id, keys, expected_key_offset),)
        return commit

    def _ranges(self, commit: Commit) -> dict[int, range]:
        """Return the outcome of an `append_many`, or raise its error."""
        if commit.error is not None:
            raise commit.error
        log_ids = self._state.log_ids
        ranges: dict[int, range] = {}
        for index, append in enumerate(commit.appends):
            number, offsets = log_ids.index(append.log_id), commit.offsets_of(index)
            ranges[number] = range(ranges[number].start if number in ranges else offsets[0], offsets[-1] + 1)
        return ranges

    # Reading

    def get(self, key: K, *, partition: int | None = None) -> Record[K, V] | None:
        """The last record of a key, or None: there is none, or its value is null, which deletes the key.

        For a topic with `key_index=True`. The key is looked for in the partition it belongs to; give `partition` if its
        sender did. Raises `TopicSettingsError` without the index, `DeserializationError`, `UnknownTopicError`.
        """
        self._handle.use()
        encoder = self._encoder
        raw_key = encoder.raw_key(key)
        if partition is not None:
            encoder.check_partition(partition)
        partition_of = encoder.partition_of if partition is None else lambda _: partition
        found = self._backend.get(self._whole(), raw_key, partition_of)
        return None if found is None else next(decode_records(found))

    def items(self) -> Iterator[Record[K, V]]:
        """The last record of each key, as of the call, without keys whose last value is null: the topic as a table.

        For a topic with `key_index=True`. Takes memory for each key, none for the values. Raises as `get` and `read`.
        """
        return Batches[K, V](self._table_reader(), self._store).records()

    def _table_reader(self) -> Reader:
        self._handle.use()
        return self._backend.table_reader(self._whole())

    def _whole(self) -> Source:
        return Source(self._state, self.key_serde, self.value_serde)

    def read(
        self,
        partition: int | None = None,
        *,
        key: K | None = None,
        start: Position = "earliest",
        until: Until = "end",
        timeout: float | None = None,
    ) -> Iterator[Record[K, V]]:
        """Records of one partition, or of all, from `start` until `until` (exclusive).

        Records are in order within a partition; partitions take turns by batch. `until="end"` ends at what is visible
        when this is called. `until=None` follows the topic without end, and sleeps while there is nothing new. Raises
        `OffsetOutOfRangeError`, `ConfigError` at the call; while iterating `DeserializationError` in place of a record
        (the next `next()` continues behind it), `OffsetOutOfRangeError`, `CorruptRecordError`, `ClosedError`.

        With `key`, gives only the records of that key. All partitions are searched for them; with `key_index=True` only
        the key's own partition, up to the key's last record.

        With `until=None`, `timeout` ends the iteration after that many seconds without a record. It can be resumed.
        """
        check_timeout(timeout)
        return Batches[K, V](self._reader(partition, key, start, until), self._store, timeout).records()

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
        check_timeout(timeout)
        return Batches(self._reader(partition, key, start, until), self._store, timeout)

    def _reader(
        self, partition: int | None, key: K | None, start: Position, until: Until, wait: Wait | None = None
    ) -> Reader:
        return self._backend.reader([self._source(partition, key, start, until)], follow=until is None, wait=wait)

    def _source(self, partition: int | None, key: K | None, start: Position, until: Until) -> Source:
        """Validate the arguments of `read`, and resolve them to offsets."""
        state = self._now()
        raw_key = None if key is None else self._encoder.raw_key(key)
        if raw_key is not None and partition is None and state.settings["key_index"]:
            partition = self._encoder.partition_of(raw_key)
        if partition is not None:
            state.log_id(partition)  # raises UnknownPartitionError
        partitions = range(state.partition_count) if partition is None else [partition]
        ranges = resolve_range(state, partitions, start, until, self._backend.topics)
        grows = until is None and partition is None and not isinstance(start, Mapping)
        return Source(state, self.key_serde, self.value_serde, ranges, grows, raw_key)

    def to_arrow(self, *, start: Position = "earliest", until: Until = "end") -> "pa.RecordBatchReader":
        """The topic's records as a stream of Arrow, with the columns that `Store.sql` has.

        `start` and `until` are those of `read`. Raises as `read`, and `UnsupportedError` without the extra `sql`.
        """
        try:
            from kafkalite.api.arrow import to_arrow  # noqa: PLC0415  (it needs the extra)
        except ModuleNotFoundError as error:
            raise UnsupportedError(missing_extra("to_arrow()", "sql", error)) from error
        return to_arrow(cast("StoreReader", self._store), self, start, until)

    def tail(self, n: int = 10) -> Iterator[Record[K, V]]:
        """The last `n` records of each partition, oldest first."""
        _check_tail(n)
        return Batches[K, V](self._tail_reader(n), self._store).records()

    def _tail_reader(self, n: int) -> Reader:
        ranges = tail_offsets(self._backend, self._whole(), dict.fromkeys(range(self.partition_count), n))
        return self._backend.reader([self._whole()._replace(ranges=list(ranges.values()))], follow=False, wait=None)

    def beginning_offsets(self) -> dict[int, int]:
        """The offset of the first record, by partition."""
        found = self._backend.topics.bounds(self._state, range(self.partition_count))
        return {partition: start for partition, (start, _) in found.items()}

    def end_offsets(
        self, *, isolation_level: Literal["read_committed", "read_uncommitted"] = "read_committed"
    ) -> dict[int, int]:
        """The offset after the last visible record, by partition. An open transaction of a Kafka client hides all
        records behind its beginning.
        """
        config_table.SETTINGS["group"]["isolation_level"].check(isolation_level)
        topics = self._backend.topics
        bounds = topics.stable_bounds if isolation_level == "read_committed" else topics.bounds
        return {partition: end for partition, (_, end) in bounds(self._state, range(self.partition_count)).items()}

    def delete_records(self, before: Mapping[int, int]) -> None:
        """Remove the records before an offset, for everybody: `{partition: offset}`, as Kafka's DeleteRecords.

        When this returns, nobody can read them, also after a crash. Their offsets are never used again. Disk space is
        freed later, when nothing in a segment is needed any more. Raises `UnknownPartitionError`, and
        `OffsetOutOfRangeError` for an offset behind a partition's end; then nothing is removed.
        """
        self._handle.use_to_write()
        if not isinstance(before, Mapping):
            raise ConfigError(f"before={before!r} is not valid: pass a mapping of partition to offset")
        state = self._now()
        for partition in before:
            state.log_id(partition)  # raises UnknownPartitionError
        _check_deletion(self.name, before, self._backend.topics.bounds(state, list(before)))
        if before:
            self._backend.topics.delete_records(state, before)


@lifecycle.call
def _current(backend: Backend, state: TopicState) -> TopicState:
    """Refresh a topic's state. `Producer.send` gets here without being a call itself."""
    return backend.topics.current(state)


def encoder_of(topic: object, backend: Backend) -> TopicEncoder[Any, Any]:
    """Return the encoder of a topic of this store. Raises `ConfigError` for anything else."""
    if not isinstance(topic, Topic) or topic._backend.identity is not backend.identity:
        raise ConfigError(f"topic={topic!r} is not valid: give a Topic of this store, or the name of one")
    return topic._encoder


def _check_tail(n: int) -> None:
    if type(n) is not int or n < 0:
        raise ConfigError(f"tail({n!r}) is not valid: give the number of records, 0 or more")


def _check_deletion(name: str, before: Mapping[int, int], bounds: Mapping[int, tuple[int, int]]) -> None:
    """Raise `OffsetOutOfRangeError` unless every offset is between 0 and its partition's end."""
    for partition, (_, end) in bounds.items():
        if type(before[partition]) is not int or not 0 <= before[partition] <= end:
            raise OffsetOutOfRangeError(
                f"records before offset {before[partition]!r} of topic {name!r}, partition {partition} cannot be "
                f"removed: it ends at {end}; give 0 to {end}"
            )


def _given(settings: Mapping[str, Any], dotted: ConfigMapping | None, *, may_be_none: bool) -> dict[str, Any]:
    found = config_table.given("topic", settings, dotted)
    if not found and not may_be_none:
        raise ConfigError("alter() was given no setting: name at least one, such as retention_ms=…")
    return found


def _unpickled(store: Owner, name: str, key: BatchSerde[Any], value: BatchSerde[Any]) -> Topic[Any, Any]:
    store._handle.use()
    return Topic(store, store._handle.backend.topics.get(name), key, value)
