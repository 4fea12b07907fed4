"""The index: one LMDB tree, derived from the journal, from which every lookup starts.

A key's first byte is its table; all else is big-endian. One tree, because each further tree costs a commit two more
pages (1 µs of 3). LMDB commits are not flushed: after a power cut the index is discarded and rebuilt.

    table          key after the first byte      value
    1 logs         log id (4)                    log start offset (8), log end offset if no batch is left (8),
                                                 maximum timestamp of what was removed (8)
    2 topics       name                          msgpack map: the topic's state, as its record in log 0 says
    3 segments     number (8)                    size (8), era (4)
    4 catalog      name of a fact                msgpack: `store` (settings), `next_log` (first log id not allocated)
    5 batches      log id (4), last offset (8)   position (8), batch length (4), running maximum timestamp (8):
                                                 the offset index, one row a batch; one byte more (1) when it is the
                                                 cleaner's copy (`compaction`)
    6 producers    log id (4), producer id (8)   the fixed fields of `ProducerState` (20), then base and last sequence
                                                 (4 each) and base offset (8) of the last five batches, oldest first
    7 positions    (nothing)                     `Positions`: where the journal ends; volatile. The shared page
                                                 has later flushes (`Index.visible_positions`)
    8 state        log id (1), record key        record value: the last one of each key of internal logs 1 to 4;
                                                 for a scheduled record only its location (`internal_logs`)
    9 locks        record key                    locks of share groups (`share_groups.state`); volatile, not derived
   10 clean        log id (4)                    `Cleaned`: how far a log was compacted; volatile, not derived
   11 keys         log id (4), a user's key      offsets of the key's last records (`key_index`)
   12 members      record key                    members of share groups (`share_groups.membership`); volatile, not
                                                 derived
   13 secondary    kind (1), see `secondary`     a sum (8) over rows of topics, catalog and state
   14 to 19                                      what the cleaner has to do (`ledger`)
   20 history      see `key_index`               offsets of a key's earlier records

The rows that every commit writes come last, side by side, so a commit copies fewer pages (this saves 0.6 µs). The end
of a log is the last row of its batches, not a row of its own. The running maximum timestamp never decreases along a
log, so a time is found by bisecting offsets: there is no table of times. After a removal it is an upper bound
(`cleaner.timestamps`).

Rows of batches before their log's start, and of logs that belong to no topic anymore, have no effect. The cleaner
deletes them a few at a time (`cleaner.changed_logs`).

LMDB has no checksums. So a reader checks each row against the frame that it names, and an index that is not trusted is
deleted unopened.

No read transaction may span a `yield`: LMDB cannot reuse a page that a reader may still see, so one stuck reader makes
the index grow by tens of KB per commit. A process can still be killed or stopped inside one. So write transactions
periodically remove dead readers, and if a stopped process pins too much of a growing index, appends wait for it, and
their error names it.

All processes must use the same LMDB lock file, or they would not see each other's transactions. A process that joins
compares the file's inode with the one in the shared page.
"""

import contextlib
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import starmap
from pathlib import Path
from struct import Struct
from typing import Any, Final, NamedTuple, TypeVar, TypeVarTuple, cast

import lmdb
import msgpack

from kafkalite import accelerator
from kafkalite.errors import ClosedError, StoreBusyError, StoreFailedError, StoreFullError, StoreGoneError
from kafkalite.log import log
from kafkalite.noop import do_nothing, never
from kafkalite.storage.index.index_map import IndexMap, copy_compactly
from kafkalite.system import clock, disk, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import is_free_within
from kafkalite.system.shared_page import Flushed, SharedPage

SCHEMA: Final = 13
READER_SECONDS: Final = 1.0
READER_CHECK_INTERVAL: Final = 64
"""Transactions between two checks of the readers. Until a check, a killed reader costs 30 KB a transaction."""
MAX_HELD_BYTES: Final = 256 << 20
"""Free bytes of the index that a stopped reader may keep from reuse; beyond that, appends wait for its process."""
READER_PAUSE: Final = 0.02

