"""Retained segments: how a backup, a check or a replica reads the journal while the cleaner runs.

Such a reader shares the locks of the segments that it still needs (`system.locks`), which end with its process. The
cleaner frees a segment under its exclusive lock, and leaves one that it cannot lock for a later cleaning. A continuous
backup needs segments even while its process is dead, so it names them in a file (`upload_state`).

If an append finds no room otherwise, the cleaner evicts retained segments. It takes a segment off the journal path
before it changes any of its bytes. So what a reader has read is valid if the segment is on the path afterward
(`RetainedJournal.verify`). Otherwise the reader restarts.

Freeing a segment writes a link into the next header. The reader has the freed segment and needs it, so it takes all
headers from its snapshot, and only the frames from the files.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, Self

from kafkalite.errors import CorruptRecordError, StoreBusyError
from kafkalite.runtime.log import rarely
from kafkalite.storage import recovery
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import segment, upload_state
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import Header
from kafkalite.system.locks import SegmentLocks

MAX_ATTEMPTS: Final = 3


class EvictedError(StoreBusyError):
    """The cleaner has freed a retained segment."""


class SegmentToCopy(NamedTuple):
    """A segment to copy: its header, and the byte at which its frames end."""

    header: Header
    end: int


def parts_up_to(headers: Sequence[Header], tail: int) -> list[SegmentToCopy]:
    """Return the segments of a path. Anything after a part's end was truncated by a recovery, or was appended later."""
    ends = [header.previous.position for header in headers[1:]]
    ends.append(tail)
    return [SegmentToCopy(header, segment.byte_of(end)) for header, end in zip(headers, ends, strict=True)]


def current_parts(positions: Callable[[], Positions], journal: Journal) -> list[SegmentToCopy]:
    """Return the journal's segments, oldest first, while the cleaner may run. Raises `CorruptRecordError`."""
    while True:
        changes = journal.segments.changes[0]
        tail = positions().tail
        try:
            return parts_up_to(recovery.whole_path(journal, tail).headers, tail)
        except CorruptRecordError:
            # A segment that is freed while the headers are read looks like damage. Then the counter has changed.
            if changes == journal.segments.changes[0]:
                raise


class RetainedJournal:
    """Retains all segments for a `with` block, in which the caller chooses a tail and then calls `snapshot`.

    A failure to read becomes an `EvictedError` if an eviction explains it.

    `positions` returns the journal's current positions, of which only the tail is used.
    """

    def __init__(self, positions: Callable[[], Positions], journal: Journal, place: Place) -> None:
        self._positions = positions
        self._journal = journal
        self._place = place
        self._locks = SegmentLocks(place.file)
        self._verified_changes = -1
        """The value of `Segments.changes` at the last successful `verify`. Freeing any segment changes that counter."""

    def __enter__(self) -> Self:
        try:
            # The locks come first, so that only an eviction can change the path once it has been read.
            self._locks.retain(0)
            self._needed_headers = self._current_headers()
        except BaseException:
            self._locks.close()
            raise
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        with contextlib.closing(self._locks):
            if isinstance(error, (CorruptRecordError, FileNotFoundError)):
                self.verify()

    def _current_headers(self) -> list[Header]:
        """Return the headers of the journal's current path, oldest first."""
        return [part.header for part in current_parts(self._positions, self._journal)]

    def snapshot(self, tail: int, *, keeps_later: bool = False) -> list[SegmentToCopy]:
        """Return the segments up to a tail read in this block. Release later ones, unless it `keeps_later`."""
        # Since the block began, the path may only have grown. A changed header or a new link means an eviction.
        headers = self._current_headers()
        old_headers = headers[: len(self._needed_headers)]
        new_headers = headers[len(self._needed_headers) :]
        if old_headers != self._needed_headers or any(header.link for header in new_headers):
            raise self._eviction_error()

        last_number = segment.number_of(tail)
        self._needed_headers = [header for header in headers if header.number <= last_number]
        if not keeps_later:
            # `retain(first, end)` replaces the retained range of segment numbers. So far, that had no end.
            self._locks.retain(0, last_number + 1)
        return parts_up_to(self._needed_headers, tail)

    def verify(self) -> None:
        """Raise `EvictedError` unless all segments that are still needed have been intact until now."""
        changes = self._journal.segments.changes[0]
        if changes == self._verified_changes:
            return

        needed_numbers = {header.number for header in self._needed_headers}
        current_numbers = {header.number for header in self._current_headers()}
        if not needed_numbers <= current_numbers:
            raise self._eviction_error()
        self._verified_changes = changes

    def release_oldest(self) -> None:
        """Let the cleaner free the oldest retained segment, which the caller has read. Raises `EvictedError`."""
        self.verify()
        del self._needed_headers[0]
        if self._needed_headers:
            self._locks.retain(self._needed_headers[0].number, self._needed_headers[-1].number + 1)

    def _eviction_error(self) -> EvictedError:
        return EvictedError(
            f"{self._place.path} ran out of space while it was being copied or checked, so appends took the space of "
            "segments that were still to be read. The store is not damaged by that: raise max_store_bytes or free disk "
            "space, or try again when fewer records are being written"
        )


def restarting[T](attempt: Callable[[], T]) -> T:
    """Return the result of a copy or a scan, which restarts after an eviction, up to `MAX_ATTEMPTS` times in all."""
    for _ in range(MAX_ATTEMPTS - 1):
        try:
            return attempt()
        except EvictedError:
            rarely.info("a backup or check restarts, because appends needed the space of its segments")
    return attempt()


@contextlib.contextmanager
def freeing(place: Place, store_id: bytes, dead: Mapping[int, int], *, evicts: bool) -> Iterator[set[int]]:
    """Provide the numbers of the dead segments that must stay. No copy can begin to retain the others during the block.

    `dead` has the sizes of the segments that the cleaner wants to free, by number.
    """
    with contextlib.closing(SegmentLocks(place.file)) as locks:
        # The locks are tried before the files are read, because an uploader holds them until it has written its file.
        # `exclude` locks the segments exclusively, and returns those that it cannot lock because a copy retains them.
        locked_numbers = locks.exclude(dead)
        retained_numbers = upload_state.retained(place, store_id, dead, has_room=not evicts)
        if not evicts:
            retained_numbers |= locked_numbers
        yield retained_numbers
