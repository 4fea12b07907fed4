"""Chooses and opens the reader for a read of a topic, and says what its records depend on (`api.checked_reads`).

A `wait` of None lets a reader sleep. asyncio passes its own, which leaves the waiting to the event loop.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from types import EllipsisType
from typing import Any, NamedTuple, TypeGuard

from kafkalite.api.checked_reads import (
    Extent,
    FollowerExtent,
    KeyExtent,
    OpenRead,
    ScanExtent,
)
from kafkalite.api.following import KeyFollower
from kafkalite.api.handle import TopicHandle
from kafkalite.api.history import KeyReader
from kafkalite.api.key_list import KeyListReader
from kafkalite.api.periods import PassReader, Period, PeriodReader, passes_before, period_of
from kafkalite.api.positions import (
    catching_up,
    open_reader,
    resolve_range,
)
from kafkalite.api.reverse import FIRST_KEY_RECORDS, KeyWindow, ReverseReader, scan_windows
from kafkalite.api.tail import TailSearch
from kafkalite.backend import calls
from kafkalite.backend.protocols import Backend, KeyRange, Range, ReadBounds, Reader, Source
from kafkalite.config import INT64_MAX
from kafkalite.errors import (
    ConfigError,
    TopicSettingsError,
)
from kafkalite.model import (
    Position,
    Until,
)
from kafkalite.system import lifecycle
from kafkalite.system.clock import check_timeout
from kafkalite.system.wakeup import Wait

_new_tuple = tuple.__new__
"""Creates a named tuple from all its fields, without the cost of its constructor. For hot paths."""


def open_table(topic: TopicHandle) -> OpenRead:
    """Open the reader of `items`."""
    (extent,) = whole_topics([topic])
    reader = topic._backend.table_reader(Source(topic._state, topic.key_serde, topic.value_serde, extent.ranges))
    return OpenRead(reader, [extent])


def whole_topics(topics: Sequence[TopicHandle]) -> list[ScanExtent]:
    """Return what a scan of each of these topics would cover, from one snapshot. This stores no sends."""
    by_topic, position = topics[0]._backend.topics.read_bounds([topic._current_state() for topic in topics])
    extents = []
    for topic in topics:
        ranges = [_new_tuple(Range, (partition, *bounds)) for partition, bounds in by_topic[topic.name].items()]
        extents.append(ScanExtent(topic, ranges, position, len(ranges)))
    return extents


def open_keys(topic: TopicHandle, prefix: str | bytes | None) -> OpenRead:
    """Open the reader of `keys`."""
    topic._handle.check_open()
    raw_prefix = b"" if prefix is None else topic._encoder.raw_key(prefix)
    reader = KeyListReader(topic, raw_prefix)
    return OpenRead(reader, [reader.extent])


class ReadRequest(NamedTuple):
    """The arguments of `read` and `batches`."""

    partition: int | None
    key: Any
    start: Position
    until: Until
    timeout: float | None
    reverse: bool = False

    def checked_key(self) -> Any:
        """Raise `ConfigError` for what is wrong in any topic. Return the key to read, or None for all keys."""
        key = key_filter(self.key)
        check_timeout(self.timeout)
        if type(self.reverse) is not bool:
            raise ConfigError(f"reverse={self.reverse!r} is not valid: pass True or False")
        if self.reverse and self.until is None:
            raise ConfigError(
                "reverse=True cannot follow a topic, because it starts at the end: omit until=None, or omit reverse"
            )
        return key


def open_read(topic: TopicHandle, request: ReadRequest, wait: Wait | None) -> OpenRead:
    """Choose and open the reader for the arguments of `read`."""
    key = request.checked_key()
    partition, _, start, until, timeout, reverse = request
    if timeout is not None and until is None and topic._backend.is_remote:
        # The timeout also limits the requests that opening a remote reader makes.
        return calls.patiently(timeout, open_read, topic, request._replace(timeout=None), wait)

    open_offsets = _open_reversed if reverse else _open_offsets
    period = period_of(start, until, has_key=key is not None)
    if period is None:
        return open_offsets(topic, partition, key, start, until, wait)

    if not period.has_end:
        read = open_offsets(topic, partition, key, start, period.until, wait)
        return read._replace(reader=PeriodReader(read.reader, period.timestamps_ms, wait))

    source, extents = resolve_scan(topic, partition, key, start, period.until)
    if reverse:
        reader = _reversed_passes(topic._backend, source, start, period, wait)
    else:
        reader = _forward_passes(topic._backend, [source], start, period, wait)
    return OpenRead(PeriodReader(reader, period.timestamps_ms, wait), extents)


def _forward_passes(
    backend: Backend, sources: Sequence[Source], start: Position, period: Period, wait: Wait | None
) -> Reader:
    """Return a reader of those parts of the sources that may have records before the end of a period."""
    passes = passes_before(backend.topics, sources, period.timestamps_ms.stop)

    def open_pass(parts: list[Source]) -> Reader:
        if len(parts) != 1 or not _is_indexed_key(parts[0]):
            return backend.reader(parts, follow=False, wait=wait)
        (source,) = parts
        assert source.only_key is not None
        ((partition, first_offset, end),) = source.ranges
        # "earliest" is left open, because retention may have moved it since.
        start_offset = None if start == "earliest" and parts is passes[0] else first_offset
        return KeyReader(backend, source, KeyRange(source.only_key, lambda _: partition, start_offset, end))

    reader = PassReader(passes, open_pass)
    if period.until == "end":
        return catching_up(backend, reader, sources, wait)
    return reader


def _reversed_passes(backend: Backend, source: Source, start: Position, period: Period, wait: Wait | None) -> Reader:
    """Like `_forward_passes`, for a reader that returns the newest records first."""
    passes = passes_before(backend.topics, [source], period.timestamps_ms.stop)
    needs_start = _is_offset(start) or isinstance(start, Mapping)
    read_ends = {partition: end for partition, _, end in source.ranges}

    def open_pass(parts: list[Source]) -> Reader:
        (part,) = parts
        if _is_indexed_key(part):
            assert part.only_key is not None
            ((partition, first_offset, end),) = part.ranges
            key_window = KeyWindow(part, part.only_key, partition, first_offset, end or 0, FIRST_KEY_RECORDS)
            return ReverseReader(backend, [key_window], wait, needs_start=needs_start)

        windows = scan_windows(backend, part, "latest")
        if period.until == "end" and parts is passes[0]:
            # The pass that is read last finds out whether compaction has overtaken the whole read.
            windows = [window._replace(read_end=read_ends[window.partition]) for window in windows]
        return ReverseReader(backend, windows, wait, needs_start=needs_start)

    return PassReader(passes[::-1], open_pass)


def _is_indexed_key(source: Source) -> bool:
    """Return whether a source has offsets to read, and the key index can find its records there."""
    return source.only_key is not None and bool(source.ranges) and source.topic.settings["key_index"]


def _open_offsets(
    topic: TopicHandle, partition: int | None, key: object, start: Position, until: Until, wait: Wait | None
) -> OpenRead:
    """Open a reader of the records between two positions, whatever their timestamps."""
    # The most common read of a key needs only one lookup, because it has no position to resolve.
    if key is not None and partition is None and until == "end":
        start_offset = start if type(start) is int and start >= 0 else None
        if start_offset is not None or start == "earliest":
            history = _try_open_history(topic, key, start_offset)
            if history is not None:
                return OpenRead(_history_to_end(topic, history, wait), [KeyExtent(topic, key, None, history.page)])

    source, extents = resolve_scan(topic, partition, key, start, until)
    if source.only_key is None or not source.ranges:
        return OpenRead(open_reader(topic._backend, [source], until, wait), extents)

    # Without an index, only a scan can find the key. Followers of keys share one.
    if not source.topic.settings["key_index"]:
        if until is None:
            return OpenRead(KeyFollower(topic._handle, source, wait), extents)
        if until == "end":
            extents = [KeyExtent(topic, key, partition, None)]
        return OpenRead(open_reader(topic._backend, [source], until, wait), extents)

    # An indexed key is in one partition. "earliest" and "end" are left open, so that the first page of the history
    # resolves them in the same snapshot as its records.
    (offsets,) = source.ranges
    start_offset = None if start == "earliest" else offsets.start
    end_offset = None if until == "end" else offsets.end
    key_range = KeyRange(source.only_key, partition_of=lambda _: offsets.partition, start=start_offset, end=end_offset)
    history = KeyReader(topic._backend, source, key_range)

    if until == "end":
        return OpenRead(_history_to_end(topic, history, wait), [KeyExtent(topic, key, partition, history.page, start)])
    if until is None:
        partition_of = topic._encoder.partition_of if partition is None else None
        return OpenRead(KeyFollower(topic._handle, source, wait, history, partition_of), extents)
    return OpenRead(history, extents)


def _open_reversed(
    topic: TopicHandle, partition: int | None, key: object, start: Position, until: Until, wait: Wait | None
) -> OpenRead:
    """Like `_open_offsets`, for a reader that returns the newest records first."""
    history = None
    extents: list[Extent] = []
    start_offset = start if _is_offset(start) else None
    end_offset = until if _is_offset(until) else None

    # A page of a key needs only one lookup, if it has no position to resolve.
    is_resolved = (start_offset is not None or start == "earliest") and (end_offset is not None or until == "end")
    if key is not None and partition is None and is_resolved:
        history = _try_open_history(topic, key, start_offset, FIRST_KEY_RECORDS, end_offset)

    needs_start = start_offset is not None or isinstance(start, Mapping)
    if history is None:
        source, extents = resolve_scan(topic, partition, key, start, until)
        if source.only_key is None or not _is_indexed_key(source):
            if key is not None and source.ranges and until == "end":
                extents = [KeyExtent(topic, key, partition, None)]
            windows = scan_windows(topic._backend, source, until)
            return OpenRead(ReverseReader(topic._backend, windows, wait, needs_start=needs_start), extents)

        (offsets,) = source.ranges
        start_offset = None if start == "earliest" else offsets.start
        end_offset = None if until == "end" else offsets.end
        key_range = KeyRange(source.only_key, lambda _: offsets.partition, start_offset, end_offset, FIRST_KEY_RECORDS)
        history = KeyReader(topic._backend, source, key_range)

    page = history.page
    if until == "end":
        extents = [KeyExtent(topic, key, partition, page, start, is_reversed=True)]
    window = KeyWindow(
        topic._topic_source, history.key, page.partition, start_offset, page.end, FIRST_KEY_RECORDS, page
    )
    return OpenRead(ReverseReader(topic._backend, [window], wait, needs_start=needs_start), extents)


def _history_to_end(topic: TopicHandle, history: KeyReader, wait: Wait | None, max_records: int = INT64_MAX) -> Reader:
    """Return a reader of a key's history that compaction cannot cut short between two pages."""
    page = history.page
    is_only_page = page.start >= page.end  # These two offsets delimit what remains after the page.
    if is_only_page:
        return history

    start = page.records[0].columns.offsets[0] if page.records else page.start
    source = topic._topic_source._replace(ranges=[Range(page.partition, start, page.end)], only_key=history.key)
    return catching_up(topic._backend, history, [source], wait, max_records)