LOGS: Final = b"\x01"
TOPICS: Final = b"\x02"
SEGMENTS: Final = b"\x03"
CATALOG: Final = b"\x04"
BATCHES: Final = b"\x05"
PRODUCERS: Final = b"\x06"
POSITIONS: Final = b"\x07"
STATE: Final = b"\x08"
LOCKS: Final = b"\x09"
"""Volatile: not derived from the journal, and not compared by `check`."""
CLEAN: Final = b"\x0a"
KEYS: Final = b"\x0b"
MEMBERS: Final = b"\x0c"
"""Like `LOCKS`."""
SECONDARY: Final = b"\x0d"
HISTORY: Final = b"\x14"
LOG, SEGMENT, BATCH, PRODUCER = LOGS[0], SEGMENTS[0], BATCHES[0], PRODUCERS[0]
"""The same tables as numbers, to pack keys with."""

BATCH_KEY: Final = Struct(">BIQ")
BATCH_ROW: Final = Struct(">QIq")
BATCH_ROW_SIZE: Final = BATCH_ROW.size
COPY: Final = b"\x01"
"""Follows the row of a batch that is the cleaner's copy."""
LOG_KEY: Final = Struct(">BI")
LOG_ROW: Final = Struct(">QQq")
PRODUCER_KEY: Final = Struct(">BIq")
PRODUCER_HEAD: Final = Struct(">hQq??")
PRODUCER_BATCH: Final = Struct(">iiQ")
SEGMENT_KEY: Final = Struct(">BQ")
SEGMENT_ROW: Final = Struct(">QI")
POSITIONS_ROW: Final = Struct(">QQQQBIQQQQQQQQQ")
OFFSET_MAX: Final = 2**63 - 1
NO_TIMESTAMP: Final = -(2**63)

T = TypeVar("T")
Args = TypeVarTuple("Args")


class Positions(NamedTuple):
    """Where the journal ends. `durable` and `published` only increase; all but `chain` are positions or numbers."""

    tail: int
    """Where the next frame goes."""
    chain: int
    """The chain of the frame before the tail."""
    durable: int
    """Everything before this position is on disk."""
    published: int
    """Everything before this position is visible."""
    flush_failed: int
    """1 while the last flush is known to have failed, 2 when the failure cannot be repaired."""
    era: int
    catalog: int
    """The end offset of log 0 at the last change of topics or settings. A new log start offset is not one."""
    segment_size: int
    """Size of the segment that the tail is in."""
    spare_size: int
    """Size of the next segment once it is prepared; 0 before."""
    commits: int = 0
    """Operations that appended. This and all below: counted by all processes since the index was made; volatile."""
    batches: int = 0
    records: int = 0
    bytes: int = 0
    """Bytes of frames, padding included."""
    flushes: int = 0
    """Successful flushes."""
    flush_us: int = 0
    """Time that the flushes took together, in microseconds."""

    def after(self, flushed: Flushed) -> "Positions":
        """Return these positions, brought up to date with later flushes."""
        end = min(flushed.end, self.tail)
        return self._replace(
            durable=max(self.durable, end), published=max(self.published, end),
            flushes=flushed.count, flush_us=flushed.took_us,
        )  # fmt: skip


class BatchRow(NamedTuple):
    """A batch in the offset index. `max_timestamp` is the maximum of its log up to and including it."""

    last_offset: int
    position: int
    length: int
    max_timestamp: int
    is_copy: bool = False
    """Whether it is the cleaner's copy. A copy is visible wherever it is: the batches it replaces were published."""

    def encode(self) -> bytes:
        row = BATCH_ROW.pack(self.position, self.length, self.max_timestamp)
        return row + COPY if self.is_copy else row


class ReadTransaction(NamedTuple):
    """A read transaction: its process, and the last write transaction that it sees."""

    pid: int
    transaction: int


_new: Callable[[type[Positions], tuple[int, ...]], Positions] = tuple.__new__
_new_row: Callable[[type[BatchRow], tuple[int, ...]], BatchRow] = tuple.__new__
_unpack_positions = POSITIONS_ROW.unpack
_pack_batch_key = BATCH_KEY.pack
_unpack_batch_key = BATCH_KEY.unpack
_unpack_batch_row = BATCH_ROW.unpack_from


def _no_growth_limit() -> int:
    return 0


