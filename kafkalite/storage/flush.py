"""Publish: one flush for all threads and processes that wait, outside the write lock.

Two positions only increase: `durable`, which moves here, and `published`, which limits what readers see. In a store of
durability `commit` they move together. A thread that wants its append published loops until `durable` has passed it:

    with FLUSH      it writes its expected finish time into the shared page, flushes every segment from `durable` to
                    the tail, and writes the flushed position into the page, which publishes that for all
    without FLUSH   it sleeps until that flush should have ended, at most 10 ms, and reads the page again

So a durable commit is one transaction. The index has `durable` and `published` as of the last append; readers add what
the page says (`Index.visible_positions`). The page survives when all processes are killed. The last process that closes
the store copies the flushed position into the index. After a power cut neither is trusted.

A failed flush is never simply repeated: the kernel may have dropped the pages and reported it once. The index records
the failure, and appends are refused. The next thread that flushes after a failure, or after a process died in a flush,
verifies the frames of [durable, tail), writes the same bytes again and flushes them. If a frame no longer verifies, the
store is marked as permanently failed, in the superblock too.
"""

from collections.abc import Callable
from typing import Any, Final

import lmdb

from kafkalite import accelerator
from kafkalite.errors import (
    ClosedError,
    CorruptRecordError,
    OutcomeUnknownError,
    StoreBusyError,
    StoreFailedError,
    StoreFullError,
)
from kafkalite.storage.commit import FAILED_PERMANENTLY, flush_failed
from kafkalite.storage.index import index
from kafkalite.storage.index.index import Index, Positions
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import clock, disk
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import Locks, is_free_within
from kafkalite.system.shared_page import SharedPage

MAX_PAUSE: Final = 0.010
MIN_PAUSE: Final = 50e-6
GRACE_AFTER_INTERRUPT: Final = 1.0
NOT_FAILED, FAILED = 0, 1
FIRST_GUESS_NS: Final = 200_000
MAX_TRUST_NS: Final = 1_000_000_000


