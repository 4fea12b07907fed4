"""Reads from the newest record to the oldest.

Backends read forward. So a reverse read takes a window, the last records of what remains, reads that forward, and
returns it reversed. The first window is small, because most such reads want one page. Later ones grow.

    offset    0  1  2  3  .  .  .  .  8  9  10  11
    window    third  |     second       |  first

The index says where a window starts, so offsets without records cost nothing. A window is an immutable value that
returns its successor, so a call that fails or is interrupted has changed nothing.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from kafkalite.api.history import KeyReader, take_first
from kafkalite.backend.protocols import Backend, Fetched, KeyPage, KeyRange, Range, Reader, Source
from kafkalite.config import INT64_MAX, KIB, MIB
from kafkalite.errors import CorruptRecordError, ForkedError, OffsetOutOfRangeError
from kafkalite.formats.records.native import Columns
from kafkalite.model import Until
from kafkalite.runtime.noop import always
from kafkalite.system import forking
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Wait

FIRST_KEY_RECORDS: Final = 20
MAX_KEY_RECORDS: Final = 512
KEY_GROWTH: Final = 2
FIRST_SCAN_BYTES: Final = 8 * KIB
SCAN_GROWTH: Final = 4
MAX_WINDOW_BYTES: Final = 8 * MIB
"""About how much of a window is kept in memory. Its older records are read again with the next one."""


class KeyWindow(NamedTuple):
    """The last `max_records` records of an indexed key with start <= offset < end."""

    source: Source
    key: bytes
    partition: int
    start: int | None
    """None for the log start offset."""
    end: int
    max_records: int
    first_page: KeyPage | None = None
    """Set if the window was looked up already."""

    def read(self, backend: Backend) -> "tuple[deque[Fetched], Window | None]":
        """Return the records in ascending order, and the window before them, if any."""
        key_range = KeyRange(self.key, lambda _: self.partition, self.start, self.end, self.max_records)
        records, is_whole = _last_records(KeyReader(backend, self.source, key_range, self.first_page))
        if not records:
            return records, None

        if is_whole:
            max_records = min(KEY_GROWTH * self.max_records, MAX_KEY_RECORDS)
        else:
            max_records = sum(len(fetched.columns.offsets) for fetched in records)
        end = records[0].columns.offsets[0]
        return records, KeyWindow(self.source, self.key, self.partition, self.start, end, max_records)


class ScanWindow(NamedTuple):
    """The last batches of a partition with start <= offset < end, which have about `max_bytes`."""

    source: Source
    partition: int
    start: int
    end: int
    read_end: int | None
    """Where the whole read ends, if it must miss no key that compaction moves past there."""
    max_bytes: int

    def read(self, backend: Backend) -> "tuple[deque[Fetched], Window | None]":
        """Return the records in ascending order, and the window before them, if any."""
        topic = self.source.topic
        start = max(self.start, backend.topics.start_of_last(topic, self.partition, self.end, self.max_bytes))
        source = self.source._replace(ranges=[Range(self.partition, min(start, self.end), self.end)])
        records, is_whole = _last_records(backend.reader([source], follow=False, wait=None))

        # A read of one key cannot miss that key once it has found a record.
        read_end = None if records and source.only_key is not None else self.read_end
        if not is_whole:
            end = records[0].columns.offsets[0]
            return records, self._replace(end=end, read_end=read_end, max_bytes=FIRST_SCAN_BYTES)
        if start > self.start:
            # On Apache Kafka the size is an estimate from offsets, so it must keep growing across a gap.
            max_bytes = min(SCAN_GROWTH * self.max_bytes, MAX_WINDOW_BYTES if records else INT64_MAX)
            return records, self._replace(end=start, read_end=read_end, max_bytes=max_bytes)

        if read_end is not None:
            replacement_ends = backend.topics.replacement_ends(topic, {self.partition: self.start})
            if replacement_ends.get(self.partition, 0) > read_end:
                return records, _OvertakenWindow(self.source, self.partition, read_end)
        return records, None


class _OvertakenWindow(NamedTuple):
    """Follows the oldest record of a read if compaction has replaced records with ones after `end`."""

    source: Source
    partition: int
    end: int

    def read(self, _backend: Backend) -> "tuple[deque[Fetched], Window | None]":
        raise OffsetOutOfRangeError(
            f"the reverse read of topic {self.source.topic.name!r}, partition {self.partition} may have missed keys: "
            f"compaction has replaced records with newer ones since it began. Read those from offset {self.end}, or "
            "set the topic's min_compaction_lag_ms to more than the time that the read takes"
        )


Window = KeyWindow | ScanWindow | _OvertakenWindow


def scan_windows(backend: Backend, source: Source, until: Until) -> list[ScanWindow]:
    """Return the first window of each range of a source that was resolved from `until`."""
    ends = {partition: end or 0 for partition, _, end in source.ranges}
    if until not in ("end", "latest"):
        # An explicit offset may lie after the last stable offset.
        bounds = backend.topics.stable_bounds(source.topic, list(ends))
        ends = {partition: min(ends[partition], stable_end) for partition, (_, stable_end) in bounds.items()}

    windows = []
    for partition, start, _ in source.ranges:
        end = ends[partition]
        if start < end:
            read_end = end if until == "end" else None
            windows.append(ScanWindow(source, partition, start, end, read_end, FIRST_SCAN_BYTES))
    return windows


def _last_records(reader: Reader) -> tuple[deque[Fetched], bool]:
    """Read to the end. Return the last records that fit into memory and follow any damage, and whether that is all.

    Raises `CorruptRecordError` if no record follows the damage.
    """
    records: deque[Fetched] = deque()
    size = 0
    is_whole = True
    damage: CorruptRecordError | None = None
    while True:
        try:
            fetched = reader.take(_undecoded, None)
        except StopIteration:
            break
        except CorruptRecordError as error:
            if damage is not None and damage.args == error.args:
                raise  # This reader cannot continue after the damage.
            damage = error
            records.clear()
            size = 0
            is_whole = False
            continue

        # The newest part is kept whatever its size, so the usual window of one part is never measured.
        if records:
            size += records[-1].size_bytes()
        records.append(fetched)
        while size > MAX_WINDOW_BYTES:
            size -= records.popleft().size_bytes()
            is_whole = False

    if damage is not None and not records:
        raise damage
    return records, is_whole


def _undecoded(fetched: Fetched) -> Fetched:
    return fetched


def _reversed(fetched: Fetched) -> Fetched:
    source, partition, columns, leader_epoch, is_log_append_time = fetched
    reversed_columns = Columns._make([column[::-1] for column in columns])
    return Fetched(source, partition, reversed_columns, leader_epoch, is_log_append_time)


class ReverseReader:
    """A `Reader` that returns each partition's records in descending order. Partitions take turns, a window at a time.

    If retention removes unread records, the read ends where they began. With `needs_start`, that is an error.
    """

    def __init__(self, backend: Backend, windows: Iterable[Window], wait: Wait | None, *, needs_start: bool) -> None:
        self._backend = backend
        self._windows = list(windows)
        self._wait = wait
        self._needs_start = needs_start
        self._pending: deque[Fetched] = deque()
        self._forks = forking.forks

    def take[T](self, decode: Callable[[Fetched], T], timeout: float | None) -> T:  # noqa: ARG002  (it never waits)
        """Return the next records, passed through `decode`. Raises StopIteration after the oldest one."""
        if self._forks != forking.forks:
            raise ForkedError("this iterator belongs to the parent process: read again in the child")

        while not self._pending:
            if not self._windows:
                raise StopIteration
            self._read_window()
            if not self._pending and self._windows and self._wait is not None:
                self._wait(NO_LOGS, always, Deadline(0))  # This lets asyncio run other tasks during a scan.
        return take_first(self._pending, decode)

    def _read_window(self) -> None:
        """Make the records of the first window pending, and give its partition the last turn."""
        window, *windows = self._windows
        try:
            records, next_window = window.read(self._backend)
        except OffsetOutOfRangeError:
            if self._needs_start or isinstance(window, _OvertakenWindow):
                raise
            log_start, _ = self._backend.topics.bounds(window.source.topic, [window.partition])[window.partition]
            if log_start <= (window.start or 0):
                raise
            records = deque()
            next_window = window._replace(start=log_start) if log_start < window.end else None

        if next_window is not None:
            windows.append(next_window)
        # This is one statement, so that an interrupt neither skips nor repeats the window's records.
        self._pending, self._windows = deque(map(_reversed, reversed(records))), windows
