"""Turns users' records into sealed batches: serdes, partitions, sizes, timestamps, columns.

`Topic.append`, `Topic.append_many` and `Producer` share it, so one module decides which records are valid. One C call
checks a whole column; only if that fails, a loop looks for the invalid record.

A topic's partition count is checked per batch, not per record. All threads share its `TopicState`, which is updated
when one of them reads the index. So after another process adds partitions, this process may still route its next record
by the old count.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, repeat
from typing import Any, Final, Generic, TypeVar

from kafkalite.common import calls
from kafkalite.common.operation import NO_RECORD, Expectation
from kafkalite.common.scheduled import new_id
from kafkalite.common.topic_state import TopicState
from kafkalite.config import MAX_RECORD_BYTES, MIB
from kafkalite.errors import (
    ConfigError,
    InvalidRecordError,
    InvalidTimestampError,
    RecordTooLargeError,
    SerializationError,
    UnknownPartitionError,
)
from kafkalite.formats.records import compression, native
from kafkalite.formats.records.envelope import LOG_APPEND_TIME, MAX_BATCH_RECORDS, SealedBatch
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.records.native import NO_HEADERS, HeaderTuple
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.formats.serde import BatchSerde, recorded, serialize_column
from kafkalite.model import Headers, Raw
from kafkalite.scalars import plain
from kafkalite.system import clock

K = TypeVar("K")
V = TypeVar("V")

BATCH_BYTES: Final = MIB
JOINED_VALUES: Final = 4096
"""Up to this many values, joining them counts their bytes in half the time, at the price of a copy."""
INT64_LIMIT: Final = 2**63

_Plan = tuple[dict[str, Any] | None, int, int, int | None]
"""The encoder's `accepting_settings`, `max_message_bytes`, a batch's attributes, and its codec if the topic has one."""


def header_tuple(headers: Headers) -> HeaderTuple:
    """Return headers as stored; raises `SerializationError` unless they are pairs of str and bytes, str or None."""
    if not headers:
        return NO_HEADERS
    pairs = headers.items() if isinstance(headers, Mapping) else headers

    stored = []
    try:
        for pair in pairs:
            name, value = pair
            if type(name) is not str or _has_lone_surrogate(name):
                raise _invalid_header(pair)
            if value is None or type(value) is bytes:
                stored.append((name, value))
            else:
                stored.append((name, _encode_header_value(value, pair)))
    except SerializationError:
        raise
    except (TypeError, ValueError) as error:
        raise SerializationError(
            f"headers={headers!r} are not pairs: pass (str, bytes | str | None) tuples, or a mapping"
        ) from error
    return tuple(stored)


def _encode_header_value(value: object, pair: object) -> bytes:
    # "id" and {"key": ..., "value": ...} unpack into two strings too, but are not a name and a value.
    if not isinstance(pair, (tuple, list)) or not isinstance(value, str) or _has_lone_surrogate(value):
        raise _invalid_header(pair)
    return value.encode()


def _invalid_header(pair: object) -> SerializationError:
    return SerializationError(f"the header {pair!r} is not valid: pass (str, bytes | str | None)")


def _has_lone_surrogate(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return True
    return False


def _valid_timestamp(timestamp_ms: Any) -> int:
    """Check a record's timestamp: milliseconds since 1970 UTC, not negative. Raises `ConfigError`."""
    if type(timestamp_ms) is not int:
        timestamp_ms = plain(timestamp_ms)
    if type(timestamp_ms) is not int or not 0 <= timestamp_ms < INT64_LIMIT:
        raise ConfigError(
            f"timestamp_ms={timestamp_ms!r} is not valid: pass milliseconds since 1970 UTC as an int, 0 or more"
        )
    return timestamp_ms


def checked_column(column: Iterable[V]) -> Iterable[V]:
    """Raise `ConfigError` for a table. Iterating over one yields its columns or their names, not its rows."""
    kind = type(column)
    if kind is not list and (hasattr(kind, "columns") or hasattr(kind, "read_next_batch")):
        raise ConfigError(f"a {kind.__name__} is a table: use topic.append_table(table), which keeps its columns")
    return column