class Flusher:
    """Flushes for one store in one process; `mark_failed` records in the superblock that a flush cannot be repaired."""

    def __init__(
        self, environment: Index, journal: Journal, locks: Locks, page: SharedPage, mark_failed: Callable[[], None],
        fixed: tuple[object, ...],
    ) -> None:  # fmt: skip
        self._fixed = fixed
        self._index = environment
        self._journal = journal
        self._locks = locks
        self._page = page
        self._mark_failed = mark_failed
        self._last_ns = FIRST_GUESS_NS

    def wait(self, end: int, deadline: Deadline) -> None:
        """Return when everything before position `end` is on disk and published.

        An interrupt (Ctrl-C) is raised only when that is known. After a second it is raised anyway, with
        `OutcomeUnknownError` as its context. Raises `StoreFailedError` when a flush failed, `OutcomeUnknownError` when
        the deadline passes.
        """
        interrupt: BaseException | None = None
        while True:
            try:
                pause = self._advance(end, deadline)
                if pause is None:
                    break
                left = deadline.left()
                if not left:
                    raise OutcomeUnknownError(
                        "the commit was appended, but not flushed within the timeout: a power cut may lose it; "
                        f"{self._locks.flush.busy_message()}"
                    )
                clock.sleep(min(max(pause, MIN_PAUSE), MAX_PAUSE, left))
            except StoreFullError as error:
                raise OutcomeUnknownError(
                    f"the commit was appended, but could not be published: {error}. It will be published with the "
                    "next successful commit; read the topic before you append it again"
                ) from error
            except (OutcomeUnknownError, StoreBusyError) as error:
                if interrupt is not None:
                    raise interrupt from error
                if isinstance(error, OutcomeUnknownError):
                    raise
                raise OutcomeUnknownError(
                    f"the commit was appended, but could not be published within the timeout: {error}"
                ) from error
            except (KeyboardInterrupt, SystemExit) as error:
                if interrupt is not None:
                    raise
                interrupt = error
                deadline = Deadline(min(deadline.left(), GRACE_AFTER_INTERRUPT))
        if interrupt is not None:
            raise interrupt

    def _advance(self, end: int, deadline: Deadline) -> float | None:
        """Return None when `end` is durable, else the seconds until the next check. Flushes unless another thread does.

        Until its announced finish time, assume that the flush leader is alive, even though it may have been killed.
        """
        flushed, due_ns = self._page.flush_state()
        if flushed >= end:
            return None
        if due_ns:
            ahead = due_ns - clock.awake_ns()
            if 0 < ahead < MAX_TRUST_NS:
                return ahead * 1e-9
        elif accelerator.is_enabled and accelerator.c.flush(self._fixed, self, end, deadline):
            return None
        flush, a_while = self._locks.flush, self._last_ns * 0.5e-9
        if flush.is_held and not is_free_within(flush.threads, min(a_while, deadline.left())):
            return a_while
        try:
            return None if flush.holding_if_free(self._lead, end, deadline) else a_while
        except ClosedError:
            return None if self._is_published(end) else a_while

    def _is_published(self, end: int) -> bool:
        """Return whether everything before `end` is durable and visible; raises if it never will be."""
        try:
            return _is_durable(self._index.positions(), end)
        except ClosedError as error:
            last = self._index.last_positions()
            if last is not None and _is_durable(last, end):
                return True
            raise ClosedError(
                "the store was closed while the commit waited for its flush: it may be lost in a power cut"
            ) from error

    def _lead(self, end: int, deadline: Deadline) -> None:
        """Flush once, holding FLUSH, unless `end` is durable already."""
        now = self._index.positions()
        if _is_durable(now, end):
            return
        started = clock.awake_ns()
        is_suspect = now.flush_failed or self._page.flush_state()[1]  # read before it is overwritten
        self._page.set_flush_due(started + self._last_ns)
        self._flush(now.durable, now.tail, deadline, again=bool(is_suspect))
        if now.flush_failed:
            self._change(deadline, _recovered)
        took_ns = clock.awake_ns() - started
        self._page.set_flushed(now.tail, took_ns // 1000)
        disk.fault_point("published")
        self._last_ns += (took_ns - self._last_ns) // 5

    def copy_position_to_index(self, deadline: Deadline) -> None:
        """Copy the flushed position into the index: the page is about to be deleted, and no append will follow."""
        has_all = self._index.read(index.read_positions).flushes == self._page.flush_count[0]
        if not has_all:
            self._change(deadline, Positions.after, self._page.flushed())

    def _flush(self, start: int, end: int, deadline: Deadline, again: bool) -> None:
        """Flush [start, end), after writing it `again` if necessary; a failure is recorded in the index."""
        try:
            if again:
                self._journal.write_again(start, end)
            self._journal.flush(start, end)
        except (OSError, StoreFailedError) as error:
            self._change(deadline, _failed, FAILED)
            raise StoreFailedError(
                f"the disk could not be flushed ({error}): what was appended since the last successful flush may be "
                "lost; check the disk and try again, and the store recovers automatically"
            ) from error
        except CorruptRecordError as error:
            self._change(deadline, _failed, FAILED_PERMANENTLY)
            self._mark_failed()
            raise flush_failed(self._index.positions()) from error
        disk.fault_point("flushed")

    def _change(self, deadline: Deadline, change: Callable[..., Positions], *by: Any) -> None:
        """Change the positions, in one transaction under WRITE."""

        def write(transaction: lmdb.Transaction) -> None:
            index.write_positions(transaction, change(index.read_positions(transaction), *by))
            disk.fault_point("index commit")

        self._locks.write.holding(deadline.timeout(), self._index.write, write)


def _is_durable(positions: Positions, end: int) -> bool:
    """Return whether everything before `end` is durable and visible; raises if it never will be."""
    if positions.flush_failed == FAILED_PERMANENTLY:
        raise flush_failed(positions)
    return positions.durable >= end and positions.published >= end


def _failed(now: Positions, how: int) -> Positions:
    return now._replace(flush_failed=how)


def _recovered(now: Positions) -> Positions:
    return now._replace(flush_failed=NOT_FAILED)
