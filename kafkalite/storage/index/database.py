"""The index as one process has it open: LMDB's environment, its transactions, and its readers.

No read transaction may span a `yield`: LMDB cannot reuse a page that a reader may still see, so one stuck reader makes
the index grow by tens of KB per commit. A process can still be killed or stopped inside one. So write transactions
periodically remove dead readers, and if a stopped process (as by Ctrl-Z) pins too much of a growing index, appends wait
for it, and their error names it.

`reader_tables` keeps track of the read transactions of all processes, in any container.
"""

import contextlib
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar, TypeVarTuple, cast
from weakref import proxy

import lmdb

from kafkalite.config import MIB
from kafkalite.errors import (
    ClosedError,
    KafkaliteError,
    StoreBusyError,
    StoreFailedError,
    StoreFullError,
    StoreGoneError,
)
from kafkalite.runtime import interrupts, mutex
from kafkalite.runtime.log import log
from kafkalite.runtime.noop import do_nothing, never
from kafkalite.storage.index import index_map
from kafkalite.storage.index.index import POSITIONS, Positions, read_positions
from kafkalite.storage.index.index_map import IndexMap, copy_compactly
from kafkalite.storage.index.reader_table import MAX_READERS
from kafkalite.storage.index.reader_tables import STATE_WORD, UNANNOUNCED, ReaderTables, ReadTransaction
from kafkalite.system import background, clock, disk, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import is_free_within
from kafkalite.system.shared_page import SharedPage

READER_SECONDS: Final = 1.0
"""How long a writer in a bounded store waits for old read transactions to end, before it extends the index."""
PINNED_BOUND_DIVISOR: Final = 16
"""The writer waits only if the index's unused bytes are at least the store's bound divided by this."""
READER_CHECK_INTERVAL: Final = 64
"""Transactions between two checks of the readers. Until a check, a killed reader costs 30 KB a transaction."""
MAX_HELD_BYTES: Final = 256 * MIB
"""Free bytes of the index that a stopped reader may keep from reuse; beyond that, appends wait for its process."""
READER_PAUSE: Final = 0.02
"""Seconds between two checks while waiting for a reader."""
WRITER_SECONDS: Final = 1.0
"""How long a copy waits for a writer of its process, before it does without a larger map."""
WATCH_SECONDS: Final = 0.2
"""The time between two heartbeats, if containers share the store."""
PREFETCH_BYTES: Final = MIB // 4
MIN_FREE_TO_WRITE: Final = MIB
MIN_FREE_TO_COPY: Final = 16 * MIB
"""With less free space than these, a failure to write or to copy the index is attributed to a full disk."""

T = TypeVar("T")
Args = TypeVarTuple("Args")


def _grant_no_growth(_can_split: bool) -> int:
    return 0


def _refuse_transaction(*_arguments: object) -> NoReturn:
    raise ClosedError("the store was closed during the call: open it again")