def too_large(state: TopicState, size: int) -> RecordTooLargeError:
    """Return the error for a record of that size."""
    if size > MAX_RECORD_BYTES:
        return RecordTooLargeError(f"a record of {size} bytes exceeds the limit of {MAX_RECORD_BYTES}: split the value")
    return RecordTooLargeError(
        f"a record of {size} bytes exceeds max_message_bytes={state.settings['max_message_bytes']} of topic "
        f"{state.name!r}: increase the limit with topic.alter(max_message_bytes=…), or split the value"
    )


def too_far_ahead(state: TopicState, timestamp_ms: int) -> InvalidTimestampError:
    """Return the error for a timestamp that is further in the future than the topic allows."""
    return InvalidTimestampError(
        f"the timestamp {timestamp_ms} differs from the current time, {clock.now_ms()}, by more than "
        f"message_timestamp_after_max_ms={state.settings['message_timestamp_after_max_ms']} of topic {state.name!r}, "
        "and would delay the expiry of all later records: check the sender's clock, and that it is in milliseconds, "
        "or raise the limit with topic.alter(message_timestamp_after_max_ms=…)"
    )


def missing_key(state: TopicState) -> InvalidRecordError:
    """Return the error for a record without a key in a compacted topic."""
    return InvalidRecordError(
        f"topic {state.name!r} is compacted, so every record needs a key: pass a key, or disable compaction with "
        "topic.alter(cleanup_policy='delete')"
    )


