"""Check: prove that a store's index matches its journal, even while the store is in use.

It verifies invariants 1 to 3 of docs/internals.md: published data is intact, offsets are dense, and the index
follows from the journal. It reads the journal from end to end, derives the tables again into a temporary index, and
compares both row by row. Offsets without a batch must be known as lost: a repair leaves the record `["lost", log]` in
log 0, the catalog.

Other processes continue, and so does the cleaner. The check compares a temporary copy of the index, because a long
snapshot would make the store's index grow, and retains the segments of that moment (`storage.copy.retained`).

`check_journal` does the same for a closed store, without its index, as a rebuild would read it.

A parameter named `environment` is the store's own index, or a copy of it.
"""

import contextlib
import subprocess
import sys
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import groupby, islice, starmap
from pathlib import Path
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.errors import CorruptRecordError, KafkaliteError, UnsupportedError
from kafkalite.formats.records.envelope import DELETE_HORIZON, Envelope
from kafkalite.model import Progress
from kafkalite.reports import CheckReport, LogRange
from kafkalite.runtime import interrupts
from kafkalite.runtime.interpreter import helper_command
from kafkalite.runtime.log import plural
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage import recovery
from kafkalite.storage.cleaner import timestamps
from kafkalite.storage.copy.backup import copy_index
from kafkalite.storage.copy.retained import RetainedJournal, restarting
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, key_index, ledger
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.stale_rows import StaleRows
from kafkalite.storage.journal import own_files, segment
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place, resolve
from kafkalite.storage.journal.segment import Header, JournalEnd
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.storage.opening.trusting import is_trusted, written_end
from kafkalite.storage.recovery import Derivation, JournalScan, SegmentPath
from kafkalite.storage.repair import damaged_files, salvage
from kafkalite.storage.repair.salvage import Owners, Salvage
from kafkalite.system import disk

MAX_PROBLEMS: Final = 100
PROGRESS_BYTES: Final = 1 << 20
PROBE_TIMEOUT: Final = 3600.0
TABLE_NAMES: Final = {
    index.BATCHES: "batches",
    index.LOGS: "logs",
    index.PRODUCERS: "producers",
    index.TOPICS: "topics",
    index.SEGMENTS: "segments",
    index.CATALOG: "catalog",
    index.STATE: "state",
    index.KEYS: "keys",
    index.SECONDARY: "secondary",
}

Row = tuple[bytes, bytes]
"""The key and the value of a row of the index. The first byte of the key names its table."""


def check_open_store(engine: Engine, progress: Progress | None = None) -> CheckReport:
    """Check a store that this process has open."""
    engine.check_open()
    return check(engine.index, engine.journal, engine.current_location(), progress)


def check(environment: Index, journal: Journal, place: Place, progress: Progress | None = None) -> CheckReport:
    """Check an open store and the files around its journal, while other processes append and clean."""
    report = restarting(partial(_check_snapshot, environment, journal, place, progress))
    _check_files(place, journal, report)
    return report


def _check_snapshot(environment: Index, journal: Journal, place: Place, progress: Progress | None) -> CheckReport:
    """Check the store as of now. If the journal is damaged, locate the damage.

    Raises `EvictedError` if appends took the space of a segment that was still to be read.
    """
    report = CheckReport()
    positions = environment.positions()
    retained = None

    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(place.scratch_directory())
        path = directory / "index"
        try:
            # The segments are retained before the index is copied, so that all batches that the copy names still exist.
            retained = stack.enter_context(RetainedJournal(environment.positions, journal, place))
            positions = copy_index(environment, path)
            headers = [part.header for part in retained.snapshot(positions.tail)]
            with contextlib.closing(Index(path, read_only=True)) as copy, _temporary_index(directory) as derived:
                _Comparison(copy, journal, derived, report, progress).run(SegmentPath(headers, ()))
        except CorruptRecordError as error:
            if retained:
                retained.verify()  # An evicted segment looks like damage.
            report.problems.append(str(error))
            _locate_damage(place, JournalEnd(positions.tail, positions.chain), report)

        # A check without problems is valid even after an eviction, because it had read that segment before.
        if retained and not report.ok:
            retained.verify()
    return report