def _try_open_history(
    topic: TopicHandle, key: Any, start: int | None, last_count: int | None = None, end: int | None = None
) -> KeyReader | None:
    """Open a key's history with a single lookup. Return None unless the topic is known to have a key index.

    A `start` of None is the log start offset, and an `end` of None the current end. `last_count` limits the history
    to its last records.
    """
    topic._handle.check_open()
    if not topic._state.settings["key_index"]:
        return None

    raw_key = topic._encoder.raw_key(key)
    # The fields are the key, the function that finds its partition, the start, the end, and the count.
    key_range = _new_tuple(KeyRange, (raw_key, topic._encoder.partition_of, start, end, last_count))
    try:
        return KeyReader(topic._backend, topic._topic_source, key_range)
    except TopicSettingsError:
        return None  # The key index was turned off after `_state` was last updated.


def open_tail(topic: TopicHandle, n: int, key: object, wait: Wait | None) -> OpenRead:
    """Open the reader for the arguments of `tail`. Here, a `key` of None means all keys."""
    if key is not None:
        if not topic._state.settings["key_index"]:
            topic._current_state()  # Another process may have enabled the key index, which would save a scan.
        history = _try_open_history(topic, key, None, n)
        if history is not None:
            if n == 0:
                return OpenRead(history, ())
            reopen = partial(open_tail, topic, key=key, wait=wait)
            key_extent = KeyExtent(topic, key, None, history.page, "earliest", n, reopen)
            return OpenRead(_history_to_end(topic, history, wait, n), [key_extent])

    raw_key = None if key is None else topic._encoder.raw_key(key)
    by_topic, position = topic._backend.topics.read_bounds([topic._current_state()])
    search = TailSearch(topic._backend, topic._topic_source._replace(only_key=raw_key), n, by_topic[topic.name])
    reader = catching_up(topic._backend, search.reader(wait), [search.source], wait, n)

    ranges = search.source.ranges
    extent = ScanExtent(topic, ranges, position, len(ranges)) if key is None else KeyExtent(topic, key, None, None)
    return OpenRead(reader, [extent] if n else ())