class TopicEncoder(Generic[K, V]):
    """Turns keys and values of one topic into batches. Threads may share it.

    `current` updates the topic's state: another process may have added partitions. `max_block` limits that, in seconds.
    `is_remote` says that it takes a request.
    """

    def __init__(
        self,
        state: TopicState,
        key: BatchSerde[K],
        value: BatchSerde[V],
        current: Callable[[TopicState], TopicState],
        *,
        is_remote: bool = False,
    ) -> None:
        self.state = state
        self._current = current
        self._is_remote = is_remote
        self._past_ms = 0
        """A time that has passed. Timestamps up to it are accepted without reading the clock."""
        self.serialize_key = key.serialize
        self.serialize_value = value.serialize
        self.takes_bytes_as_key = key.is_identity
        self.takes_bytes = value.is_identity
        self.key_serde = key
        self.value_serde = value
        self._key_format = recorded.format_of(key)
        self._value_format = recorded.format_of(value)
        self.has_formats = self._key_format != recorded.RAW or self._value_format != recorded.RAW
        self.accepting_settings: dict[str, Any] | None = None
        """The topic's settings, if they accept both formats. While they are current, no record needs a check."""
        self.partitions = KeyPartitions(state.partition_count)
        self._keyless_partition = 0
        self._is_unused = True
        self._plan: _Plan = self._planned()

    def _planned(self) -> _Plan:
        """Derive the plan for batches from the topic's settings. It is valid until they change."""
        settings = self.state.settings
        attributes = LOG_APPEND_TIME if settings["message_timestamp_type"] == "LogAppendTime" else 0
        codec = {"producer": None, "none": compression.NONE}.get(settings["compression_type"], compression.ZSTD)

        # A plan without settings is never current, so the C module leaves each record to `one`, which checks it.
        accepts_keys = recorded.accepts(settings["key_format"], self._key_format)
        accepts_values = recorded.accepts(settings["value_format"], self._value_format)
        accepting_settings = settings if accepts_keys and accepts_values else None
        self.accepting_settings = accepting_settings
        self._plan = (accepting_settings, self.state.max_record_bytes, attributes, codec)
        return self._plan

    def check_formats(self, keys: Sequence[Raw], values: Sequence[Raw], max_block: float | None = None) -> None:
        """Raise `TopicSettingsError` unless the topic accepts the formats of these serialized keys and values now."""
        if self.accepting_settings is not self.state.settings:
            self._planned()
            self._check_format("key", self._key_format, keys, max_block)
            self._check_format("value", self._value_format, values, max_block)

    def _check_format(self, part: recorded.Part, written: str, column: Sequence[Raw], max_block: float | None) -> None:
        setting = f"{part}_format"
        if recorded.accepts(self.state.settings[setting], written):
            return
        if any(data is not None for data in column):  # a null is the same in every format
            recorded.check_format(self.state.name, part, self._refreshed(max_block).settings[setting], written)

    def check_partition(self, partition: int, max_block: float | None = None) -> None:
        """Raise `UnknownPartitionError` unless the topic has this partition now."""
        try:
            self.state.log_id(partition)
        except UnknownPartitionError:
            self._refreshed(max_block).log_id(partition)

    def check_size(self, size: int, max_block: float | None = None) -> None:
        """Raise `RecordTooLargeError` unless the topic allows a record of this size now."""
        if size > self.state.max_record_bytes and size > self._refreshed(max_block).max_record_bytes:
            raise too_large(self.state, size)

    def checked_timestamp(self, timestamp_ms: Any, due_ms: int | None, max_block: float | None = None) -> int:
        """Return a timestamp as an int, if the topic allows it now. That of a delayed record counts from `due_ms`.

        Raises `ConfigError`, `InvalidTimestampError`.
        """
        if type(timestamp_ms) is int and 0 <= timestamp_ms <= self._past_ms:
            return timestamp_ms

        valid_ms = _valid_timestamp(timestamp_ms)
        self._past_ms = now_ms = clock.now_ms()
        ahead_ms = valid_ms - max(now_ms, due_ms or 0)

        # Another process may have just set `retention_ms`. A broker checks that itself, but a local commit does not.
        state = self.state
        safe_ms = state.max_future_ms if self._is_remote else state.settings["message_timestamp_after_max_ms"]
        if ahead_ms > safe_ms and ahead_ms > self._refreshed(max_block).max_future_ms:
            raise too_far_ahead(state, valid_ms)
        return valid_ms

    def refuse_missing_key(self, max_block: float | None = None) -> None:
        """Raise `InvalidRecordError` if records need a key now."""
        if self.state.is_compacted and self._refreshed(max_block).is_compacted:
            raise missing_key(self.state)

    def _refresh_partitions(self) -> None:
        """Before the first record: while the topic is empty, another process may choose the number of partitions."""
        self._refreshed()
        self._is_unused = False

    def _refreshed(self, max_block: float | None = None) -> TopicState:
        """Refresh the topic's state before rejecting a record, since another process may have changed a setting."""
        if max_block is None:
            return self._current(self.state)
        return calls.within(clock.Deadline(max_block), self._current, self.state)

    def partition_of(self, key: bytes) -> int:
        """Return the partition that Kafka's default partitioner assigns to the key."""
        if self.partitions.partition_count != self.state.partition_count:
            self.partitions = KeyPartitions(self.state.partition_count)
        return self.partitions[key]

    def key_partitions(self) -> KeyPartitions:
        """Return the partitions of keys, for the current number of partitions."""
        self.partition_of(b"")
        return self.partitions

    def next_keyless_partition(self) -> int:
        """Return the partition for records without a key: the next one for each batch."""
        count = self.state.partition_count
        if count == 1:
            return 0
        self._keyless_partition = turn = (self._keyless_partition + 1) % count
        return turn

    def one(
        self,
        raw: Raw,
        raw_key: Raw,
        partition: int | None,
        headers: Headers,
        timestamp_ms: int | None,
        expected: int | None,
        due_ms: int | None = None,
    ) -> tuple[int, SealedBatch]:
        """Return a batch of one serialized record, and its partition."""
        state = self.state
        settings, max_bytes, attributes, codec = self._plan
        if settings is not state.settings:
            self.check_formats((raw_key,), (raw,))
            settings, max_bytes, attributes, codec = self._planned()
        if expected is not None:
            self.check_expected(expected, partition)
        size, pairs = len(raw or b"") + len(raw_key or b""), None
        if raw_key is None and state.is_compacted:
            self.refuse_missing_key()
        if headers:
            pairs = header_tuple(headers)
            size = record_size(raw_key, raw, pairs)
        if size > max_bytes:
            self.check_size(size)
        if partition is not None:
            self.check_partition(partition)
        elif raw_key is not None:
            if self._is_unused:
                self._refresh_partitions()
            partition = self.partition_of(raw_key)
        else:
            partition = self.next_keyless_partition()
        if timestamp_ms is None:
            timestamp_ms = clock.wall_ns() // 1_000_000
        else:
            timestamp_ms = self.checked_timestamp(timestamp_ms, due_ms)
            if attributes:
                timestamp_ms = clock.now_ms()
        return partition, native.encode_one(raw, raw_key, timestamp_ms, pairs, attributes, codec or compression.NONE)

    def check_expected(self, expected: Any, partition: int | None) -> None:
        if type(expected) is not int or expected < 0:
            raise ConfigError(f"expected_end_offset={expected!r} is not valid: pass an offset, 0 or more")
        if partition is None and self.state.partition_count > 1:
            raise ConfigError("expected_end_offset= applies to one partition: pass partition= as well")

    def raw_key(self, key: K | None) -> bytes:
        """Return a key as bytes; raises `SerializationError`, and `ConfigError` for null."""
        raw = None if key is None else self.serialize_key(key)
        if raw is None:
            raise ConfigError(f"key={key!r} is null and cannot be looked up: pass a key, and skip records without one")
        return raw

    def expectation(self, log_id: int, keys: Iterable[K | None] | None, offset: int) -> Expectation:
        """Return the commit's precondition on the single key of its records; raise `ConfigError` if it is invalid."""
        raw = {None if key is None else self.serialize_key(key) for key in keys or (None,)}
        return self.raw_expectation(log_id, raw.pop() if len(raw) == 1 else None, offset)

    def raw_expectation(self, log_id: int, key: Raw, offset: int) -> Expectation:
        """`expectation` for a serialized key."""
        if type(offset) is not int or offset < NO_RECORD:
            raise ConfigError(
                f"expected_key_offset={offset!r} is not valid: pass the offset of the key's last record, -1 for none"
            )
        if key is None:
            raise ConfigError("expected_key_offset= applies to one key: pass key=, or keys= that are all the same")
        return Expectation(self.state, log_id, key, offset)

    def expectations_without_records(
        self, partition: int | None, end_offset: int | None, key_offset: int | None
    ) -> list[Expectation]:
        """Return the preconditions of an append without records, which has no batch to carry them."""
        if key_offset is not None:
            raise ConfigError(
                "expected_key_offset= takes its key from the records, and there are none: omit it, or read the key "
                "with get() in a transaction, whose commit checks it"
            )
        return (
            [] if end_offset is None else [Expectation(self.state, self.state.log_id(partition or 0), None, end_offset)]
        )

    def seal(self, columns: "RawColumns", codec: int = compression.NONE) -> SealedBatch:
        """Seal columns with the compression and timestamp type configured for the topic."""
        settings, _, attributes, forced = self._plan
        if settings is not self.state.settings:
            _, _, attributes, forced = self._planned()
        stamps = () if attributes else columns.stamps or ()
        base = stamps[0] if stamps else clock.now_ms()
        return native.encode(
            columns.values,
            keys=columns.keys,
            base_timestamp=base,
            timestamp_deltas=None if stamps.count(base) == len(stamps) else [stamp - base for stamp in stamps],
            headers=columns.headers,
            codec=codec if forced is None else forced,
            attributes=attributes,
            append_time_ms=clock.now_ms() if base < 0 else None,
        )

    def seal_one(self, value: Raw, key: Raw, timestamp_ms: int, headers: HeaderTuple | None, codec: int) -> SealedBatch:
        """`seal` for one record with a valid timestamp."""
        _, _, attributes, forced = plan if (plan := self._plan)[0] is self.state.settings else self._planned()
        stamp = clock.now_ms() if attributes else timestamp_ms
        return native.encode_one(value, key, stamp, headers or None, attributes, codec if forced is None else forced)

    def many(
        self,
        values: Iterable[V],
        keys: Iterable[K | None] | None,
        partition: int | None,
        headers: Iterable[Headers] | None,
        timestamps_ms: Iterable[int] | None,
        expected: int | None,
        due_ms: int | None = None,
    ) -> list[tuple[int, SealedBatch, Sequence[bytes]]]:
        """Return batches of at most about 1 MiB, with their partitions and schedule ids, in the records' order."""
        if expected is not None:
            self.check_expected(expected, partition)
        if self._is_unused:
            self._refresh_partitions()
        if partition is not None:
            self.check_partition(partition)
        elif self.state.partition_count == 1:
            partition = 0
        is_plain = keys is None and headers is None and timestamps_ms is None and due_ms is None
        if is_plain and partition is not None and not self.state.is_compacted:
            values = values if isinstance(values, list | tuple) else list(checked_column(values))
            batch = self._plain_bytes(values)
            if batch is not None:
                return [(partition, batch, ())]
        columns = self.columns(values, keys, headers, timestamps_ms, due_ms)
        if not columns.values:
            return []
        return [
            (number, self.seal(some), some.schedule_ids)
            for number, part in self.by_partition(columns, partition)
            for some in part.split(BATCH_BYTES)
        ]

    def _plain_bytes(self, values: Sequence[Any]) -> SealedBatch | None:
        """Seal values if all of them are bytes and fit into one batch; None for any others.

        The calls that copy the column also check it, without inspecting each type: `join` takes only buffers, and of
        these msgpack takes only bytes, bytearray and memoryview.
        """
        count = len(values)
        if not (self.takes_bytes and 0 < count <= JOINED_VALUES and type(values[0]) is bytes):
            return None
        max_bytes = min(self.state.max_record_bytes, BATCH_BYTES)
        if len(values[0]) * count > max_bytes:  # probably too many; copying them to find out would be slow
            return None
        try:
            return self.seal(RawColumns(values)) if len(b"".join(values)) <= max_bytes else None
        except TypeError:
            return None

    def columns(
        self,
        values: Iterable[V],
        keys: Iterable[K | None] | None = None,
        headers: Iterable[Headers] | None = None,
        timestamps_ms: Iterable[int] | None = None,
        due_ms: int | None = None,
        *,
        validate: bool = True,
        first: int = 0,
        max_block: float | None = None,
    ) -> "RawColumns":
        """Serialize and check whole columns; raises the error of the first invalid record, counting from `first`.

        With `due_ms`, the records get schedule ids. Unless it is 0, their timestamp defaults to it.
        """
        given = values if isinstance(values, list | tuple) else list(checked_column(values))
        count = len(given)
        raw = serialize_column(self.value_serde, given, "values", first)
        raw_keys = None
        if keys is not None:
            raw_keys = serialize_column(self.key_serde, _column_of_length(keys, count, "keys"), "keys", first)
        self.check_formats(raw_keys or (), raw, max_block)
        if validate and count and self.state.is_compacted and (raw_keys is None or None in raw_keys):
            self.refuse_missing_key(max_block)
        pairs = None if headers is None else [header_tuple(one) for one in _column_of_length(headers, count, "headers")]
        stamps = None if timestamps_ms is None else _column_of_length(timestamps_ms, count, "timestamps_ms")
        if stamps is None and due_ms and count:
            stamps = [due_ms] * count
        ids = () if due_ms is None else sorted(new_id(due_ms) for _ in raw)  # see `in_sent_order`
        columns = RawColumns(raw, raw_keys, pairs, stamps, ids)
        if not validate and (stamps is None or _are_timestamps(stamps, -INT64_LIMIT)):
            return columns
        if stamps and not _are_timestamps(stamps, 0):
            columns.stamps = list(map(_valid_timestamp, stamps))
        if columns.stamps:
            self.checked_timestamp(max(columns.stamps), due_ms, max_block)
        for size in columns.sizes_over(self.state.max_record_bytes):
            self.check_size(size, max_block)
        return columns

    def by_partition(self, columns: "RawColumns", partition: int | None) -> "list[tuple[int, RawColumns]]":
        """Split columns by partition; records keep their order."""
        count = self.state.partition_count
        if partition is not None:
            return [(partition, columns)]
        if count == 1:
            return [(0, columns)]
        if columns.keys is None:
            return [
                (self.next_keyless_partition(), part)
                for part in columns.split(max(1, min(BATCH_BYTES, columns.size // count)))
            ]
        keyless = self.next_keyless_partition()
        partitions = self.key_partitions()
        places: dict[int, list[int]] = {}
        for number, key in enumerate(columns.keys):
            places.setdefault(keyless if key is None else partitions[key], []).append(number)
        return [(number, columns.pick(chosen)) for number, chosen in places.items()]


class RawColumns:
    """Records as columns of bytes, not yet batched."""

    __slots__ = ("_size", "headers", "keys", "schedule_ids", "stamps", "values")

    def __init__(
        self,
        values: Sequence[bytes | None],
        keys: Sequence[bytes | None] | None = None,
        headers: Sequence[HeaderTuple] | None = None,
        stamps: Sequence[int] | None = None,
        schedule_ids: Sequence[bytes] = (),
    ) -> None:
        self.values = values
        self.keys = keys
        self.headers = headers if headers and any(headers) else None
        self.stamps = stamps
        self.schedule_ids = schedule_ids
        self._size = -1

    @property
    def size(self) -> int:
        """The size of all records, counted on first use."""
        if self._size < 0:
            self._size = _bytes_of(self.values) + (_bytes_of(self.keys) if self.keys else 0)
            if self.headers:
                self._size += record_size(None, None, chain.from_iterable(self.headers))
        return self._size

    def sizes_over(self, max_bytes: int) -> Iterator[int]:
        """Yield the sizes of the records that have more than `max_bytes` bytes."""
        for _, key, value, headers in self.rows() if self.size > max_bytes else ():
            if (size := record_size(key, value, headers)) > max_bytes:
                yield size

    def rows(self) -> Iterator[tuple[int, bytes | None, bytes | None, HeaderTuple]]:
        """Yield timestamp (0 if the batch is to get one), key, value and headers of each record."""
        return zip(
            self.stamps or repeat(0), self.keys or repeat(None), self.values, self.headers or repeat(NO_HEADERS),
            strict=False,
        )  # fmt: skip

    def pick(self, chosen: Sequence[int]) -> "RawColumns":
        """Return the records at these indexes."""
        return RawColumns(
            [self.values[number] for number in chosen],
            [self.keys[number] for number in chosen] if self.keys else None,
            [self.headers[number] for number in chosen] if self.headers else None,
            [self.stamps[number] for number in chosen] if self.stamps else None,
            [self.schedule_ids[number] for number in chosen] if self.schedule_ids else (),
        )

    def split(self, batch_bytes: int) -> "list[RawColumns]":
        """Split the columns into runs of about `batch_bytes` each, with at most `MAX_BATCH_RECORDS` records."""
        count = len(self.values)
        runs = max(1, -(-self.size // max(batch_bytes, 1)), -(-count // MAX_BATCH_RECORDS))
        length = max(1, -(-count // runs))
        if length >= count:
            return [self]
        return [self.slice(at, at + length) for at in range(0, count, length)]

    def slice(self, start: int, end: int) -> "RawColumns":
        """Return the records in the index range [start, end)."""
        return RawColumns(
            self.values[start:end],
            self.keys[start:end] if self.keys else None,
            self.headers[start:end] if self.headers else None,
            self.stamps[start:end] if self.stamps else None,
            self.schedule_ids[start:end],
        )


def _are_timestamps(numbers: Sequence[Any], minimum: int) -> bool:
    return set(map(type, numbers)) == {int} and min(numbers) >= minimum and max(numbers) < INT64_LIMIT


def _bytes_of(column: Sequence[bytes | None]) -> int:
    """Return the size of a column's values; nulls count as 0."""
    try:
        if len(column) <= JOINED_VALUES:
            return len(b"".join(column))  # type: ignore[arg-type]
        return sum(map(len, column))  # type: ignore[arg-type]  # a null raises, which is rare
    except TypeError:
        return sum(map(len, filter(None, column)))


def _column_of_length(column: Iterable[Any], count: int, name: str) -> list[Any]:
    """Return a column as a list, which must have one entry for each value."""
    found = list(islice(checked_column(column), count + 1))
    if len(found) != count:
        more = "more" if len(found) > count else len(found)
        raise ConfigError(f"{name}= has {more} entries for {count} values: pass one per value, which may be None")
    return found