def _temporary_index(directory: Path) -> "contextlib.closing[Index]":
    return contextlib.closing(Index(directory / "derived", create=True))


def check_journal(place: Place, superblock: Superblock, progress: Progress | None = None) -> CheckReport:
    """Check the journal of a closed store without its index, as a rebuild would read it.

    Raises the errors of a rebuild: `CorruptRecordError`, `StoreVersionError`.
    """
    report = CheckReport()
    with place.journal(superblock.store_id) as journal:
        clean_end = recovery.clean_end_of(superblock)
        path = recovery.find_path(journal, superblock.era_segment, clean_end)
        with place.scratch_directory() as directory, _temporary_index(directory) as derived:
            replay = _Replay(journal, derived, report, progress)
            end = replay.read(path, clean_end)
            replay.finish()

    expected_end = written_end(place, superblock)
    if end.position < expected_end:
        report.problems.append(
            f"the journal was written up to {expected_end:#x}, and can be followed only to {end.position:#x}"
        )
    return report


def index_problems(place: Place, superblock: Superblock) -> list[str]:
    """Return the problems in the index of a closed store whose journal is undamaged.

    A child process reads it: LMDB has no checksums, and a process that follows damaged pages may be killed.
    """
    if not disk.exists(place.index):
        return ["the index is missing"]
    with disk.opened(place.file, write=False) as fd:
        try:
            if not is_trusted(place, fd, superblock):
                return ["the index belongs to another store, or to another state of this one"]
        except CorruptRecordError as error:
            return [str(error)]

    try:
        command = [*helper_command(__name__), str(place.path)]
    except UnsupportedError as error:
        return [f"the index cannot be verified, only rebuilt, because {error}"]
    child = subprocess.run(command, capture_output=True, text=True, check=False, timeout=PROBE_TIMEOUT)  # noqa: S603
    if child.returncode == 0:
        return []

    lines = child.stdout.splitlines()
    problems = [line.removeprefix("problem: ") for line in lines if line.startswith("problem: ")]
    if not problems:
        return [f"the index cannot be read: a process that reads it exits with status {child.returncode}"]
    return problems


def probe() -> None:
    """Run in the child of `index_problems`: compare the index at the path in argv, and exit with 0 if it matches."""
    place = resolve(sys.argv[1])
    superblock, superblock_problem = damaged_files.read_superblock(place)
    if superblock is None:
        sys.exit(f"problem: {superblock_problem}")

    journal = Journal(place.segments(superblock.store_id), superblock.store_id)
    environment = Index(place.index, read_only=True)
    problems = _check_snapshot(environment, journal, place, None).problems
    for problem in problems:
        single_line = " ".join(problem.split())
        sys.stdout.write(f"problem: {single_line}\n")
    sys.exit(1 if problems else 0)


# Reading the journal


class _UnreadableBatch(NamedTuple):
    """A batch whose frame is valid but that cannot be read."""

    log_id: int
    envelope: Envelope
    position: int
    problem: str