class Index:
    """The LMDB environment of one process.

    Reads go through `with index.reading, index.snapshot() as transaction`. The lock `reading` is held as long as the
    transaction lasts, so a fork can wait until there is none. It appears in the `with` statement itself, because only C
    code is sure to release a lock when Ctrl-C interrupts. Writes go through `write`, under WRITE.

    Either may enlarge the map (`index_map`), which invalidates open transactions: never begin one inside a snapshot.
    """

    def __init__(self, path: Path, *, read_only: bool = False, create: bool = False) -> None:
        self.path = path
        self.reading = threading.RLock()
        lifecycle.register_lock(self.reading)
        self.copying = threading.RLock()
        """Held during `copy`. Calls that must wait until no transaction is open take it after `reading`."""
        lifecycle.register_lock(self.copying)
        try:
            self.map = IndexMap(path, read_only=read_only, create=create)
        except lmdb.Error as error:
            raise _translated(path, error) from error
        self.env = self.map.env
        self.begin = self.env.begin
        self.is_closed = False
        self._page: SharedPage | None = None
        self._retirements: Sequence[int] = (0,)
        self._known_retirements = 0
        self.on_retired: Callable[[], object] = do_nothing
        """Called before `refuse_retired` raises, perhaps under `reading`."""
        self._last: Positions | None = None
        self._pages = 0
        self._has_reader_resized = False
        self.bound = 0
        """The store's `max_store_bytes`, or 0. With one, the index grows only as far as `on_map_full` allows."""
        self.on_map_full: Callable[[], int] = _no_growth_limit
        self.on_disk_full: Callable[[], bool] = never
        """Frees space for the index, and returns whether it could."""

    def close(self) -> None:
        """Close, once no transaction of this process is open; keep the journal's last positions."""
        with self.reading, self.copying:
            if self.is_closed:
                return
            self._retirements = tuple(self._retirements)  # the page is closed next
            try:
                with contextlib.suppress(StoreFailedError, StoreGoneError), self.snapshot() as transaction:
                    self._last = self.visible_positions(transaction) if transaction.get(POSITIONS) else None
            finally:
                self.is_closed = True
                self.map.close()

    def retire(self) -> None:
        """Close, and raise `StoreGoneError` from now on."""
        self._known_retirements = -1
        self.close()

    def is_retired(self) -> bool:
        """Return whether this is a replica that was retired since it was opened; see `storage.retirement`."""
        return self._retirements[0] != self._known_retirements

    def refuse_retired(self) -> None:
        """Raise `StoreGoneError` if `is_retired`."""
        if self.is_retired():
            self.on_retired()
            raise StoreGoneError(
                f"the replica {self.path.parent} was replaced by a copy from the leader, or moved, while it was open: "
                "close the store, and open it again when its host has received the copy"
            )

    def abandon(self, *, is_in_use: bool = False) -> None:
        """In a forked child: close what belongs to the parent, unless one of its transactions may be open.

        LMDB would wait for that transaction's thread, or release its locks.
        """
        self.is_closed = True
        if is_in_use:
            lifecycle.keep_forever(self.env)
        self.map.close(keeps_environment=is_in_use)

    def verify_snapshots(self, verify: Callable[[], None]) -> None:
        """With `read_only`, which takes no locks: call `verify` before and after each snapshot."""
        self.begin = cast("Any", partial(_Verified, self.env, verify))

    def last_positions(self) -> Positions | None:
        """Return the journal's positions when this was closed; None while it is open."""
        return self._last if self.is_closed else None

    def translated(self, error: lmdb.Error) -> Exception:
        """Return LMDB's error as one of kafkalite's."""
        return StoreFailedError(self.map.failure) if self.map.failure else _translated(self.path, error)

    def enlarge_or_raise(self, error: lmdb.Error, *, is_write: bool = True) -> None:
        """After a transaction failed: enlarge the map if it was too small, so that the caller can repeat the
        transaction. Otherwise raise the error as one of kafkalite's.

        A reader does not hold WRITE. It resizes only a map that is too small, in which no write transaction can be
        open. One that begins meanwhile fails with EINVAL, and is repeated.
        """
        if isinstance(error, lmdb.InvalidParameterError) and self._has_reader_resized:
            with self.reading:  # wait for that reader
                self._has_reader_resized = False
            return
        if not isinstance(error, (lmdb.MapFullError, lmdb.MapResizedError)):
            ours = self.translated(error)
            is_disk_full = isinstance(ours, StoreFullError) and not isinstance(error, lmdb.MemoryError)
            if is_write and is_disk_full and self.on_disk_full():
                return
            raise ours from error
        if isinstance(error, lmdb.MapFullError) and not is_free_within(self.copying, 0):
            is_free_within(self.copying, None)  # the pages that the copy has kept are free again, and may be enough
            return
        with self.reading, self.copying:  # no read transaction of this process may be open
            if self.is_closed:
                raise self._closed()
            if self.map.failure:
                raise self.translated(error) from error
            self._has_reader_resized |= not is_write
            is_too_small = isinstance(error, lmdb.MapFullError) or self.map.used_bytes() > self.map.size()
            if self.bound and (is_write or is_too_small):
                is_full = isinstance(error, lmdb.MapFullError) and self.map.size() >= self.map.length()
                self.map.fit(self.on_map_full() if is_full and not self._wait_for_free_pages() else 0)
            elif is_too_small:
                self.map.enlarge()  # otherwise another thread was faster
                if is_write:
                    self.on_map_full()

    def set_bound(self, bound: int) -> None:
        """Set `bound`, outside of any transaction."""
        if bound != self.bound:
            self.bound = bound
            self.enlarge_or_raise(lmdb.MapResizedError("the map may be larger than the bound allows"))

    def _wait_for_free_pages(self) -> bool:
        """If readers keep a large part of a bounded store from reuse, wait for them briefly. Under WRITE.

        Return whether they have ended. Raises `StoreBusyError` if one is stopped.
        """
        number = self.env.info()["last_txnid"]
        if self.unused_bytes() < self.bound // 16 or not (readers := self.old_readers(number)):
            return False
        deadline = Deadline(READER_SECONDS)
        while readers and not deadline.passed():
            clock.sleep(READER_PAUSE)
            self.env.reader_check()
            readers = self.old_readers(number)
        for reader in readers:
            if disk.is_stopped(reader.pid):
                raise StoreBusyError(_stopped(reader, self.unused_bytes()))
        return not readers

    def unused_bytes(self) -> int:
        """Return the size of the part of the file that holds no rows."""
        with self.reading:
            tree = self.env.stat()
        pages: int = tree["branch_pages"] + tree["leaf_pages"] + tree["overflow_pages"]
        return int(self.map.length() - pages * tree["psize"])

    def shrink(self, path: Path, scratch: Path) -> bool:
        """Replace the file, which is now at `path`, by a compact copy; return whether that was done.

        The caller holds WRITE, and no other process has the store open.
        """
        with self.reading, self.copying:
            if self.is_closed:
                raise self._closed()
            try:
                if not copy_compactly(self.env, path, scratch):
                    return False
                self.map.failure = f"shrinking the index {path} was interrupted: close the store and open it again"
                self.map.close()
                disk.rename(scratch, path)
                self.map = IndexMap(path, read_only=False, create=False)
                self.env, self.begin = self.map.env, self.map.env.begin
            except lmdb.Error as error:
                raise self.translated(error) from error
            finally:
                disk.unlink(scratch)
        return True

    def positions(self) -> Positions:
        """Return the journal's positions; raises `ClosedError`."""
        with self.reading, self.snapshot() as transaction:
            return self.visible_positions(transaction)

    def attach(self, page: SharedPage) -> None:
        """Set the shared page, which has the flushed position."""
        self._page, self._retirements, self._known_retirements = page, page.retirements, page.retirements[0]

    def visible_positions(self, transaction: lmdb.Transaction) -> Positions:
        """Return the journal's positions for readers: they include flushes that the index does not have yet."""
        if (page := self._page) is None:
            return read_positions(transaction)
        if accelerator.is_enabled and (
            row := accelerator.c.visible_positions(transaction.get(POSITIONS), page.flush_words)
        ):
            return _new(Positions, _unpack_positions(row))
        positions, flushed = read_positions(transaction), page.flushed()
        is_known = flushed.end <= positions.durable and flushed.count == positions.flushes
        return positions if is_known else positions.after(flushed)

    def copy(self, fd: int, target: Path) -> Positions:
        """Copy the index as of now to an empty file, while others read and append; return the journal's positions."""
        while True:
            try:
                with self.copying:
                    if self.is_closed:
                        raise self._closed()
                    with self.begin() as transaction:
                        positions = self.visible_positions(transaction)
                        disk.fault_point("copy index")
                        self.env.copyfd(fd, compact=True, txn=transaction)
                        return positions
            except lmdb.MapResizedError as error:
                self.enlarge_or_raise(error, is_write=False)
            except lmdb.Error as error:
                if isinstance(error, lmdb.DiskError) or disk.free_bytes(target.parent) < 16 << 20:
                    raise StoreFullError(
                        f"cannot copy the index: the disk of {target.parent} is full: free space, then try again"
                    ) from error
                raise StoreFailedError(self.map.failure or f"cannot copy the index {self.path}: {error}") from error

    def write(self, change: Callable[[lmdb.Transaction, *Args], T], *args: *Args) -> T:
        """Return `change(transaction, *args)`, once its write transaction is committed. Under WRITE.

        If the map is too small, the transaction is aborted and `change` is called again, even after it has returned. So
        it must not change what it depends on, except in the transaction. Raises kafkalite's errors for LMDB's.
        """
        while True:
            try:
                with self.begin(write=True) as transaction:
                    return change(transaction, *args)
            except lmdb.Error as error:
                self.enlarge_or_raise(error)

    def read(self, function: Callable[[lmdb.Transaction, *Args], T], *args: *Args) -> T:
        """Return `function(transaction, *args)`, called in a short read transaction."""
        with self.reading, self.snapshot() as transaction:
            return function(transaction, *args)

    def snapshot(self) -> lmdb.Transaction:
        """Return a read transaction, under `reading`. Keep it short: the index cannot reuse a page that it may still
        see.
        """
        while not self.is_closed and self._retirements[0] == self._known_retirements:
            try:
                return self.begin()
            except lmdb.Error as error:
                try:
                    self.enlarge_or_raise(error, is_write=False)
                except StoreFullError as full:  # that error promises that nothing was appended, but a flush also reads
                    raise StoreFailedError(str(full)) from full
        raise self._closed()

    def row_count(self) -> int:
        """Return the number of rows in all tables."""
        with self.reading, self.snapshot() as transaction:
            count: int = transaction.stat()["entries"]
            return count

    def _readers(self) -> list[ReadTransaction]:
        """Return the read transactions of all processes."""
        rows = [line.split() for line in self.env.readers().splitlines()[1:]]
        return [ReadTransaction(int(pid), int(number)) for pid, _, number in rows if number != "-"]

    def check_readers(self, number: int) -> ReadTransaction | None:
        """Check the readers every `READER_CHECK_INTERVAL` transactions; `number` is the last transaction. Under WRITE.

        LMDB cannot reuse a page that a reader may still see. So this removes dead readers. It returns a reader whose
        process is stopped, if the index grows because of it and `MAX_HELD_BYTES` bytes are free but kept.
        """
        self.env.reader_check()
        before, self._pages = self._pages, self.env.info()["last_pgno"]
        tree = self.env.stat()
        held = self._pages - tree["branch_pages"] - tree["leaf_pages"] - tree["overflow_pages"]
        if self._pages <= before or held * tree["psize"] < MAX_HELD_BYTES:
            return None
        return next((reader for reader in self.old_readers(number) if disk.is_stopped(reader.pid)), None)

    def old_readers(self, number: int) -> list[ReadTransaction]:
        """Return the readers that have kept pages from reuse for long, as of transaction `number`. Under WRITE."""
        return [reader for reader in self._readers() if reader.transaction <= number - READER_CHECK_INTERVAL]

    def wait_for_reader(self, reader: ReadTransaction, timeout: float | None) -> None:
        """Return when a stopped reader runs again, or is gone; raises `StoreBusyError` with its pid."""
        deadline = Deadline(timeout)
        problem = _stopped(reader, MAX_HELD_BYTES)
        has_warned = False
        while True:
            with self.reading:
                if self.is_closed:
                    raise self._closed()
                self.env.reader_check()
                if reader not in self._readers() or not disk.is_stopped(reader.pid):
                    return
            if deadline.passed():
                raise StoreBusyError(problem)
            if not has_warned:
                log().warning("%s; appends wait for it", problem)
                has_warned = True
            clock.sleep(min(READER_PAUSE, deadline.left()))

    def _closed(self) -> ClosedError:
        self.refuse_retired()
        return ClosedError(f"the store of {self.path} has been closed: open it again")

    def sync(self) -> None:
        self.env.sync(True)


