"""Purge: erase the bytes of removed records from all files of a store, while it is in use.

A removal only makes records unreadable. After a forced cleaning, a purge has these phases:

    1  replaces each batch that a log's start lies in by a copy without the earlier records
    2  begins a new segment, so that all removed records lie before it
    3  rewrites the log of delayed records, unless all its records are still pending
    4  finds the earlier segments with dead frames of that log or of a topic, moves their live batches, and frees them.
       The other internal logs have no users' records; they are rewritten only to empty such a segment, or one in
       which their own dead frames waste much space
    5  erases what is not part of the journal: the bytes after each segment's end, which a crash or a failover leaves,
       segments that are off the journal path, and unfinished copies beside the store. Damaged originals are kept, as
       are other files that have a copy's name, and the caller reports them (`warnings_about_originals`)

The index and its checkpoints have keys, but never a value or a header.

Phases 1 to 4 are ordinary commits, so a purge can be stopped anywhere. The next one does what is left. Phase 4 scans
without CLEANER, and holds it for one segment at a time, so that appends can make room in between.

In a replicated store, the leader then appends `["purge"]` to the catalog, with the number of the segment of phase 2,
which identifies the purge. Each replica that finds it, however much later, frees its own segments and does phase 5.
Then it records that number in its index, and reports it to the leader (`replication.watchdog`).
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Final

import msgpack

from kafkalite.backend.operation import Priority
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import CorruptRecordError, StoreBusyError, StoreFullError, UnsupportedError
from kafkalite.formats.records import batch, native
from kafkalite.model import Progress
from kafkalite.runtime.log import plural, rarely
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage import catalog
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.cleaner import changed_logs, compaction, published, segment_space
from kafkalite.storage.copy.backup import remove_staging
from kafkalite.storage.copy.retained import SegmentToCopy, current_parts
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.journal import frame, own_files, segment, superblock, upload_state
from kafkalite.storage.journal.place import Place
from kafkalite.storage.operations import Copy, Relocation
from kafkalite.system import clock, disk, scratch
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import MAX_SLEEP

FACT: Final = ("purge",)
"""The key of the catalog's record with which the leader requests a purge."""
PURGED: Final = ledger.MEMOS + b"purged"
"""The key of the row with the last purge that this replica has completed."""
PATIENCE_SECONDS: Final = 10.0
"""How long to wait for backups, checks, replicas and scans to release the dead segments."""
MAX_DEAD_RATIO: Final = 0.05
"""A segment with more dead frames is emptied even if they are all of internal logs: they count as reclaimable."""
PAUSE_SECONDS: Final = 0.25
HANDOVER_SECONDS: Final = 5 * MAX_SLEEP
"""How long CLEANER stays free between two segments, so that a thread that polls the lock gets it."""
Locked = Callable[[], AbstractContextManager[None]]
"""Returns a `with` block that holds CLEANER."""
LATE_HOST: Final = "host {} has not purged its replica yet: it does so as soon as it can, and logs what prevents that"
DAMAGED_ORIGINAL: Final = "the damaged original {} may still have removed records: delete it if no records are missing"
NOT_A_COPY: Final = "{} is named like an unfinished copy, but is not recognized as this store's: move it, or delete it"


def progress_of(engine: Engine) -> tuple[int, int]:
    """Return the last purge of a replicated store, and the last one that this replica has completed; 0 for none."""
    with engine.reading, engine.snapshot() as transaction:
        last_requested = ledger.memo(transaction, index.CATALOG + msgpack.packb(FACT)) or 0
        last_completed = ledger.memo(transaction, PURGED) or 0
    return last_requested, last_completed


def is_pending(engine: Engine) -> bool:
    """Return whether this replica has yet to do its part of a purge."""
    last_requested, last_completed = progress_of(engine)
    # `replica.id` is 0 in a store that is not replicated.
    return bool(engine.replica.id) and last_requested > last_completed


def warnings_about_originals(place: Place) -> tuple[str, ...]:
    """Describe the damaged originals beside a store, and what only has a copy's name. Only the user may delete them."""
    with disk.opened(place.file, write=False) as fd:
        block = superblock.read_existing(fd, str(place.path))

    candidates = place.unfinished_copies(is_replica=block.copy != 0)
    other_files = [path for path in candidates if not own_files.is_leftover(path, place, block.store_id)]
    return (*map(DAMAGED_ORIGINAL.format, place.damaged_originals()), *map(NOT_A_COPY.format, other_files))