class _Replay:
    """Reads the journal, derives an index from it, and reports the problems of its batches by topic."""

    def __init__(self, journal: Journal, derived: Index, report: CheckReport, progress: Progress | None) -> None:
        self._journal = journal
        self._derived = derived
        self.derivation = Derivation(derived)
        self._report = report
        self._progress = progress
        self.headers: list[Header] = []
        self._read_bytes = 0
        self._reported_bytes = 0
        self._total_bytes = 0

        # These batches are judged at the end, when the topics and the recorded losses are known.
        self._unreadable_batches: list[_UnreadableBatch] = []
        self._empty_ranges: list[LogRange] = []

    def read(self, path: SegmentPath, end: JournalEnd | None) -> JournalEnd:
        """Read everything up to `end`, or as far as a rebuild would, and return that end; raises for damage."""
        # Each header says where the segment before it ends.
        earlier_bytes = sum(segment.byte_of(header.previous.position) for header in path.headers[1:])
        last_segment_bytes = segment.byte_of(end.position) if end else path.headers[-1].size
        self._total_bytes = earlier_bytes + last_segment_bytes

        scan = JournalScan(self._journal, path, end)
        for frame in scan.frames():
            self._add(frame)

        # `entered` has each segment that the scan has read, with the position at which it ends.
        self.headers += [header for header, _ in scan.entered]
        self._report.segments = len(self.headers)
        self._report_progress(self._total_bytes)
        return scan.end

    def _add(self, frame: Frame) -> None:
        """Add a frame to the derived index and to the totals, and check its batch."""
        report = self._report
        envelope = self.derivation.add(frame)
        report.frames += 1
        report.bytes += frame.length

        problem = salvage.batch_problem(frame)
        if problem:
            self._unreadable_batches.append(_UnreadableBatch(frame.log_id, envelope, frame.position, problem))
        else:
            report.records += envelope.count

        # An empty batch stands for lost offsets, unless compaction has left it, which sets DELETE_HORIZON.
        if not envelope.count and not envelope.attributes & DELETE_HORIZON:
            self._empty_ranges.append(LogRange(frame.log_id, envelope.base_offset, envelope.last_offset))
        self._report_progress(frame.end - frame.position)

    def _report_progress(self, size: int) -> None:
        """Count `size` more bytes as read. Call the callback after every `PROGRESS_BYTES`, and at the end."""
        self._read_bytes = min(self._read_bytes + size, self._total_bytes)
        if self._progress is None:
            return
        if self._read_bytes - self._reported_bytes >= PROGRESS_BYTES or self._read_bytes == self._total_bytes:
            self._reported_bytes = self._read_bytes
            self._progress(self._read_bytes, self._total_bytes)

    def finish(self) -> None:
        """Complete the derived index, compute the totals, and report the problems."""
        self.derivation.finish(self.headers)
        report = self._report
        owners = Owners()
        with self._derived.reading, self._derived.snapshot() as transaction:
            for key, value in index.rows(transaction, index.TOPICS):
                name = key.removeprefix(index.TOPICS).decode(errors="replace")
                owners.add(name, msgpack.unpackb(value)["logs"])
                report.topics += 1
            recorded_losses = _recorded_losses(transaction)
            stale_rows = StaleRows(transaction)
        report.logs = len(self.derivation.ends)

        for log_id, envelope, position, problem in self._unreadable_batches:
            location = f"segment {segment.number_of(position)}, byte {segment.byte_of(position)}"
            offsets = owners.named(LogRange(log_id, envelope.base_offset, envelope.last_offset))
            report.problems.append(f"{offsets}, {location}: {problem}")

        for offsets in self._empty_ranges:
            # A gap needs no record if its topic was deleted, or if it lies before the log start offset.
            if stale_rows.is_deleted(offsets.log_id) or offsets.last < stale_rows.starts.get(offsets.log_id, 0):
                continue
            losses = recorded_losses.get(offsets.log_id, [])
            if not any(start <= offsets.first and offsets.last < end for start, end in losses):
                report.problems.append(f"{owners.named(offsets)} have no records, and are not recorded as lost")

        for log_id, losses in sorted(recorded_losses.items()):
            report.lost += [owners.named(LogRange(log_id, start, end - 1)) for start, end in losses]

        deleted_logs = [log_id for log_id in self.derivation.ends if stale_rows.is_deleted(log_id)]
        if deleted_logs:
            report.notes.append(
                f"{plural(len(deleted_logs), 'log')} of deleted topics, whose space has not been reclaimed yet"
            )


def _recorded_losses(transaction: lmdb.Transaction) -> dict[int, list[list[int]]]:
    """Return the ranges of offsets that a repair discarded, as [first, end], by log id."""
    losses = {}
    for row_key, value in index.rows(transaction, index.CATALOG):
        # A key of the catalog is either a name in ASCII, or a MessagePack array, whose first byte is not ASCII.
        packed_key = row_key.removeprefix(index.CATALOG)
        if packed_key[:1].isascii():
            continue

        key = msgpack.unpackb(packed_key)
        if key[0] == "lost":
            log_id = key[1]
            losses[log_id] = msgpack.unpackb(value)
    return losses


# Comparing