def _stopped(reader: ReadTransaction, size: int) -> str:
    return (
        f"process {reader.pid} is stopped while it reads the store's index, which therefore cannot reuse its "
        f"space and has grown by {size >> 20} MiB: resume or terminate that process (kill -CONT {reader.pid})"
    )


def _translated(path: Path, error: lmdb.Error) -> Exception:
    """Return LMDB's error as one of kafkalite's. A full disk shows as EIO or as a failed write."""
    if isinstance(error, lmdb.MemoryError):
        return StoreFullError(
            f"there is not enough memory for the index {path}: free memory, or raise the limit (ulimit -v), then try "
            f"again ({error})"
        )
    if disk.free_bytes(path.parent) < 1 << 20:
        return StoreFullError(f"the disk of {path.parent} is full: free space, then try again ({error})")
    return StoreFailedError(f"the index {path} failed: {error}; close the store everywhere and open it again")


class _Verified:
    """A read transaction that holds no lock. `verify` raises, before and after it, if the index may have changed."""

    def __init__(self, env: lmdb.Environment, verify: Callable[[], None]) -> None:
        verify()
        self._transaction = env.begin()
        self._verify = verify

    def __enter__(self) -> lmdb.Transaction:
        return self._transaction

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._transaction.abort()
        if error is None or isinstance(error, Exception):  # a change may have caused the error
            self._verify()


