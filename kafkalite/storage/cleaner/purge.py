"""Purge: erase the bytes of removed records from all files of a store, while it is in use.

A removal only makes records unreadable. After a forced cleaning, a purge does this:

    1  replaces each batch that a log's start lies in by a copy without the earlier records
    2  begins a new segment, so that all removed records lie before it
    3  rewrites the log of delayed records, unless all its records are still pending
    4  finds the earlier segments with dead frames of that log or of a topic, moves their live batches, and frees them.
       The other internal logs have no users' records; they are rewritten only to empty such a segment
    5  erases what is not part of the journal: the bytes after each segment's end, which a crash or a failover leaves,
       segments that are off the path, and unfinished copies beside the store. Damaged originals are only reported

The index and its checkpoints have keys, but never a value or a header (`internal_logs`).

Steps 1 to 4 are ordinary commits, so a purge can be stopped anywhere. The next one does what is left. In step 4 it
scans without CLEANER, and holds that lock for one segment at a time, so that appends can make room in between.

In a replicated store, the leader then appends the fact `["purge"]`, with the number of the segment of step 2. Each
replica that finds it, however much later, frees its own segments and does step 5. Then it records that number in its
index, and reports it to the leader (`replication.watchdog`).
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, suppress
from typing import Final

import msgpack

from kafkalite.common.operation import Priority
from kafkalite.errors import CorruptRecordError, StoreBusyError, StoreFullError, UnsupportedError
from kafkalite.formats.records import batch, native
from kafkalite.log import rarely
from kafkalite.model import Progress
from kafkalite.storage import catalog
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.cleaner import changed_logs, compaction, published, segment_space
from kafkalite.storage.commit import Copy, Relocation
from kafkalite.storage.copy.backup import remove_staging
from kafkalite.storage.copy.retained import SegmentToCopy, current_parts
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.journal import frame, segment, upload_state
from kafkalite.system import clock, disk
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import MAX_SLEEP

FACT: Final = ("purge",)
PURGED: Final = ledger.MEMOS + b"purged"
PATIENCE_SECONDS: Final = 10.0
"""How long to wait for copies and scans to release the dead segments."""
PAUSE_SECONDS: Final = 0.25
Locked = Callable[[], AbstractContextManager[None]]
LATE_HOST: Final = "host {} has not purged its replica yet: it does so as soon as it can, and logs what prevents that"
DAMAGED_ORIGINAL: Final = "the damaged original {} may still have removed records: delete it if no records are missing"


def progress_of(engine: Engine) -> tuple[int, int]:
    """Return the last purge of a replicated store, and the last one that this replica has completed; 0 for none."""
    with engine.reading, engine.snapshot() as transaction:
        return ledger.memo(transaction, index.CATALOG + msgpack.packb(FACT)) or 0, ledger.memo(transaction, PURGED) or 0


def is_pending(engine: Engine) -> bool:
    """Return whether this replica has yet to do its part of a purge."""
    wanted, done = progress_of(engine)
    return bool(engine.replica.id) and wanted > done


class Purge:
    """One purge. `free` frees the dead segments, and returns their size."""

    def __init__(self, engine: Engine, free: Callable[[], int]) -> None:
        self._engine = engine
        self._free = free
        self.freed = 0
        self.problems: list[str] = []
        """Where removed records are left."""

    def run(self, locked: Locked, progress: Progress | None) -> None:
        """Do all steps; `locked` holds CLEANER. Raises `StoreFullError`, and `NotLeaderError` on a follower."""
        engine = self._engine
        if engine.committer.leadership is not None:
            engine.committer.leadership.check()
        with locked():
            for key, value in published.table(engine, index.LOGS, ledger.key_of(index.LOGS, FIRST_USER_LOG)):
                self._trim(index.LOG_KEY.unpack(key)[1], index.LOG_ROW.unpack(value)[0])
            end = segment_space.roll(self._engine)
            with engine.reading, engine.snapshot() as transaction:
                count = index.log_end(transaction, DELAYED_LOG)[0] - index.log_bounds(transaction, DELAYED_LOG)[0]
                pending = sum(1 for _ in index.rows(transaction, index.STATE + bytes([DELAYED_LOG])))
            if count > pending:
                self._rewrite([DELAYED_LOG])
            changed_logs.update(engine)
        self._empty_segments(end, locked, progress or (lambda _done, _total: None))
        if engine.replica.id:
            with locked():
                fact = FACT, max(end, progress_of(engine)[0])  # a later purge may have overtaken this one
                engine.decide(lambda _: catalog.appends_of([fact]), priority=Priority.FREEING)
        deadline = Deadline(PATIENCE_SECONDS)
        while True:
            with locked():
                if self._finish(end, is_last=deadline.passed()):
                    break
            clock.sleep(PAUSE_SECONDS)
        self.problems += map(DAMAGED_ORIGINAL.format, engine.current_location().damaged_originals())

    def follow(self) -> None:
        """Do a replica's part. Under CLEANER."""
        self._finish(progress_of(self._engine)[0], is_last=True)
        for problem in self.problems:
            rarely.warning("%s is not purged yet: %s", self._engine.place.path, problem)

    # The journal

    def _trim(self, log_id: int, start: int) -> None:
        engine = self._engine
        if (row := next(published.forward(engine, log_id), None)) is None:
            return
        try:
            envelope, columns = batch.decode(published.read(engine, log_id, row))
        except (CorruptRecordError, UnsupportedError) as error:
            self.problems.append(f"the first batch of log {log_id} may still have removed records: {error}")
            return
        if first := bisect_left(columns.offsets, start):
            rest = compaction.with_records(envelope, native.pick(columns, range(first, envelope.count)))
            copy = Copy(log_id, rest, envelope.base_offset, envelope.leader_epoch, [row]).with_dropped(engine.journal)
            engine.commit(Relocation([copy], Priority.FREEING), waits=False)

    def _rewrite(self, log_ids: Collection[int]) -> None:
        for log_id in log_ids:
            if not segment_space.rewrite(self._engine, log_id, sum(segment_space.record_sizes(self._engine, log_id))):
                raise _full()

    def _empty_segments(self, end: int, locked: Locked, progress: Progress) -> None:
        """Move the live batches out of the segments before `end` that have removed records, the emptiest first."""
        engine = self._engine
        parts = [part for part in current_parts(engine.positions, engine.journal) if part.header.number < end]
        chosen: dict[int, int] = {}
        for done, part in enumerate(parts):
            progress(done, 2 * len(parts))
            live = self._live(part.header.number)
            if self._stored(part) != sum(size for log_id, size in live.items() if _has_records(log_id)):
                chosen[part.header.number] = live.total()
        with locked():
            self._rewrite({log_id for number in chosen for log_id in self._live(number) if log_id < FIRST_USER_LOG})
        for done, number in enumerate(sorted(chosen, key=chosen.__getitem__), 2 * len(parts) - len(chosen)):
            progress(done, 2 * len(parts))
            clock.sleep(5 * MAX_SLEEP)  # so that a thread that polls the lock gets it
            with locked():
                self.freed += self._free()
                if (size := self._live(number).total()) and not segment_space.relocate(engine, {number: size}):
                    raise _full()
        progress(2 * len(parts), 2 * len(parts))
        if damaged := list(filter(self._live, chosen)):
            self.problems.append(f"segments {damaged} have damaged batches: run `kafkalite repair`, then purge again")

    def _live(self, number: int) -> Counter[int]:
        """Return the bytes of a segment's live frames, by log."""
        live = Counter[int]()
        for key, value in published.table(self._engine, ledger.key_of(ledger.SHARES, number)):
            live[ledger.SHARE_KEY.unpack(key)[2]] += ledger.SHARE_ROW.unpack(value)[0]
        return live

    def _stored(self, part: SegmentToCopy) -> int | None:
        """Return the bytes of a segment's frames with users' records, live or dead; None if it is damaged or freed."""
        size, at, end = 0, part.header.start, segment.position_of(part.header.number, part.end)
        with suppress(CorruptRecordError):
            for found in self._engine.journal.frames(at, part.header.checksum, end):
                at = found.end
                size += at - found.position if found.kind == frame.BATCH and _has_records(found.log_id) else 0
        return size if at == end else None

    # This replica's own files

    def _finish(self, end: int, *, is_last: bool) -> bool:
        """Free the segments, and do step 5. Return False if some are retained, unless this attempt `is_last`."""
        engine, place = self._engine, self._engine.current_location()
        self.freed += self._free()
        if (dead := segment_space.usage_before(engine, end).dead()) and not is_last:
            return False
        if needed := upload_state.retained(place, engine.journal.store_id, dict.fromkeys(dead, 0)):
            self.problems.append(
                f"a continuous backup still needs segments {sorted(needed)}: purge again once it has uploaded them. "
                "If it is no longer used, delete the store's index-upload file"
            )
        if read := engine.locks.retained(dead):
            self.problems.append(
                f"a backup, a check or a replica is still reading segments {sorted(read)}: purge again when it is done"
            )
        if mapped := dead - needed - read:
            self.problems.append(f"another process has segments {sorted(mapped)} mapped: purge again later")
        engine.locks.spare.holding(DEFAULT_TIMEOUT, self._erase_leftovers)
        remove_staging(place)
        for path in place.unfinished_copies(is_replica=bool(engine.replica.id)):
            disk.remove_tree(path)
            disk.flush_directory(place.path.parent)
        disk.flush_directory(place.directory)
        if engine.replica.id and not dead:
            engine.write_index(index.put_rows, [(PURGED, msgpack.packb(end))])
        return True

    def _erase_leftovers(self) -> None:
        """Zero the rest of each finished segment, and remove those that the index does not know. Under SPARE."""
        engine = self._engine
        *parts, last = current_parts(engine.positions, engine.journal)
        known = published.segment_sizes(engine).keys()
        sizes = {one.number: one.size for one in engine.journal.segments.extents() if one.number < last.header.number}
        if pinned := engine.journal.remove(sizes.keys() - known):
            raise StoreBusyError(f"another process has segments {sorted(pinned)} mapped: try again")
        for header, end in parts:
            fd, start, _held = engine.journal.segments.open(header.number, write=True)
            with disk.translated(f"cannot write segment {header.number}"):
                if disk.erase(fd, start + end, start + sizes[header.number]):
                    disk.flush(fd)


def _has_records(log_id: int) -> bool:
    return log_id >= FIRST_USER_LOG or log_id == DELAYED_LOG


def _full() -> StoreFullError:
    return StoreFullError(
        "there is no room for the copies that a purge needs, so removed records are still in the store's files: free "
        "space, delete records, or raise max_store_bytes, then purge again"
    )