class Index:
    """The LMDB environment of one process.

    Reads go through `with index.reading, index.snapshot() as transaction`. The lock `reading` is held as long as the
    transaction lasts, so a fork can wait until there is none. It appears in the `with` statement itself, because only C
    code is sure to release a lock when Ctrl-C interrupts. Writes go through `write`, under WRITE.

    Either may enlarge the map (`index_map`), which invalidates open transactions: never begin one inside a snapshot.

    **A transaction has one owner**: the function that began it. All other code gets a weak proxy, so that no traceback
    or generator can keep it. That matters because py-lmdb does part of its work only in the destructor:

    - A read transaction has a slot in LMDB's table of readers until it is destroyed. The next one then inherits that
      slot, and so does not need the table's lock, which a suspended process may hold.
    - The destructor aborts a write transaction at once, whereas `abort` first waits for a running `copy`.
    """

    def __init__(
        self, path: Path, *, read_only: bool = False, create: bool = False, tables: ReaderTables | None = None
    ) -> None:
        self.path = path
        self.tables = tables
        """The tables of readers, if other threads and processes use this index too."""
        self._table_words: Sequence[int] = tables.words if tables else (0,)
        self._is_copying = False
        self._is_watching = False
        """Whether `_watch` is scheduled."""
        self.on_unannounced: Callable[[], object] = do_nothing
        """Called when a writer may have been killed before it announced its commit to this process's table."""

        self.reading = mutex.RLock()
        # Registering a lock defers any `close()` in a thread that holds it, such as one that a finalizer calls.
        lifecycle.register_lock(self.reading)
        self.copying = mutex.RLock()
        """Held during `copy`. Calls that must wait until no transaction is open take it after `reading`."""
        lifecycle.register_lock(self.copying)
        self._copy_turn = mutex.RLock()
        """Held by `copy` from before it enlarges the map until it has restored it. It precedes all other locks."""
        self.writing = mutex.RLock()
        """The engine replaces this with the lock that its threads hold along with WRITE."""

        try:
            self.map = IndexMap(path, read_only=read_only, create=create, tables=tables)
        except lmdb.Error as error:
            raise _translated(path, error) from error
        self.env = self.map.env
        self.begin: Callable[..., lmdb.Transaction] = self.env.begin
        self.is_closed = False

        self._page: SharedPage | None = None
        self._withdrawals: Sequence[int] = (0,)
        """One counter, in the shared page: how often this replica was withdrawn, that is, replaced or moved."""
        self._known_withdrawals = 0
        """The value of that counter when the page was attached."""
        self.on_withdrawn: Callable[[], object] = do_nothing
        """Called before `refuse_withdrawn` raises, perhaps under `reading`."""

        self._known_positions: tuple[object, Positions | None] = (None, None)
        """What `visible_positions` has read last, and its result."""
        self._positions_at_close: Positions | None = None
        self._pages_at_last_check = 0
        self._has_reader_resized = False
        """Whether a reader may have resized the map while a write transaction was beginning."""
        self.bound = 0
        """The store's `max_store_bytes`, or 0. With one, the map is exactly as long as the file, in every process."""
        self.grant_growth: Callable[[bool], int] = _grant_no_growth
        """Takes `can_split`, and returns by how many bytes a bounded file may grow. Raises `StoreFullError`."""
        self.ensure_reserve: Callable[[], object] = do_nothing
        """Creates the store's reserve of disk space, which is not needed until a writer outgrows the first map."""
        self.on_disk_full: Callable[[], bool] = never
        """Frees space for the index, and returns whether it could."""
        self.before_write: Callable[[], object] = do_nothing
        """Called under WRITE before a write transaction begins. It marks the store as open (`storage.first_write`)."""

    def close(self) -> None:
        """Close, once no transaction of this process is open; keep the journal's last positions."""
        with self.reading, self.copying:
            if self.is_closed:
                return

            # The shared page is closed next.
            self._withdrawals = tuple(self._withdrawals)
            self._table_words = (0,)
            try:
                with contextlib.suppress(StoreFailedError, StoreGoneError), self.snapshot() as transaction:
                    if transaction.get(POSITIONS):
                        self._positions_at_close = self.visible_positions(transaction)
            finally:
                self.is_closed = True
                self.map.close()

    def withdraw(self) -> None:
        """Close, and raise `StoreGoneError` from now on."""
        self._known_withdrawals = -1  # The counter never has this value.
        self.close()

    def is_withdrawn(self) -> bool:
        """Return whether this is a replica that was withdrawn since it was opened; see `storage.withdrawal`."""
        return self._withdrawals[0] != self._known_withdrawals

    def refuse_withdrawn(self) -> None:
        """Raise `StoreGoneError` if `is_withdrawn`."""
        if self.is_withdrawn():
            self.on_withdrawn()
            raise StoreGoneError(
                f"the replica {self.path.parent} was replaced by a copy from the leader, or moved, while it was open: "
                "close the store, and open it again when its host has received the copy"
            )

    def abandon(self) -> None:
        """Close without reading or waiting, as a forked child must."""
        self.is_closed = True
        self._table_words = (0,)
        self.begin = _refuse_transaction  # In a child, the environment stays open.
        self.map.close()

    def verify_snapshots(self, verify: Callable[[], None]) -> None:
        """With `read_only`, which takes no locks: call `verify` before and after each snapshot."""
        self.begin = cast("Any", partial(_VerifiedTransaction, self.env, verify))

    def last_positions(self) -> Positions | None:
        """Return the journal's positions when this was closed; None while it is open."""
        return self._positions_at_close if self.is_closed else None

    def translated(self, error: lmdb.Error) -> Exception:
        """Return LMDB's error as one of kafkalite's."""
        if self.map.failure:
            return StoreFailedError(self.map.failure)
        return _translated(self.path, error)

    def enlarge_or_raise(self, error: lmdb.Error, *, is_write: bool = True, can_split: bool = False) -> None:
        """After a transaction failed: enlarge the map if it was too small, so that the caller can repeat the
        transaction. Otherwise raise the error as one of kafkalite's.

        `is_write` is the kind of that transaction. Only one that writes needs new pages, and so can find the map full.
        `can_split` tells `grant_growth` that smaller transactions could do the same work.
        """
        if isinstance(error, lmdb.InvalidParameterError) and self._has_reader_resized:
            with self.reading:  # The reader holds this lock until it has finished resizing.
                self._has_reader_resized = False
            return

        if not isinstance(error, (lmdb.MapFullError, lmdb.MapResizedError)):
            store_error = self.translated(error)
            is_disk_full = isinstance(store_error, StoreFullError) and not isinstance(error, lmdb.MemoryError)
            if is_write and is_disk_full and self.on_disk_full():
                return
            raise store_error from error

        is_map_full = isinstance(error, lmdb.MapFullError)
        if is_map_full and not is_free_within(self.copying, 0):
            # Wait for the `copy` in progress. The pages that its transaction keeps from reuse may be enough.
            is_free_within(self.copying, None)
            return

        with self.reading, self.copying:  # Resizing would invalidate any open read transaction of this process.
            self._check_map_is_open(error)
            if is_map_full:
                self._grow_full_map(can_split)
            elif is_write:
                self._update_map_for_writer()
            else:
                self._update_map_for_reader()

    def set_bound(self, bound: int) -> None:
        """Set `bound`, and adjust the map to it. Under WRITE, while no transaction of this thread is open."""
        if bound != self.bound:
            self.bound = bound
            with self.reading, self.copying:
                self._check_map_is_open()
                self._update_map_for_writer()

    def _check_map_is_open(self, cause: lmdb.Error | None = None) -> None:
        """Raise if the index was closed, or if its map has failed."""
        if self.is_closed:
            raise self._closed_error()
        if self.map.failure:
            raise StoreFailedError(self.map.failure) from cause

    def _grow_full_map(self, can_split: bool) -> None:
        """Find pages for a write that has run out of them. Under WRITE, `reading` and `copying`."""
        if not self.bound:
            self.map.enlarge()
            self.ensure_reserve()
            return

        # `size` is that of the map, and `length` that of the file. `fit` extends the file, and maps all of it. That may
        # be enough without an increment, if another process has already extended the file.
        is_file_full = self.map.size() >= self.map.length()
        increment = 0
        if is_file_full and not self._wait_for_free_pages():
            self.ensure_reserve()
            increment = self.grant_growth(can_split)
        self.map.fit(increment)

    def _update_map_for_writer(self) -> None:
        """Adjust the map to another process's growth, or to a new bound. Under WRITE, `reading` and `copying`."""
        if self.bound:
            # Even a map that is large enough is resized: one from before the bound was set may be too large for it.
            self.map.fit(0)
        elif self.map.is_outgrown():
            self.map.enlarge()
            self.ensure_reserve()

    def _update_map_for_reader(self) -> None:
        """Adjust the map to another process's growth. Under `reading` and `copying`.

        A reader does not hold WRITE, so it resizes only an outgrown map, in which no write transaction can be open.
        One that begins meanwhile fails with EINVAL, and `enlarge_or_raise` lets it be repeated.
        """
        self._has_reader_resized = True
        if not self.map.is_outgrown():
            return  # Another thread has resized it since the error, and may be writing now.

        if self.bound:
            self.map.fit(0)
        else:
            self.map.enlarge()

    def prepare_for_growth(self) -> None:
        """Give the map headroom, unless it enforces a bound or a copy is running. Under WRITE, between transactions."""
        if self.bound or not is_free_within(self.copying, 0):
            return
        with self.reading, self.copying:
            if not (self.is_closed or self.map.failure):
                self.map.add_headroom(index_map.GROWTH_HEADROOM)

    def _wait_for_free_pages(self) -> bool:
        """If readers keep a large part of a bounded store from reuse, wait for them briefly. Under WRITE.

        Return True if pages may have become free. Raises `StoreBusyError` if one is stopped.
        """
        last_transaction = self.env.info()["last_txnid"]
        if self.unused_bytes() < self.bound // PINNED_BOUND_DIVISOR:
            return False
        has_released = self._release_dead_readers(last_transaction)
        readers = self.old_readers(last_transaction)
        if not readers:
            return has_released

        deadline = Deadline(READER_SECONDS)
        while readers and not deadline.passed():
            clock.sleep(READER_PAUSE)
            self._release_dead_readers(last_transaction)
            readers = self.old_readers(last_transaction)

        for reader in readers:
            if self._is_stopped(reader):
                raise StoreBusyError(_stopped_reader_message(reader, self.unused_bytes()))
        return not readers

    def unused_bytes(self) -> int:
        """Return the size of the part of the file that holds no rows."""
        with self.reading:
            tree = self.env.stat()
        pages: int = tree["branch_pages"] + tree["leaf_pages"] + tree["overflow_pages"]
        return int(self.map.length() - pages * tree["psize"])

    def shrink(self, path: Path, scratch: Path, run: Path) -> bool:
        """Replace the file, which is now at `path`, by a compact copy; return whether that was done.

        The caller holds WRITE, and no other process has the store open. `run` is the store's run directory.
        """
        with self.reading, self.copying:
            if self.is_closed:
                raise self._closed_error()

            self.catch_up()
            self.prefetch()
            try:
                if not copy_compactly(self.env, path, scratch):
                    return False

                # If an error or an interrupt comes before the new map is open, later calls report this failure.
                self.map.failure = f"shrinking the index {path} was interrupted: close the store and open it again"
                self.map.close()
                disk.rename(scratch, path)
                if self.tables:
                    self.tables.reset(path, run)
                self.map = IndexMap(path, read_only=False, create=False, tables=self.tables)
                self.env = self.map.env
                self.begin = self.env.begin
            except lmdb.Error as error:
                raise self.translated(error) from error
            finally:
                disk.unlink(scratch)
        return True

    def positions(self) -> Positions:
        """Return the journal's positions; raises `ClosedError`."""
        with self.reading, self.begin_snapshot() as owned:
            try:
                return self.visible_positions(proxy(owned))
            finally:
                del owned

    def attach(self, page: SharedPage) -> None:
        """Set the page that all processes share, which has the flushed position and the count of withdrawals."""
        self._page = page
        # One statement, because the index counts as withdrawn whenever these two differ.
        self._withdrawals, self._known_withdrawals = page.withdrawals, page.withdrawals[0]

    def visible_positions(self, transaction: lmdb.Transaction) -> Positions:
        """Return the journal's positions for readers: they include flushes that the index does not have yet."""
        page = self._page
        if page is None:
            return read_positions(transaction)

        # Most reads find the same inputs as the one before, and decoding them would add a quarter to a lookup.
        inputs = transaction.get(POSITIONS), page.flush_words.tobytes()
        known_inputs, positions = self._known_positions
        if positions is None or inputs != known_inputs:
            positions = read_positions(transaction)
            flushed = page.flushed()
            if flushed.end > positions.durable or flushed.count != positions.flushes:
                positions = positions.after(flushed)
            self._known_positions = inputs, positions
        return positions

    def copy(self, fd: int, target: Path) -> Positions:
        """Copy the index as of now to an empty file, while others read and append; return the journal's positions."""
        with self._copy_turn:
            self.prefetch()
            # The index grows quickly during a copy, and its map cannot be resized until the copy ends.
            self._adjust_map(IndexMap.add_headroom)
            try:
                return self._copy(fd, target)
            finally:
                self._adjust_map(IndexMap.remove_headroom)

    def prefetch(self) -> None:
        """Read the file in order, before a pass over all rows.

        The map has no readahead, which suits lookups. A pass would wait for the disk at each page that is not cached,
        and meanwhile its transaction would make the file grow.
        """
        # The store may have been moved. Its pass is then only slower.
        with interrupts.suppress(OSError, KafkaliteError), disk.opened(self.path, write=False) as fd:
            for start in range(0, disk.file_size(fd), PREFETCH_BYTES):
                disk.read(fd, PREFETCH_BYTES, start)

    def _adjust_map(self, resize: Callable[[IndexMap], None]) -> None:
        """Resize the map between two transactions, unless it enforces a bound, or a writer is stuck."""
        if self.tables is None or self.bound or not is_free_within(self.writing, WRITER_SECONDS):
            return
        with self.writing, self.reading:
            if not (self.is_closed or self.map.failure or self.bound):
                resize(self.map)

    def needs_end_of_copy(self, error: lmdb.Error) -> bool:
        """Return whether `enlarge_or_raise` would wait for another thread's `copy`."""
        return isinstance(error, (lmdb.MapFullError, lmdb.MapResizedError)) and not is_free_within(self.copying, 0)

    def _copy(self, fd: int, target: Path) -> Positions:
        """Copy the index to `fd`, again if another process has enlarged it. `target` is only used to explain errors."""
        while True:
            try:
                # Holding `reading` for the whole copy would block this process's reads and flushes.
                with self.copying:
                    if self.is_closed:
                        raise self._closed_error()
                    return self._copy_snapshot(fd)
            except lmdb.MapResizedError as error:
                self.enlarge_or_raise(error, is_write=False)
            except lmdb.Error as error:
                if isinstance(error, lmdb.DiskError) or disk.free_bytes(target.parent) < MIN_FREE_TO_COPY:
                    raise StoreFullError(
                        f"cannot copy the index: the disk of {target.parent} is full: free space, then try again"
                    ) from error
                raise StoreFailedError(self.map.failure or f"cannot copy the index {self.path}: {error}") from error

    def _copy_snapshot(self, fd: int) -> Positions:
        """Write one snapshot of the index to `fd`, and return the journal's positions in that snapshot."""
        with self.begin() as owned:
            try:
                # A container that opens the store during a long copy must not take this process for a stopped one.
                self._is_copying = True
                if disk.HAS_PID_NAMESPACES and not self._is_watching:
                    self._start_watching()

                positions = self.visible_positions(proxy(owned))
                disk.fault_point("copy index")
                self.env.copyfd(fd, compact=True, txn=owned)
                return positions
            finally:
                self._is_copying = False
                del owned

    def write(self, change: Callable[[lmdb.Transaction, *Args], T], *args: *Args) -> T:
        """Return `change(transaction, *args)`, once its write transaction is committed. Under WRITE.

        If the map is too small, the transaction is aborted and `change` is called again, even after it has returned. So
        it must not change what it depends on, except in the transaction. Raises kafkalite's errors for LMDB's.
        """
        self.before_write()
        return self.transact(change, *args)

    def transact(self, change: Callable[[lmdb.Transaction, *Args], T], *args: *Args) -> T:
        """Like `write`, without calling `before_write`. Only that hook itself may use this."""
        while True:
            try:
                return self.write_once(change, *args)
            except lmdb.Error as error:
                self.enlarge_or_raise(error)

    def write_once(self, change: Callable[[lmdb.Transaction, *Args], T], *args: *Args) -> T:
        """Like `write`, but raise LMDB's errors instead of repeating."""
        tables = self.tables if self._table_words[STATE_WORD] else None
        if tables:
            tables.catch_up()
            tables.protect_readers()

        transaction: Any = None
        try:
            owned: Any = self.begin(None, None, True)  # The third argument is `write`.
            transaction = proxy(owned)
            result = change(transaction, *args)
            if tables:
                tables.commit(transaction)
            else:
                owned.commit()
        except BaseException:
            # This destroys the transaction, unless a cursor in the traceback still refers to it. Only then can `abort`
            # reach it. No other call comes first, so Ctrl-C cannot leave the transaction open.
            owned = None
            try:
                if transaction is not None:
                    transaction.abort()
            except ReferenceError:
                pass

            if tables:
                # Ctrl-C may have come between the commit and its announcement.
                tables.catch_up()
            raise
        return result

    def catch_up(self) -> None:
        """Let all readers see the last commit, even if its writer was killed at the end of it. Under WRITE."""
        while True:
            try:
                if self.tables:
                    self.tables.catch_up()
                # With a single table, beginning a write transaction corrects it. This one is dropped at once.
                # The correction precedes LMDB's check of the map, whose resizing could have to wait for a copy.
                with contextlib.suppress(lmdb.MapResizedError):
                    self.begin(None, None, True)
            except lmdb.Error as error:
                self.enlarge_or_raise(error)
            else:
                return

    def _start_watching(self) -> None:
        """Run `_watch` in a thread of its own, because the shared background thread may wait for a reader."""
        if not background.is_uwsgi_loader():
            thread = background.BackgroundThread("kafkalite-readers", lingers=False)
            self._is_watching = True
            # A read must work even if no thread can be started, as while the interpreter exits.
            with contextlib.suppress(RuntimeError):
                thread.after(0, partial(self._watch, thread))

    def _watch(self, thread: background.BackgroundThread) -> None:
        """Write a heartbeat for other containers, and look for an unannounced commit. Repeat that while necessary."""
        try:
            state = self._table_words[STATE_WORD]
        except ValueError:  # Another thread has closed the shared page.
            return

        if self.is_closed or self.tables is None or not (state or self._is_copying):
            self._is_watching = False
            return

        self.tables.write_heartbeat()
        if state & UNANNOUNCED:
            self.on_unannounced()
        thread.after(WATCH_SECONDS, partial(self._watch, thread))

    def read(self, function: Callable[[lmdb.Transaction, *Args], T], *args: *Args) -> T:
        """Return `function(transaction, *args)`, called in a short read transaction."""
        with self.reading, self.begin_snapshot() as owned:
            try:
                return function(proxy(owned), *args)
            finally:
                del owned

    def snapshot(self) -> AbstractContextManager[lmdb.Transaction]:
        """Return a read transaction for a `with` block, which owns it. The caller holds `reading` until it ends.

        Keep it short: the index cannot reuse a page that it may still see.
        """
        block: Any = _SnapshotBlock()
        try:
            owned: Any = self.begin_snapshot()
            block.__exit__ = owned.__exit__
            block.__enter__ = partial(proxy, owned.__enter__())
            return block  # type: ignore[no-any-return]
        finally:
            # After Ctrl-C, the traceback would keep the transaction open through these variables.
            owned = block = None

    def begin_snapshot(self) -> lmdb.Transaction:
        """Begin a read transaction that the caller owns, as `read` does. This is faster than `snapshot`."""
        if self._table_words[STATE_WORD] and not self._is_watching:
            self._start_watching()

        # The second condition is `not self.is_withdrawn()`, inlined because every read starts here.
        while not self.is_closed and self._withdrawals[0] == self._known_withdrawals:
            try:
                return self.begin()
            except lmdb.Error as error:
                try:
                    self.enlarge_or_raise(error, is_write=False)
                except StoreFullError as full_error:
                    # `StoreFullError` promises that nothing was appended, but the flush after an append also reads.
                    raise StoreFailedError(str(full_error)) from full_error
        raise self._closed_error()

    def row_count(self) -> int:
        """Return the number of rows in all tables."""
        with self.reading, self.snapshot() as transaction:
            count: int = transaction.stat()["entries"]
            return count

    def _release_dead_readers(self, last_transaction: int) -> bool:
        return self.tables is not None and self.tables.release_dead_readers(last_transaction)

    def _readers(self) -> list[ReadTransaction]:
        """Return the read transactions of all live processes."""
        return self.tables.readers() if self.tables else []

    def _is_stopped(self, reader: ReadTransaction) -> bool:
        return self.tables is not None and self.tables.is_stopped(reader)

    def check_readers(self, number: int) -> ReadTransaction | None:
        """Check the readers every `READER_CHECK_INTERVAL` transactions; `number` is the last transaction. Under WRITE.

        LMDB cannot reuse a page that a reader may still see. So this removes dead readers. It returns a reader whose
        process is stopped, if the index grows because of it and `MAX_HELD_BYTES` bytes are free but kept.
        """
        self._release_dead_readers(number)
        previous_pages = self._pages_at_last_check
        pages = self.env.info()["last_pgno"]
        self._pages_at_last_check = pages

        tree = self.env.stat()
        free_pages = pages - tree["branch_pages"] - tree["leaf_pages"] - tree["overflow_pages"]
        if pages <= previous_pages or free_pages * tree["psize"] < MAX_HELD_BYTES:
            return None

        for reader in self.old_readers(number):
            if self._is_stopped(reader):
                return reader
        return None

    def old_readers(self, number: int) -> list[ReadTransaction]:
        """Return the readers that have kept pages from reuse for long, as of transaction `number`. Under WRITE."""
        return [reader for reader in self._readers() if reader.transaction <= number - READER_CHECK_INTERVAL]

    def wait_for_reader(self, reader: ReadTransaction, timeout: float | None) -> None:
        """Wait until a stopped reader runs again or is gone. Raises `StoreBusyError` with its pid after the timeout."""
        deadline = Deadline(timeout)
        problem = _stopped_reader_message(reader, MAX_HELD_BYTES)
        has_warned = False
        while True:
            with self.reading:
                if self.is_closed:
                    raise self._closed_error()
                if reader not in self._readers() or not self._is_stopped(reader):
                    return

            if deadline.passed():
                raise StoreBusyError(problem)
            if not has_warned:
                log().warning("%s; appends wait for it", problem)
                has_warned = True
            clock.sleep(min(READER_PAUSE, deadline.left()))

    def _closed_error(self) -> ClosedError:
        """Return the error for using a closed index. If it was withdrawn, raise `StoreGoneError` instead."""
        self.refuse_withdrawn()
        return ClosedError(f"the store of {self.path} has been closed: open it again")

    def sync(self) -> None:
        """Flush the index to disk, which its commits do not do."""
        self.env.sync(True)