def get(transaction: lmdb.Transaction, key: bytes) -> bytes | None:
    """Return a row's value, or None. (LMDB's types also allow buffers, which are never requested.)"""
    return transaction.get(key)  # type: ignore[return-value]  # `cast` is a call


def put_rows(transaction: lmdb.Transaction, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
    """Put rows in order, and delete those whose value is None."""
    for key, value in changes:
        if value is None:
            transaction.delete(key)
        else:
            transaction.put(key, value)


def read_positions(transaction: lmdb.Transaction) -> Positions:
    """Return the journal's positions at the last append; every index in use has this row."""
    row: Any = transaction.get(POSITIONS)
    return _new(Positions, _unpack_positions(row))


def catalog_epoch(transaction: lmdb.Transaction) -> int:
    """Return `Positions.catalog`, at a third of the cost of all fields."""
    return int.from_bytes(transaction.get(POSITIONS, b"")[37:45])


def write_positions(transaction: lmdb.Transaction, positions: tuple[int, ...]) -> None:
    """Write all fields of `Positions`."""
    transaction.put(POSITIONS, POSITIONS_ROW.pack(*positions))


def _items(rows: Any) -> Iterator[tuple[bytes, bytes]]:
    """Yield a cursor's rows, from its current position on."""
    return cast("Iterator[tuple[bytes, bytes]]", iter(rows))


def batch_row(key: bytes, value: bytes) -> BatchRow:
    """Return a row of the table of batches."""
    position, length, latest = _unpack_batch_row(value)
    return _new_row(BatchRow, (_unpack_batch_key(key)[2], position, length, latest, len(value) > BATCH_ROW_SIZE))


def batch_at(transaction: lmdb.Transaction, log_id: int, offset: int) -> BatchRow | None:
    """Return the first batch of a log whose last offset is at or after `offset`."""
    return next(batches(transaction, log_id, offset), None)


def batches(transaction: lmdb.Transaction, log_id: int, offset: int, end: int = OFFSET_MAX + 1) -> Iterator[BatchRow]:
    """Yield a log's batches, from the first whose last offset is at or after `offset` to those before `end`."""
    cursor = transaction.cursor()
    if not cursor.set_range(_pack_batch_key(BATCH, log_id, offset)):
        return
    stop = _pack_batch_key(BATCH, log_id, end)
    for key, value in _items(cursor):
        if key >= stop:
            return
        yield batch_row(key, value)


def batches_at(transaction: lmdb.Transaction, log_id: int, offsets: Iterable[int]) -> list[tuple[BatchRow, list[int]]]:
    """Return the batches that have these offsets, which increase and exist, each with its own ones."""
    cursor: Any = transaction.cursor()
    found: list[tuple[BatchRow, list[int]]] = []
    for offset in offsets:
        if found and offset <= found[-1][0].last_offset:
            found[-1][1].append(offset)
        else:
            cursor.set_range(_pack_batch_key(BATCH, log_id, offset))
            found.append((batch_row(*cursor.item()), [offset]))
    return found


def batches_backward(transaction: lmdb.Transaction, log_id: int, before: int = OFFSET_MAX) -> Iterator[BatchRow]:
    """Yield a log's batches whose last offset lies before `before`, from the last to the first."""
    found = rows_backward(transaction, LOG_KEY.pack(BATCH, log_id), _pack_batch_key(BATCH, log_id, before))
    return starmap(batch_row, found)


def log_bounds(transaction: lmdb.Transaction, log_id: int) -> tuple[int, int]:
    """Return a log's start offset, and its end offset if no batch is left."""
    return _log_row(transaction, log_id)[:2]


def _log_row(transaction: lmdb.Transaction, log_id: int) -> tuple[int, int, int]:
    row = transaction.get(LOG_KEY.pack(LOG, log_id))
    return LOG_ROW.unpack(row) if row else (0, 0, NO_TIMESTAMP)


def log_end(transaction: lmdb.Transaction, log_id: int) -> tuple[int, int]:
    """Return the end of a log, including unpublished batches: its next offset, and its maximum timestamp so far."""
    cursor = transaction.cursor()
    if cursor.prev() if cursor.set_range(_pack_batch_key(BATCH, log_id, OFFSET_MAX)) else cursor.last():
        table, owner, last_offset = (
            _unpack_batch_key(cursor.key()) if len(cursor.key()) == BATCH_KEY.size else (0, 0, 0)
        )
        if (table, owner) == (BATCH, log_id):
            return last_offset + 1, _unpack_batch_row(cursor.value())[2]
    _, end, latest = _log_row(transaction, log_id)
    return end, latest


def next_log(transaction: lmdb.Transaction, table: bytes, log_id: int) -> int | None:
    """Return the first log from `log_id` on that has a row in a table; None when there is none."""
    if log_id >> 32:
        return None
    key, _ = next(rows(transaction, table, table + log_id.to_bytes(4, "big")), (None, b""))
    return None if key is None else int.from_bytes(key[1:5], "big")


def logs_in(transaction: lmdb.Transaction, *tables: bytes) -> Iterator[int]:
    """Yield, for each table, the ids of the logs that have rows in it. The caller may change rows meanwhile."""
    for table in tables:
        log_id = next_log(transaction, table, 0)
        while log_id is not None:
            yield log_id
            log_id = next_log(transaction, table, log_id + 1)


def segment_sizes(transaction: lmdb.Transaction) -> dict[int, int]:
    """Return the size of each segment by its number."""
    return {SEGMENT_KEY.unpack(key)[1]: SEGMENT_ROW.unpack(value)[0] for key, value in rows(transaction, SEGMENTS)}


def set_timestamp(transaction: lmdb.Transaction, log_id: int, row: BatchRow, latest: int) -> None:
    """Set the running maximum timestamp in a batch's row."""
    if latest != row.max_timestamp:
        transaction.put(_pack_batch_key(BATCH, log_id, row.last_offset), row._replace(max_timestamp=latest).encode())


def raise_timestamps(transaction: lmdb.Transaction, log_id: int) -> None:
    """Restore a log's running maximum timestamps, where some rows have that of their own batch only."""
    latest = NO_TIMESTAMP
    for row in batches(transaction, log_id, log_bounds(transaction, log_id)[0]):
        latest = max(latest, row.max_timestamp)
        set_timestamp(transaction, log_id, row, latest)


def published_end(transaction: lmdb.Transaction, log_id: int, published: int) -> int:
    """Return the end offset for readers. It walks back to the first batch that lies before `published`."""
    cursor: Any = transaction.cursor()
    last = _pack_batch_key(BATCH, log_id, OFFSET_MAX)
    is_found = cursor.prev() if cursor.set_range(last) else cursor.last()
    while is_found and (key := cursor.key())[:-8] == last[:-8]:
        if _unpack_batch_row(value := cursor.value())[0] < published or len(value) > BATCH_ROW_SIZE:
            return int.from_bytes(key[-8:]) + 1
        is_found = cursor.prev()
    return log_bounds(transaction, log_id)[1]


def visible_bounds(transaction: lmdb.Transaction, logs: Iterable[int], published: int) -> Iterator[tuple[int, int]]:
    """Yield the first offset of each log, and its end offset for readers; for thousands of logs at once."""
    cursor = transaction.cursor()
    for log_id in logs:
        start, end, _ = _log_row(transaction, log_id)
        if cursor.prev() if cursor.set_range(_pack_batch_key(BATCH, log_id, OFFSET_MAX)) else cursor.last():
            key, value = bytes(cursor.key()), cursor.value()
            if key.startswith(LOG_KEY.pack(BATCH, log_id)):
                is_visible = _unpack_batch_row(value)[0] < published
                end = _unpack_batch_key(key)[2] + 1 if is_visible else published_end(transaction, log_id, published)
        yield start, end


def first_batch_since(transaction: lmdb.Transaction, log_id: int, timestamp_ms: int, end: int) -> BatchRow | None:
    """Return the first batch before offset `end` in which the log's maximum timestamp reaches `timestamp_ms`."""
    low, high = log_bounds(transaction, log_id)[0], end
    while low < high:
        middle = (low + high) // 2
        row = batch_at(transaction, log_id, middle)
        if row is not None and row.last_offset < end and row.max_timestamp < timestamp_ms:
            low = row.last_offset + 1
        else:
            high = middle
    row = batch_at(transaction, log_id, low)
    return row if row is not None and row.last_offset < end and row.max_timestamp >= timestamp_ms else None


class ProducerState(NamedTuple):
    """What a log remembers of a producer. `storage.index.producers` has the rules."""

    epoch: int
    last_offset: int = 0
    """The base offset of its last batch or marker."""
    last_timestamp: int = -1
    is_in_transaction: bool = False
    has_marker: bool = False
    batches: tuple[tuple[int, int, int], ...] = ()
    """Base sequence, last sequence and base offset of the epoch's last batches. Empty after a marker that fences."""

    @classmethod
    def decode(cls, row: bytes) -> "ProducerState":
        return cls._make(
            (*PRODUCER_HEAD.unpack_from(row), tuple(PRODUCER_BATCH.iter_unpack(row[PRODUCER_HEAD.size :])))
        )

    def encode(self) -> bytes:
        return PRODUCER_HEAD.pack(*self[:-1]) + b"".join(starmap(PRODUCER_BATCH.pack, self.batches))


def producer_state(transaction: lmdb.Transaction, log_id: int, producer_id: int) -> ProducerState | None:
    row = get(transaction, PRODUCER_KEY.pack(PRODUCER, log_id, producer_id))
    return None if row is None else ProducerState.decode(row)


def remembered_batches(transaction: lmdb.Transaction, log_id: int) -> set[int]:
    """Return the base offsets of the last batches of a log's producers."""
    states = (ProducerState.decode(row) for _, row in rows(transaction, LOG_KEY.pack(PRODUCER, log_id)))
    return {offset for state in states for _, _, offset in state.batches}


class Cleaned(NamedTuple):
    """The cleaner's state for a log."""

    end: int = 0
    """The offset up to which the log is compacted. For log 0, the journal's tail after the last cleaning."""
    time_ms: int = 0
    """When to remove the tombstones before `end`. For log 0, when the store was last cleaned. 0 for none."""


def cleaned(transaction: lmdb.Transaction, log_id: int) -> Cleaned:
    row = get(transaction, LOG_KEY.pack(CLEAN[0], log_id)) or b""
    return Cleaned(int.from_bytes(row[:8]), int.from_bytes(row[8:]))


def set_cleaned(transaction: lmdb.Transaction, log_id: int, value: Cleaned) -> None:
    transaction.put(LOG_KEY.pack(CLEAN[0], log_id), value.end.to_bytes(8) + value.time_ms.to_bytes(8))


def topic_key(name: str) -> bytes:
    return TOPICS + name.encode()


def fact(transaction: lmdb.Transaction, name: str) -> Any:
    """Return a fact of the catalog, or None."""
    row = get(transaction, CATALOG + name.encode())
    return None if row is None else msgpack.unpackb(row)


def rows(transaction: lmdb.Transaction, table: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yield all rows of a table, or those from the key `start` on."""
    cursor = transaction.cursor()
    if cursor.set_range(start or table):
        for key, value in _items(cursor):
            if not key.startswith(table):
                return
            yield key, value


def rows_backward(transaction: lmdb.Transaction, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows whose keys begin with `prefix` and are less than `end`, the last one first."""
    cursor = transaction.cursor()
    if cursor.prev() if cursor.set_range(end) else cursor.last():
        for key, value in _items(cursor.iterprev()):
            if not key.startswith(prefix):
                return
            yield key, value