def open_topics(
    backend: Backend, topics: Sequence[TopicHandle], start: Position, until: Until, wait: Wait | None = None
) -> OpenRead:
    """Open the reader for the arguments of `Store.read`."""
    period = period_of(start, until)
    if period is not None:
        until = period.until

    sources = []
    extents: list[Extent] = []
    snapshot = backend.topics.read_bounds([topic._current_state() for topic in topics])
    for topic in topics:
        source, topic_extents = resolve_scan(topic, None, None, start, until, snapshot)
        sources.append(source)
        extents += topic_extents

    if period is not None and period.has_end:
        reader = _forward_passes(backend, sources, start, period, wait)
    else:
        reader = open_reader(backend, sources, until, wait)
    if period is not None:
        reader = PeriodReader(reader, period.timestamps_ms, wait)
    return OpenRead(reader, extents)


def resolve_scan(
    topic: TopicHandle,
    partition: int | None,
    key: Any,
    start: Position,
    until: Until,
    snapshot: ReadBounds | None = None,
) -> tuple[Source, list[Extent]]:
    """Validate the arguments of `read`, resolve them to offsets, and return those with the read's extents.

    A read of several topics passes the `snapshot` with the bounds of all of them.
    """
    state = topic._current_state() if snapshot is None else topic._state
    raw_key = None if key is None else topic._encoder.raw_key(key)
    if raw_key is not None and partition is None and state.settings["key_index"]:
        partition = topic._encoder.partition_of(raw_key)
    if partition is not None:
        state.log_id(partition)  # raises UnknownPartitionError

    # Only two mappings select partitions. Saved offsets alone must not, because they lack those that were empty.
    partitions = None if partition is None else [partition]
    explicit_ends = until if until != "end" and isinstance(until, Mapping) else None
    if explicit_ends is not None and isinstance(start, Mapping):
        candidates = range(state.partition_count) if partitions is None else partitions
        partitions = [number for number in candidates if number in start or number in explicit_ends]

    by_topic, position = topic._backend.topics.read_bounds([state], partitions) if snapshot is None else snapshot
    bounds = by_topic[state.name]
    if snapshot is not None and partitions is not None:
        bounds = {number: bounds[number] for number in partitions if number in bounds}
    ranges = resolve_range(state, bounds, start, until, topic._backend.topics)
    follows_new_partitions = until is None and partition is None
    source = _new_tuple(Source, (state, topic.key_serde, topic.value_serde, ranges, follows_new_partitions, raw_key))
    if until is None:
        return source, [FollowerExtent(topic)]

    # An end that the caller has given is no part of the extent.
    partition_count = len(ranges) if partitions is None and key is None else 0
    if explicit_ends:
        ranges = [offsets for offsets in ranges if offsets.partition not in explicit_ends]
    if not ranges or until == "earliest" or isinstance(until, int):
        return source, []
    return source, [_new_tuple(ScanExtent, (topic, ranges, position, partition_count))]