def _stopped_reader_message(reader: ReadTransaction, size: int) -> str:
    return (
        f"process {reader.process} is stopped while it reads the store's index, which therefore cannot reuse its "
        f"space and has grown by {size // MIB} MiB: resume or terminate that process{reader.process.how_to_resume()}"
    )


def _translated(path: Path, error: lmdb.Error) -> Exception:
    """Return LMDB's error as one of kafkalite's. A full disk shows as EIO or as a failed write."""
    if isinstance(error, lmdb.ReadersFullError):
        return StoreBusyError(
            f"all {MAX_READERS} reader slots of the index {path} are taken, one by each process that has the store "
            "open: close it in some of them, or let them connect to a server"
        )
    if isinstance(error, lmdb.MemoryError):
        return StoreFullError(
            f"there is not enough memory for the index {path}: free memory, or raise the limit (ulimit -v), then try "
            f"again ({error})"
        )
    if str(error).endswith(disk.UNMAPPABLE_TEXT):
        return disk.unmappable_error(path)
    if disk.free_bytes(path.parent) < MIN_FREE_TO_WRITE:
        return StoreFullError(f"the disk of {path.parent} is full: free space, then try again ({error})")
    return StoreFailedError(f"the index {path} failed: {error}; close the store everywhere and open it again")


class _SnapshotBlock:
    """A context manager whose two methods are assigned, so that both can be C functions, which Ctrl-C cannot skip."""

    __slots__ = ("__enter__", "__exit__")


class _VerifiedTransaction:
    """A read transaction that holds no lock. `verify` raises, before and after it, if the index may have changed."""

    def __init__(self, env: lmdb.Environment, verify: Callable[[], None]) -> None:
        verify()
        self._transaction = env.begin()
        self._verify = verify

    def __enter__(self) -> lmdb.Transaction:
        return self._transaction

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._transaction.abort()
        # Verify after an error too, because a change of the index may have caused it.
        if error is None or isinstance(error, Exception):
            self._verify()
