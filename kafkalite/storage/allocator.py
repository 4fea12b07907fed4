"""The allocator: prepares the journal's next segment, and makes room for an operation that does not fit.

A segment is prepared ahead, under SPARE, and then *announced* in the index, so that a roll under WRITE only writes.
`storage.space` chooses its size. A commit that finds none appends nothing, releases WRITE, and calls `make_room`.

That may run the cleaner, whose commits may need room too. The recursion ends there: a thread that holds CLEANER starts
no other cleaning from here, and gets `StoreFullError` instead.
"""

import contextlib
import threading
from collections.abc import Callable
from enum import IntEnum
from functools import partial
from typing import Any, Final, Protocol

import lmdb

from kafkalite.common.operation import Priority
from kafkalite.config import KIB
from kafkalite.errors import ClosedError, KafkaliteError, StoreBusyError, StoreFullError
from kafkalite.log import rarely
from kafkalite.noop import do_nothing
from kafkalite.storage.commit import Committer
from kafkalite.storage.index import index, index_map
from kafkalite.storage.index.index import Index
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.space import SEGMENT, Space
from kafkalite.system import disk
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import Locks

TIMEOUT: Final = 60.0
SHORT_TIMEOUT: Final = 1.0
RETRY_SECONDS: Final = 1.0
MIN_UNUSED_INDEX_BYTES: Final = 512 * KIB


class Effort(IntEnum):
    """How far a cleaning goes."""

    REGULAR = 0
    THOROUGH = 1
    """Also removes the checkpoint, and compacts, merges and moves batches for a small gain."""
    EVICTING = 2
    """Also frees the segments that copies retain (`storage.copy.retained`)."""


class OpenStore(Protocol):
    """What the allocator needs of its `Engine`."""

    committer: Committer
    index: Index
    journal: Journal
    locks: Locks
    space: Space

    @property
    def is_following(self) -> bool: ...
    def check_open(self) -> None: ...
    def settings(self) -> dict[str, Any]: ...
    def compact_index(self) -> None: ...
    def check_checkpoint(self) -> None: ...
    def later(self, seconds: float, task: Callable[[Any], None]) -> None: ...