@lifecycle.call
def bounds_of(topics: Sequence[TopicHandle]) -> dict[str, dict[int, tuple[int, int]]]:
    """For SQL and the command line: return `ReadBounds.by_topic` for topics of one store. This stores no sends."""
    return topics[0]._backend.topics.read_bounds([topic._current_state() for topic in topics]).by_topic


@lifecycle.call
def is_overtaken(topic: TopicHandle, ends: Mapping[int, int]) -> bool:
    """For SQL: return whether compaction may have replaced a record with one at or after these ends."""
    replacement_ends = topic._backend.topics.replacement_ends(topic._state, dict.fromkeys(ends, 0))
    return any(replacement_ends.get(partition, INT64_MAX) > end for partition, end in ends.items())


def key_filter[K](key: K | EllipsisType) -> K | None:
    """Return the key to read, or None if it was omitted. A key that is None by accident must not match all keys."""
    if key is None:
        raise ConfigError("key=None is not valid: pass a key, or omit the argument to read the records of all keys")
    return None if isinstance(key, EllipsisType) else key


def _is_offset(position: object) -> TypeGuard[int]:
    return type(position) is int and 0 <= position <= INT64_MAX


def check_tail(n: int) -> None:
    """Raise `ConfigError` unless `n` is a number of records."""
    if type(n) is not int or n < 0:
        raise ConfigError(f"tail({n!r}) is not valid: pass the number of records, 0 or more")