def notes_on_remaining_keys(engine: Engine, topics: Sequence[TopicState], locked: Locked) -> tuple[str, ...]:
    """Describe the erased keys that a purge leaves on disk, and how to remove them."""
    tombstone_count = 0
    for topic in topics:
        if topic.is_compacted:
            for log_id in topic.log_ids:
                with locked():  # A batch that the cleaner moves meanwhile would look damaged.
                    tombstone_count += _count_deleted_keys(engine, log_id)

    notes = []
    if tombstone_count:
        notes.append(
            f"compacted topics keep {plural(tombstone_count, 'erased key')} on disk, in tombstones: once their "
            "delete_retention_ms has passed, stop your applications and run `kafkalite vacuum`"
        )
    if any(topic.settings["key_index"] for topic in topics):
        # LMDB does not overwrite what it deletes, and keeps no record of it, so these keys cannot be counted.
        notes.append(
            "erased keys may remain in unused parts of the key index: to remove them, stop your applications and run "
            "`kafkalite vacuum`"
        )
    return tuple(notes)


def _count_deleted_keys(engine: Engine, log_id: int) -> int:
    """Return the number of keys whose last record in a log is a tombstone."""
    deleted_keys: set[bytes] = set()
    for row in published.forward(engine, log_id):
        with suppress(CorruptRecordError, UnsupportedError):  # Compaction reports an unreadable batch as a problem.
            _, columns = batch.decode(published.read(engine, log_id, row), with_headers=False)
            for key, value in zip(columns.keys, columns.values, strict=True):
                if key is None:
                    continue
                if value is None:
                    deleted_keys.add(key)
                else:
                    deleted_keys.discard(key)
    return len(deleted_keys)