class _Comparison:
    """Compares an index that does not change with the one derived from the journal."""

    def __init__(
        self, environment: Index, journal: Journal, derived: Index, report: CheckReport, progress: Progress | None
    ) -> None:
        self._environment = environment
        self._journal = journal
        self._derived = derived
        self._report = report
        self._replay = _Replay(journal, derived, report, progress)

    def run(self, path: SegmentPath) -> None:
        """Compare everything. Raises `CorruptRecordError` if the journal is damaged."""
        positions = self._environment.positions()
        if positions.durable > positions.tail or positions.published > positions.tail:
            self._report.problems.append(f"the positions are out of order: {positions}")

        self._replay.read(path, JournalEnd(positions.tail, positions.chain))
        self._replay.finish()

        with self._environment.begin() as stored:
            for table in TABLE_NAMES:
                self._compare(table, stored)
            if self._report.ok:
                self._check_ledger(stored)

    def _check_ledger(self, stored: lmdb.Transaction) -> None:
        """Compare the cleaner's totals with the rows of batches.

        These totals, the ledger, are not derived from the journal, so `_compare` cannot verify them.
        """
        ledger_rows: dict[bytes, bytes] = {}
        for table in ledger.TABLES:
            ledger_rows.update(index.rows(stored, table))

        rows_by_log = groupby(index.rows(stored, index.BATCHES), lambda row: _log_id_of(row[0]))
        batches_by_log = ((log_id, starmap(index.batch_row, rows)) for log_id, rows in rows_by_log)
        self._report.problems += islice(ledger.problems(batches_by_log, ledger_rows), MAX_PROBLEMS)

    def _segment_exists(self, row: Row) -> bool:
        """Return whether a row's segment still exists: a killed cleaner may have left the row of a freed one."""
        key, _ = row
        number = int.from_bytes(key.removeprefix(index.SEGMENTS))
        headers = self._replay.headers
        next_index = bisect_right(headers, number, key=lambda header: header.number)
        # Freeing a segment writes a link into the next remaining header, which then `skips` its number.
        is_freed = next_index < len(headers) and headers[next_index].skips(number)
        return not is_freed

    def _histories(self, transaction: lmdb.Transaction, starts: Mapping[int, int]) -> Iterator[Row]:
        """Yield each key of the key index, with all its entries between its log's start and end offsets."""
        ends = self._replay.derivation.ends
        for key, _ in index.rows(transaction, index.KEYS):
            log_id = _log_id_of(key)
            entries = key_index.entries(transaction, key, starts.get(log_id, 0), ends.get(log_id, 0))
            if entries:
                yield key, entries

    def _with_derived_timestamp(self, derived: lmdb.Transaction, key: bytes, value: bytes) -> Row:
        """Return a batch's stored row, or the derived one if they differ only in a timestamp that is valid too.

        A row has the maximum timestamp of its log so far. After a removal of records, that is only an upper bound, so
        two correct indexes may disagree.
        """
        derived_value = index.get(derived, key)
        if derived_value is None or derived_value == value or len(derived_value) != len(value):
            return key, value

        log_id = _log_id_of(key)
        derived_row = index.batch_row(key, derived_value)
        stored_row = index.batch_row(key, value)
        has_removals = self._has_removals(derived, log_id)
        if stored_row._replace(max_timestamp=derived_row.max_timestamp) != derived_row:
            return key, value
        if stored_row.max_timestamp > derived_row.max_timestamp and not has_removals:
            return key, value

        if self._environment.read(timestamps.is_valid, self._journal, log_id, derived_row.last_offset):
            return key, derived_value
        return key, value

    def _has_removals(self, derived: lmdb.Transaction, log_id: int) -> bool:
        """Return whether records may have been removed from a log: it has rewritten batches, or its start has moved."""
        if log_id in self._replay.derivation.copied:
            return True
        start_offset, _ = index.log_bounds(derived, log_id)
        return start_offset != 0

    def _compare(self, table: bytes, stored: lmdb.Transaction) -> None:
        """Compare a table's rows that have an effect. The cleaner deletes those of removed batches only later."""
        if table == index.KEYS:
            self._replay.derivation.index_keys(self._journal, report=do_nothing)

        with self._derived.begin() as derived:
            stale_rows = StaleRows(derived)
            actual = index.rows(stored, table)
            expected = _effective(index.rows(derived, table), stale_rows)
            if table == index.KEYS:
                actual = self._histories(stored, stale_rows.starts)
                expected = self._histories(derived, stale_rows.starts)
            elif table == index.SEGMENTS:
                actual = filter(self._segment_exists, actual)
            elif table == index.BATCHES:
                actual = (self._with_derived_timestamp(derived, key, value) for key, value in actual)

            differences = _differences(TABLE_NAMES[table], _effective(actual, stale_rows), expected, self._report)
            max_differences = max(0, MAX_PROBLEMS - len(self._report.problems))
            self._report.problems += islice(differences, max_differences)


