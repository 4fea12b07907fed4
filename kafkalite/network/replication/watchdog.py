"""Watchdog: verifies every second that a replica with work can write.

Heartbeats show only that a process runs. So a thread does what a commit needs: it takes the locks, prepares the next
segment, writes to the journal and the index, and flushes. A disk that hangs, fails or is full then shows as an attempt
that does not succeed.

It writes and flushes only at its start, after the process has tried to write to the journal, and until a failed attempt
succeeds. So an idle replica leaves its disk alone, and a fault of that disk shows with the next commit.

It also notices when the journal asks for a purge, which erases deleted data from the disk, and has the cleaner do this
replica's part of it.
"""

import threading
from typing import Final

from kafkalite.backend.operation import Priority
from kafkalite.errors import KafkaliteError, StoreBusyError, StoreFullError
from kafkalite.storage.cleaner import purge
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.engine import Engine
from kafkalite.system import clock

CHECK_SECONDS: Final = 1.0
CHECKS_AFTER_WORK: Final = 2
"""A follower writes a commit to its index after it has written it to the journal."""
PURGE_RETRY_SECONDS: Final = 5.0
STALL_SECONDS: Final = 6.0
"""A replica that has not been able to write for this long fails its health checks, and hands over if it leads."""


class Watchdog:
    """A thread that checks one store until `close`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._since: float | None = None
        """When the attempts began that have not succeeded yet."""
        self._progress_at = 0.0
        self._error = ""
        self.refused_bytes = 0
        """The size of a segment that the leader has asked for in vain. A smaller one may still fit."""
        self.purged = 0
        """The last purge that this replica has completed."""
        self._purge_at = 0.0
        """When the cleaner may be started again for an unfinished purge."""
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="kafkalite-watchdog", daemon=True)
        self._thread.start()

    def record_progress(self) -> None:
        """Record that the holder of the locks has advanced, as by a flush. Its time so far is no stall."""
        self._progress_at = clock.monotonic()

    def _stalled_seconds(self) -> float:
        """Return how long no attempt has succeeded. Without an error, only the time since the last progress counts."""
        since = self._since
        if since is None:
            return 0.0
        now = clock.monotonic()
        if self._error:
            return now - since
        return now - max(since, self._progress_at)

    @property
    def problem(self) -> str:
        """Why this replica cannot write, without names or paths; empty if it can, or has only just failed to."""
        if self._stalled_seconds() < STALL_SECONDS:
            return ""
        return self._error or "its writes hang: check the disk and the kernel log"

    @property
    def could_lead(self) -> bool:
        """Whether it can write. This is stricter than `problem`: the disks of all replicas may fill up together."""
        return not self._error and self._stalled_seconds() < STALL_SECONDS / 2

    def close(self) -> None:
        """Stop the thread, and wait for it."""
        self._closing.set()
        self._thread.join()

    def _check_room(self) -> None:
        """Raise `StoreFullError` while there is no room for the segment of `refused_bytes`."""
        if size := self.refused_bytes:
            if self._engine.space.room(Priority.APPEND) + self._engine.positions().spare_size < size:
                raise StoreFullError(f"there is still no room for a segment of {size} bytes")
            self.refused_bytes = 0

    def _check_purge(self, is_cleaning: threading.Lock) -> None:
        """Update `purged`, and start the cleaner if a purge is unfinished. `is_cleaning` is held while that runs."""
        requested, self.purged = purge.progress_of(self._engine)
        if requested <= self.purged:
            self._purge_at = 0.0
        elif clock.monotonic() >= self._purge_at and is_cleaning.acquire(blocking=False):
            self._purge_at = clock.monotonic() + PURGE_RETRY_SECONDS
            cleaner_of(self._engine).start(then=is_cleaning.release)

    def _run(self) -> None:
        """Make one attempt in each `CHECK_SECONDS`, and record its outcome in `_since` and `_error`."""
        is_cleaning = threading.Lock()
        last_transaction = 0
        checked_write_count = -1
        checks_left = 0  # how many more checks write to the disk

        while not self._closing.wait(CHECK_SECONDS):
            is_in_doubt = self._since is not None  # The previous attempt did not succeed.
            if not self._since:
                self._since = clock.monotonic()

            try:
                self._check_purge(is_cleaning)
                previous_transaction = last_transaction
                last_transaction = self._engine.last_transaction()
                if last_transaction != previous_transaction:
                    # Many short transactions in a row can keep this thread from the locks, which is no stall.
                    self.record_progress()
                if is_in_doubt or self._engine.journal.write_count != checked_write_count:
                    checks_left = CHECKS_AFTER_WORK
                self._engine.check_disk(CHECK_SECONDS, writes=checks_left > 0)
                self._check_room()
            except StoreBusyError:  # The locks were not free. `_since` stays, so this becomes a stall if it lasts.
                pass
            except StoreFullError:
                self._error = "its disk or its store is full: free space, or delete records"
                if is_cleaning.acquire(blocking=False):  # a follower would keep deleted records until its next cleaning
                    cleaner_of(self._engine).start(then=is_cleaning.release)
            except KafkaliteError, OSError:
                self._error = "its writes fail: check the disk and the kernel log"
            else:
                self._since = None
                self._error = ""
                if checks_left:
                    checked_write_count = self._engine.journal.write_count  # The check itself has written too.
                    checks_left -= 1
