"""Makes a read count in the transaction that consumes its records, wherever its iterator was created.

Opening a reader fixes what it will return. So each reader comes with extents, which say what that depends on. The
first time that a transaction encloses a request for records, they become its preconditions.

    the read                          its extent         the commit checks
    a scan                            `ScanExtent`       that the partitions still end there
    a key's history                   `KeyExtent`        that the key has not changed
    up to explicit offsets            none               nothing
    a follower                        `FollowerExtent`   nothing, because it is refused
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import repeat, starmap
from operator import length_hint
from typing import Any, Final, NamedTuple, Protocol, TypeVar, cast

from kafkalite.api import enclosing
from kafkalite.api.batches import RecordBatch, decode_batch, deserialized
from kafkalite.api.enclosing import Scope, may_be_enclosed, on_next_entry
from kafkalite.api.handle import TopicHandle
from kafkalite.api.history import take_first
from kafkalite.api.positions import timestamp_of
from kafkalite.backend.protocols import Backend, Fetched, KeyPage, Range, Reader, Source
from kafkalite.errors import DeserializationError
from kafkalite.model import Position, Record
from kafkalite.runtime import mutex

T = TypeVar("T")

MAX_RUN_RECORDS: Final = 2048
"""Limits the cost of beginning a run, which a loop with a transaction for each record pays each time."""


class ScanExtent(NamedTuple):
    """The offsets that a scan covers, up to the ends that it has found at `position` (`ReadBounds`)."""

    topic: TopicHandle
    ranges: Sequence[Range]
    position: int
    partition_count: int
    """The number of partitions, if a new one would belong to the scan. Otherwise 0."""


class KeyExtent(NamedTuple):
    """The history of a key, up to the end."""

    topic: TopicHandle
    key: Any
    partition: int | None
    first_page: KeyPage | None
    """None if the topic had no key index."""
    start: Position = "earliest"
    last_count: int | None = None
    reopen: "Callable[[int], OpenRead] | None" = None
    """For `tail`: opens a reader of fewer stored records, to make room for those that a transaction has sent."""
    is_reversed: bool = False


class FollowerExtent(NamedTuple):
    """A read without an end."""

    topic: TopicHandle


Extent = ScanExtent | KeyExtent | FollowerExtent


class OpenRead(NamedTuple):
    """A reader of stored records, and what they depend on."""

    reader: Reader
    extents: Sequence[Extent]


class Checker(Protocol):
    """A `Transaction`, as the reads that it encloses see it. They hold its lock."""

    _lock: mutex.RLock
    _scope: Scope

    def _get(self, topic: Any, key: Any, partition: int | None, *, is_tentative: bool) -> Record[Any, Any] | None: ...
    def _count_history(self, extent: KeyExtent, *, is_tentative: bool) -> list[Fetched]: ...
    def _count_scan(self, extent: ScanExtent) -> None: ...


def transaction_of(scope: Scope | None) -> Checker | None:
    """Return the transaction that a scope's reads go through, if any, once it has all writes that were called.

    It may end at any time, so check its `_scope` while holding its lock.
    """
    if scope is None:
        return None
    if task_reads := scope.task_reads:
        return cast("Checker | None", task_reads.transaction())
    if async_transaction := scope.async_transaction:
        async_transaction._block_until_written()
    return cast("Checker | None", scope.transaction)


class CheckedReader:
    """A `Reader` with its extents. Its user calls `count` before each request for records, if `may_be_enclosed`.

    Inside a transaction, a key's history continues with the records that this has sent. In reverse, they come first.
    """

    def __init__(self, backend: Backend, read: OpenRead) -> None:
        self._backend = backend
        self._reader: Reader | None = read.reader
        """None once a history has returned its stored records."""
        self._extents = [extent for extent in read.extents if extent.topic._has_checked_reads]
        self._has_begun = False
        self._counted_scope: Scope | None = None
        """The last scope in which the read has counted."""
        self._sent_records: deque[Fetched] = deque()
        """What the transaction of that scope had sent with the key."""
        self._leading_records: deque[Fetched] = deque()
        """For a reverse read, what the transaction in which it began had sent with the key, the newest first."""

    def uncounted_scope(self) -> Scope | None:
        """Return the scope that encloses the caller, if the read has yet to count in it. This never blocks."""
        if not self._extents:
            return None
        scope = enclosing.scope_of(self._backend, or_task=not isinstance(self._extents[0], FollowerExtent))
        return None if scope is self._counted_scope else scope

    def count(self) -> None:
        """Make the read a precondition of the enclosing transaction, if any, or raise if that cannot check it."""
        scope = self.uncounted_scope()
        transaction = transaction_of(scope)
        if scope is None or transaction is None:
            return

        with transaction._lock:
            # A thread that outlives the block may have waited for the commit.
            if transaction._scope.is_active():
                for extent in self._extents:
                    self._count_extent(extent, transaction, is_in_task=scope.task_reads is not None)
                self._counted_scope = scope

    def _count_extent(self, extent: Extent, transaction: Checker, *, is_in_task: bool) -> None:
        if isinstance(extent, FollowerExtent):
            enclosing.refuse_read(self._backend, f"a read of topic {extent.topic.name!r} with until=None")
        elif isinstance(extent, ScanExtent):
            transaction._count_scan(extent)
        elif extent.first_page is not None or not is_in_task:
            sent_records = transaction._count_history(extent, is_tentative=is_in_task)
            if sent_records and extent.reopen and extent.last_count and not self._has_begun:
                self._reader = extent.reopen(extent.last_count - len(sent_records)).reader

            sent_records = _sent_since(extent.start, sent_records)
            if not extent.is_reversed:
                self._sent_records = deque(sent_records)
            elif not self._has_begun:
                self._leading_records = deque(reversed(sent_records))

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`. Raises StopIteration after the last one."""
        self._has_begun = True
        if self._leading_records:
            return take_first(self._leading_records, decode)
        if self._reader is not None:
            try:
                return self._reader.take(decode, timeout)
            except StopIteration:
                if not self._sent_records:
                    raise
                self._reader = None

        if not self._sent_records or self._counted_scope is None or not self._counted_scope.is_active():
            raise StopIteration
        return take_first(self._sent_records, decode)