def _log_id_of(key: bytes) -> int:
    """Return the log id in a row's key: the four bytes after the one that names the table."""
    return int.from_bytes(key[1:5])


def _effective(rows: Iterator[Row], stale_rows: StaleRows) -> Iterator[Row]:
    """Yield the rows without what refers to removed records or deleted topics."""
    for key, value in rows:
        effect = stale_rows.effect(key, value)
        if effect is not None:
            yield key, effect


def _locate_damage(place: Place, end: JournalEnd, report: CheckReport) -> None:
    """Report what can still be read of a damaged journal, and what cannot, by topic and offset."""
    survey = Salvage(place, end).survey()
    report.segments = len(survey.path)
    report.frames = survey.batches
    report.records = survey.records
    report.bytes = survey.bytes

    report.problems += [f"damaged: {damage}" for damage in survey.damages]
    report.problems += [f"unreadable: {offsets}" for offsets in survey.lost]
    report.problems.append(
        "the undamaged records remain readable; close the store and run `kafkalite repair` to discard the unreadable "
        "ones"
    )
    del report.problems[MAX_PROBLEMS:]


def _differences(name: str, actual: Iterator[Row], expected: Iterator[Row], report: CheckReport) -> Iterator[str]:
    """Yield a message for each difference between two sorted sequences of rows, and count the rows in the report."""
    # No real row has an empty key, so this one marks the end of a sequence.
    no_row = (b"", b"")
    actual_key, actual_value = next(actual, no_row)
    expected_key, expected_value = next(expected, no_row)

    while actual_key or expected_key:
        report.rows += 1
        if actual_key == expected_key:
            if actual_value != expected_value:
                yield (
                    f"index, {name}: the row {actual_key.hex()} is {actual_value.hex()}, "
                    f"the journal says {expected_value.hex()}"
                )
            actual_key, actual_value = next(actual, no_row)
            expected_key, expected_value = next(expected, no_row)
        elif not expected_key or (actual_key and actual_key < expected_key):
            yield f"index, {name}: the row {actual_key.hex()} is not in the journal"
            actual_key, actual_value = next(actual, no_row)
        else:
            yield f"index, {name}: the row {expected_key.hex()} is missing"
            expected_key, expected_value = next(expected, no_row)


# The files around the journal


def half_problems(place: Place) -> list[str]:
    """Return a message for a damaged half of the superblock, in a store whose other half is readable."""
    return [
        f"half {number} of the superblock is damaged; the other one is used, and the next open rewrites it"
        for number in damaged_files.damaged_halves(place)
    ]


def _check_files(place: Place, journal: Journal, report: CheckReport) -> None:
    """Check the superblock's halves, prepared segments, and files that do not belong to the store."""
    report.problems += half_problems(place)

    try:
        regions = journal.segments.regions()
    except (KafkaliteError, OSError) as error:
        interrupts.reraise()
        report.problems.append(str(error))
        return

    for region in regions:
        if region.number == segment.UNKNOWN:
            report.notes.append(f"the {region.size} bytes from byte {region.start} of the file belong to no segment")
        elif region.header is None:
            report.notes.append(f"segment {region.number} is prepared and still empty ({region.size} bytes)")

    if place.is_directory:
        for name in place.entries():
            if not own_files.is_store_name(name):
                report.notes.append(f"the file {name} does not belong to the store")


if __name__ == "__main__":
    probe()