class Purge:
    """One purge. `free` frees the dead segments, and returns their size."""

    def __init__(self, engine: Engine, free: Callable[[], int]) -> None:
        self._engine = engine
        self._free = free
        self.freed = 0
        """The bytes of the segments that were freed."""
        self.problems: list[str] = []
        """Where removed records are left."""

    def run(self, locked: Locked, progress: Progress | None) -> None:
        """Do all phases; `locked` holds CLEANER. Raises `StoreFullError`, and `NotLeaderError` on a follower."""
        engine = self._engine
        if engine.committer.leadership is not None:
            engine.committer.leadership.check()

        with locked():
            # `index.LOGS` has the log start offsets. The scan begins after the internal logs.
            for key, value in published.table(engine, index.LOGS, ledger.key_of(index.LOGS, FIRST_USER_LOG)):
                log_start, _, _ = index.LOG_ROW.unpack(value)
                self._trim_first_batch(index.log_id_of(key), log_start)
            # `end` is the number of the new segment.
            end = segment_space.roll(engine)
            if self._has_removed_delayed_records():
                self._rewrite_internal_logs([DELAYED_LOG])
            # This subtracts the removed batches from the segments' live bytes, which `_empty_segments` relies on.
            changed_logs.update(engine)

        self._empty_segments(end, locked, progress or do_nothing)

        if engine.replica.id:
            with locked():
                last_requested, _ = progress_of(engine)
                fact = (FACT, max(end, last_requested))  # A later purge may have overtaken this one.
                engine.decide(lambda _: catalog.appends_of([fact]), priority=Priority.FREEING)

        deadline = Deadline(PATIENCE_SECONDS)
        while True:
            with locked():
                if self._finish(end, is_last_attempt=deadline.passed()):
                    break
            clock.sleep(PAUSE_SECONDS)

    def follow(self) -> None:
        """Do a replica's part of the purge that the leader has requested. The caller holds CLEANER."""
        last_requested, _ = progress_of(self._engine)
        self._finish(last_requested, is_last_attempt=True)
        for problem in self.problems:
            rarely.warning("%s is not purged yet: %s", self._engine.place.path, problem)

    # The journal

    def _trim_first_batch(self, log_id: int, start: int) -> None:
        """If a log's start offset lies inside its first batch, replace that by a copy without the earlier records."""
        engine = self._engine
        row = next(published.forward(engine, log_id), None)
        if row is None:
            return
        try:
            envelope, columns = batch.decode(published.read(engine, log_id, row))
        except (CorruptRecordError, UnsupportedError) as error:
            self.problems.append(f"the first batch of log {log_id} may still have removed records: {error}")
            return

        removed_count = bisect_left(columns.offsets, start)
        if removed_count:
            live_records = native.pick(columns, range(removed_count, envelope.count))
            trimmed_batch = compaction.with_records(envelope, live_records)
            copy = Copy(log_id, trimmed_batch, envelope.base_offset, envelope.leader_epoch, [row])
            engine.commit(Relocation([copy.with_dropped(engine.journal)], Priority.FREEING), waits=False)

    def _has_removed_delayed_records(self) -> bool:
        """Return whether the log of delayed records has any that are no longer pending."""
        with self._engine.reading, self._engine.snapshot() as transaction:
            end, _ = index.log_end(transaction, DELAYED_LOG)
            start, _ = index.log_bounds(transaction, DELAYED_LOG)
            # The index has one row for each pending record. The log also has those that were delivered or canceled.
            pending_count = sum(1 for _ in index.rows(transaction, index.STATE + bytes([DELAYED_LOG])))
        return end - start > pending_count

    def _rewrite_internal_logs(self, log_ids: Collection[int]) -> None:
        """Append the current records of these logs again, and remove all older ones. Raises `StoreFullError`."""
        for log_id in log_ids:
            size = sum(segment_space.record_sizes(self._engine, log_id))
            if not segment_space.rewrite(self._engine, log_id, size):
                raise _no_room_error()

    def _empty_segments(self, end: int, locked: Locked, progress: Progress) -> None:
        """Move the live batches out of the segments before `end` that have removed records, the emptiest first."""
        engine = self._engine
        parts = [part for part in current_parts(engine.positions, engine.journal) if part.header.number < end]
        total_work = 2 * len(parts)  # For the progress, each segment is scanned and then emptied.

        segments_to_empty: dict[int, int] = {}  # The values are their live bytes.
        for work_done, part in enumerate(parts):
            progress(work_done, total_work)
            live_bytes = self._live_bytes_by_log(part.header.number)
            live_user_bytes = sum(size for log_id, size in live_bytes.items() if _has_user_records(log_id))
            dead_bytes = part.end - live_bytes.total()
            is_wasteful = dead_bytes > MAX_DEAD_RATIO * max(part.end, segment.FIRST_SIZE)
            if is_wasteful or self._stored_user_bytes(part) != live_user_bytes:
                segments_to_empty[part.header.number] = live_bytes.total()

        with locked():
            # `relocate` moves only the batches of topics. An internal log leaves a segment by being rewritten.
            internal_logs: set[int] = set()
            for number in segments_to_empty:
                internal_logs.update(log_id for log_id in self._live_bytes_by_log(number) if log_id < FIRST_USER_LOG)
            self._rewrite_internal_logs(internal_logs)

        emptiest_first = sorted(segments_to_empty, key=lambda number: segments_to_empty[number])
        for work_done, number in enumerate(emptiest_first, start=total_work - len(emptiest_first)):
            progress(work_done, total_work)
            clock.sleep(HANDOVER_SECONDS)
            with locked():
                live_by_segment = segment_space.usage_before(engine, end).live
                engine.allocator.fit_spare(sum(live_by_segment.get(unmoved, 0) for unmoved in segments_to_empty))
                self.freed += self._free()  # Freeing the previous segment makes room for this one's copies.
                size = self._live_bytes_by_log(number).total()
                if size and not segment_space.relocate(engine, {number: size}):
                    raise _no_room_error()
        if segments_to_empty:
            # The copies have probably caused a large segment to be prepared, which only later appends would need.
            engine.allocator.fit_spare(0)
        progress(total_work, total_work)

        # `relocate` moves everything but damaged batches.
        damaged_segments = [number for number in segments_to_empty if self._live_bytes_by_log(number)]
        if damaged_segments:
            self.problems.append(
                f"segments {damaged_segments} have damaged batches: run `kafkalite repair`, then purge again"
            )

    def _live_bytes_by_log(self, number: int) -> Counter[int]:
        """Return the bytes of a segment's live frames, by log id."""
        live_bytes: Counter[int] = Counter()
        # The ledger has a segment share for each log with frames in the segment.
        for key, value in published.table(self._engine, ledger.key_of(ledger.SHARES, number)):
            _, _, log_id, _ = ledger.SHARE_KEY.unpack(key)
            size, _ = ledger.SHARE_ROW.unpack(value)
            live_bytes[log_id] += size
        return live_bytes

    def _stored_user_bytes(self, part: SegmentToCopy) -> int | None:
        """Return the bytes of a segment's frames with users' records, live or dead; None if it is damaged or freed."""
        size = 0
        position = part.header.start
        end = segment.position_of(part.header.number, part.end)
        with suppress(CorruptRecordError):
            for stored_frame in self._engine.journal.frames(position, part.header.checksum, end):
                position = stored_frame.end
                if stored_frame.kind == frame.BATCH and _has_user_records(stored_frame.log_id):
                    size += stored_frame.end - stored_frame.position
        return size if position == end else None

    # This replica's own files

    def _finish(self, end: int, *, is_last_attempt: bool) -> bool:
        """Free the dead segments before `end`, and erase what is not part of the journal. The caller holds CLEANER.

        Return False if some segments cannot be freed yet. The last attempt reports those as problems instead.
        """
        engine = self._engine
        place = engine.current_location()
        self.freed += self._free()
        unfreed_segments = segment_space.usage_before(engine, end).dead()
        if unfreed_segments and not is_last_attempt:
            return False
        self._report_unfreed(place, unfreed_segments)

        engine.locks.spare.holding(DEFAULT_TIMEOUT, self._erase_leftovers)
        remove_staging(place)
        for path in place.unfinished_copies(is_replica=bool(engine.replica.id)):
            if own_files.is_leftover(path, place, engine.journal.store_id):
                disk.remove_tree(path)
                disk.flush_directory(place.path.parent)
        for directory in filter(disk.exists, {place.directory, place.index_directory}):
            scratch.remove_abandoned(directory)  # A killed check leaves a copy of the index, which has keys.
            disk.flush_directory(directory)

        if engine.replica.id and not unfreed_segments:
            engine.write_index(index.put_rows, [(PURGED, msgpack.packb(end))])
        return True

    def _report_unfreed(self, place: Place, segments: set[int]) -> None:
        """Add a problem for each reason why these dead segments still exist."""
        # With sizes of 0, no backup exceeds its limit of retained bytes, so this returns all segments that one needs.
        segments_to_upload = upload_state.retained(place, self._engine.journal.store_id, dict.fromkeys(segments, 0))
        if segments_to_upload:
            self.problems.append(
                f"a continuous backup still needs segments {sorted(segments_to_upload)}: purge again once it has "
                "uploaded them. If it is no longer used, delete the store's index-upload file"
            )

        retained_segments = self._engine.locks.retained(segments)
        if retained_segments:
            self.problems.append(
                f"a backup, a check or a replica is still reading segments {sorted(retained_segments)}: purge again "
                "when it is done"
            )

        mapped_segments = segments - segments_to_upload - retained_segments
        if mapped_segments:
            self.problems.append(f"another process has segments {sorted(mapped_segments)} mapped: purge again later")

    def _erase_leftovers(self) -> None:
        """Zero the rest of each finished segment, and remove the segments that the index does not know.

        The caller holds SPARE, the lock under which segments are prepared and removed.
        """
        engine = self._engine
        engine.prepare_to_write()
        *finished_parts, last_part = current_parts(engine.positions, engine.journal)
        indexed_segments = published.segment_sizes(engine).keys()
        regions = engine.journal.segments.regions()
        sizes = {region.number: region.size for region in regions if region.number < last_part.header.number}

        mapped_segments = engine.journal.remove(sizes.keys() - indexed_segments)
        if mapped_segments:
            raise StoreBusyError(f"another process has segments {sorted(mapped_segments)} mapped: try again")

        for header, end in finished_parts:
            # The descriptor stays open only as long as there is a reference to `_file`.
            fd, start, _file = engine.journal.segments.open(header.number, write=True)
            with disk.translated(f"cannot write segment {header.number}"):
                has_erased = disk.erase(fd, start + end, start + sizes[header.number])
                if has_erased:
                    disk.flush(fd)


def _has_user_records(log_id: int) -> bool:
    return log_id >= FIRST_USER_LOG or log_id == DELAYED_LOG


def _no_room_error() -> StoreFullError:
    return StoreFullError(
        "there is no room for the copies that a purge needs, so removed records are still in the store's files: free "
        "space, delete records, or raise max_store_bytes, then purge again"
    )