def _sent_since(start: Position, records: list[Fetched]) -> list[Fetched]:
    """Return those of a transaction's own records that a read from `start` includes. They follow every offset."""
    if start == "latest":
        return []
    if isinstance(start, datetime | timedelta):
        start_ms = timestamp_of(start, "start")
        return [record for record in records if record.columns.timestamps_ms[0] >= start_ms]
    return records


class CheckedBatches:
    """The `Reader` of a blocking iterator of batches."""

    def __init__(self, backend: Backend, read: OpenRead) -> None:
        self._reader = CheckedReader(backend, read)

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Count the read, and return the next records, passed through `decode`."""
        if may_be_enclosed():
            self._reader.count()
        return self._reader.take(decode, timeout)


class CheckedRuns:
    """The `Reader` of a blocking iterator of records, which a transaction may consume from any record on.

    No Python code runs for the records of a run. So entering a transaction ends the current run early, and the read
    counts before the next one.
    """

    def __init__(self, backend: Backend, read: OpenRead) -> None:
        self._reader = CheckedReader(backend, read)
        self._unread: _UnreadRecords | None = None

    def take(self, _decode: object, timeout: float | None) -> Any:
        """Count the read, and return the next run of records. This decodes them itself."""
        if may_be_enclosed():
            self._reader.count()
        if self._unread is None or not length_hint(self._unread.partitions):
            on_next_entry.pop(id(self), None)
            self._unread = None  # This frees the batch before the next one is decoded.
            self._unread = self._reader.take(_UnreadRecords, timeout)

        # Each record takes its topic from this list before it takes any other field, so emptying it loses nothing.
        topic_names = [self._unread.topic_name] * min(length_hint(self._unread.partitions), MAX_RUN_RECORDS)
        on_next_entry[id(self)] = topic_names.clear
        return self._unread.run(topic_names)


class _UnreadRecords:
    """The rest of a batch, as an iterator for each field."""

    __slots__ = ("_columns", "_source_to_decode", "partitions", "topic_name")

    def __init__(self, fetched: Fetched) -> None:
        self._source_to_decode: Source | None = None
        """Set if the records are still serialized, so that only the invalid ones raise an error."""
        try:
            batch = decode_batch(fetched)
        except DeserializationError:
            batch = RecordBatch(fetched, fetched.columns.keys, fetched.columns.values)
            self._source_to_decode = fetched.source

        self.topic_name = batch.topic
        self.partitions = repeat(batch.partition, len(batch.values))
        self._columns = list(map(iter, (batch.offsets, batch.timestamps_ms, batch.keys, batch.values, batch.headers)))

    def run(self, topic_names: list[str]) -> Iterator[Record[Any, Any]]:
        """Return one record for each name, entirely in C."""
        rows = zip(topic_names, self.partitions, *self._columns)  # noqa: B905  (a keyword makes the call slower)
        records: Iterator[Any] = starmap(tuple.__new__, zip(repeat(Record), rows))  # noqa: RUF058
        if self._source_to_decode is None:
            return records
        return map(partial(deserialized, self._source_to_decode), records)