class Allocator:
    """Prepares the segments of an open store. Methods that need space raise `StoreFullError`."""

    def __init__(self, store: OpenStore) -> None:
        self._store = store
        self._shrunk_at = 0
        self.is_preparing = False
        """Whether a background task is about to prepare a segment."""
        self.on_new_segment: Callable[[], object] = do_nothing
        """The next segment has been prepared, or there is no room for it."""
        self.on_full: Callable[[Effort, int, float], object] = do_nothing
        """Cleans in this thread, for this many bytes, after waiting at most this many seconds."""
        self.cleaning_thread = 0
        """The id of this process's thread that holds CLEANER."""

    # Making room

    def make_room(
        self,
        needed: int,
        priority: Priority,
        deadline: Deadline,
        patience: float = TIMEOUT,
        on_progress: Callable[[], object] = do_nothing,
    ) -> None:
        """Prepare a segment for `needed` bytes, or with 0 only admit operations of this priority again.

        Before an operation is refused or uses the reserve, all that can free space is tried, the cheapest first.
        `patience` limits the seconds to wait for a cleaning in progress.
        """

        def clean(effort: Effort) -> None:
            self.on_full(effort, needed, min(deadline.left(), SHORT_TIMEOUT if priority else patience))

        attempt = partial(self.prepare, needed, deadline) if needed else partial(self._admit, deadline)
        regular, thorough, evicting = (partial(clean, effort) for effort in Effort)
        remedies: list[Callable[[], None]] = [self._drop_large_spare]
        if self.cleaning_thread != threading.get_ident():  # the others take CLEANER, or a lock that precedes it
            remedies = [regular, *remedies, self._shrink_index, thorough, self._shrink_index, evicting]
        number = self._next_number()
        for remedy in remedies if priority is not Priority.FREEING else ():
            try:
                return attempt(Priority.APPEND)
            except StoreFullError as full:
                disk.release_files(full)
            with contextlib.suppress(StoreFullError, StoreBusyError):
                remedy()
            on_progress()
            if self._next_number() != number and not deadline.passed():
                return None  # the new segment may have room
        return attempt(priority)

    def clean_for_followers(self, effort: Effort | None, needed: int, deadline: Deadline) -> None:
        """On a leader whose followers are full: try the next effort, or raise `StoreFullError` if none is left."""
        if effort is None or self.cleaning_thread == threading.get_ident():
            raise StoreFullError(
                "the followers are full, by their disks or by max_store_bytes: free space or delete records, then try "
                "again"
            )
        with contextlib.suppress(StoreBusyError):
            self.on_full(effort, needed, min(deadline.left(), TIMEOUT))

    def restore_reserve(self) -> None:
        """At opening: take back what a rebuild has used, if possible. Its index may be larger than the old one."""
        with contextlib.suppress(StoreFullError, StoreBusyError):
            if self._store.space.room(Priority.APPEND) < 0:
                self._shrink_index()
            self._admit(Deadline(SHORT_TIMEOUT), Priority.APPEND)

    def _admit(self, deadline: Deadline, priority: Priority) -> None:
        store = self._store

        def admit() -> None:
            store.check_open()
            store.space.end_claim(SEGMENT)  # of a process that was killed
            store.locks.write.holding(deadline.timeout(), store.space.admit, priority)

        store.locks.spare.holding(deadline.timeout(), admit)

    def _drop_large_spare(self) -> None:
        """Remove a prepared segment that was sized for more room than there is now."""
        store = self._store

        def drop() -> None:
            number = self._next_number()
            if store.index.positions().spare_size > store.space.segment_limit() and self.announce(number, 0):
                store.journal.remove([number])

        if not store.is_following:  # a follower may have begun it already
            store.locks.spare.holding(TIMEOUT, drop)

    def _shrink_index(self) -> None:
        """Give back the space that the index needed in the past: LMDB never shrinks its file.

        That is done once until the journal changes: the commit that needs room may enlarge the index again.
        """
        store, tail = self._store, self._store.index.positions().tail
        unused, length = store.index.unused_bytes(), store.index.map.length()
        gain = min(unused, length - index_map.MIN_SIZE)
        is_worthwhile = gain >= max(MIN_UNUSED_INDEX_BYTES, length // (8 if store.space.is_over() else 3))
        if is_worthwhile and tail != self._shrunk_at and length - unused < store.space.room(Priority.FREEING):
            store.compact_index()
            if store.index.map.length() < length:
                self._shrunk_at = tail
            store.locks.write.holding(TIMEOUT, store.space.refill)

    # Preparing segments

    def prepare_later(self) -> None:
        """Have the background thread prepare the next segment."""
        if not self.is_preparing:
            self.is_preparing = True
            try:
                self._store.later(0, lambda store: store.allocator.prepare_ahead())
            except BaseException:  # Ctrl-C: perhaps there is no task
                self.is_preparing = False
                raise

    def prepare_ahead(self) -> None:
        """Prepare the next segment in the background thread. If that fails, the commit that needs it retries."""
        try:
            self.prepare(0, Deadline(TIMEOUT))
            self._store.check_checkpoint()
        except Exception as error:
            self._store.later(RETRY_SECONDS, lambda store: setattr(store.allocator, "is_preparing", False))
            if isinstance(error, StoreFullError):
                self.on_new_segment()
            if not isinstance(error, (KafkaliteError, OSError)):
                raise
            if not isinstance(error, ClosedError):
                rarely.info("%s has no spare segment: %s", self._store.journal.segments.root.path, error)
        else:
            self.is_preparing = False

    def prepare(self, needed: int, deadline: Deadline, priority: Priority = Priority.APPEND) -> None:
        """Make sure that the next segment is prepared, with room for `needed` bytes."""
        self._store.locks.spare.holding(deadline.timeout(), self._prepare_next, needed, deadline, priority)
        self._store.committer.wants_segment = False

    def _prepare_next(self, needed: int, deadline: Deadline, priority: Priority) -> None:
        store = self._store
        store.check_open()  # the engine may have been closed before the lock was free
        # Read under WRITE: next to a fast writer, even a short snapshot makes the index grow by megabytes.
        positions = store.locks.write.holding(deadline.timeout(), store.index.positions)
        if positions.spare_size >= segment.HEADER_SIZE + needed + frame.HEADER_SIZE:
            return
        number = segment.number_of(positions.tail) + 1
        if not self.announce(number, 0, deadline.timeout()):  # no roll while it is overwritten
            return
        min_size = segment.min_size_for(needed + frame.HEADER_SIZE)
        max_size = (
            min_size if store.is_following and needed else 2 * positions.segment_size
        )  # the leader chooses the size
        try:
            size = self.create(number, min_size, max_size, priority)
        except StoreFullError as full:  # perhaps by a quota, or the maximum size of a file
            disk.release_files(full)
            size = self.create(number, min_size, min_size, priority)
        self.announce(number, size, deadline.timeout())
        self.on_new_segment()

    def prepare_for_leader(self, size: int, on_progress: Callable[[], object]) -> None:
        """On a follower: prepare the next segment with at least this size."""
        needed, deadline = size - segment.HEADER_SIZE - frame.HEADER_SIZE, Deadline(TIMEOUT)
        try:
            self.make_room(needed, Priority.APPEND, deadline, SHORT_TIMEOUT / 4, on_progress)
        except StoreFullError:
            if size > segment.FIRST_SIZE:  # an election or a deletion asks for no more
                raise
            self.prepare(needed, deadline, Priority.FREEING)

    def prepare_smallest(self) -> None:
        """Replace the prepared segment by one of the minimum size, for a roll that no lack of room has caused."""

        def replace() -> None:
            if self.announce(number := self._next_number(), 0):
                self.announce(number, self.create(number, segment.FIRST_SIZE, segment.FIRST_SIZE, Priority.FREEING))

        self._store.locks.spare.holding(TIMEOUT, replace)

    def create(self, number: int, min_size: int, max_size: int, priority: Priority) -> int:
        """Under SPARE: create an empty segment, as large as there is room for; return its size."""
        store = self._store
        store.journal.remove([number])
        size = store.locks.write.holding(TIMEOUT, store.space.claim_segment, min_size, max_size, priority)
        try:
            zeros = store.is_following or store.settings()["durability"] != "none"
            store.journal.segments.prepare(number, size, zeros=zeros)
        finally:
            store.space.end_claim(SEGMENT)
        return size

    def announce(self, number: int, size: int, timeout: float | None = TIMEOUT) -> bool:
        """Record that the next segment is prepared, or with size 0 that it is not; False if it is not the next one."""

        def announce(transaction: lmdb.Transaction) -> bool:
            now = index.read_positions(transaction)
            is_next = segment.number_of(now.tail) + 1 == number
            if is_next and now.spare_size != size:
                index.write_positions(transaction, now._replace(spare_size=size))
            return is_next

        return self._store.locks.write.holding(timeout, partial(self._store.index.write, announce))

    def _next_number(self) -> int:
        return segment.number_of(self._store.index.positions().tail) + 1
