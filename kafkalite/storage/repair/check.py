"""Check: prove that a store's index matches its journal, even while the store is in use.

It verifies invariants 1 to 3 of docs/reading-the-source.md. It reads the journal from end to end, derives the tables
again into a temporary index, and compares both row by row. Offsets without a batch must be known as lost: a repair
leaves the fact `["lost", log]` in log 0.

Other processes continue, and so does the cleaner. The check compares a temporary copy of the index, because a long
snapshot would make the store's index grow, and retains the segments of that moment (`storage.copy.retained`).

`check_journal` does the same for a closed store, without its index, as a rebuild would read it.
"""

import contextlib
import subprocess
import sys
import tempfile
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import groupby, islice
from pathlib import Path
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.errors import CorruptRecordError, KafkaliteError, UnsupportedError
from kafkalite.formats.records.envelope import DELETE_HORIZON, Envelope
from kafkalite.interpreter import helper_command
from kafkalite.model import Progress
from kafkalite.reports import CheckReport, LogRange
from kafkalite.storage import recovery
from kafkalite.storage.cleaner import timestamps
from kafkalite.storage.copy.backup import copy_index
from kafkalite.storage.copy.retained import RetainedJournal, restarting
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, key_index, ledger
from kafkalite.storage.index.index import Index
from kafkalite.storage.index.stale_rows import StaleRows
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place, resolve
from kafkalite.storage.journal.segment import Header, JournalEnd
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.storage.opening import is_trusted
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


def check_open_store(engine: Engine, progress: Progress | None = None) -> CheckReport:
    """`check` for a store that this process has open."""
    engine.check_open()
    return check(engine.index, engine.journal, engine.current_location(), progress)


def check(environment: Index, journal: Journal, place: Place, progress: Progress | None = None) -> CheckReport:
    """Check an open store and the files around its journal, while other processes append and clean."""
    report = restarting(partial(_check_snapshot, environment, journal, place, progress))
    _check_files(place, journal, report)
    return report


def _check_snapshot(environment: Index, journal: Journal, place: Place, progress: Progress | None) -> CheckReport:
    """Check the store as of now. If the journal is damaged, locate the damage. Raises `EvictedError`."""
    report, positions, retained = CheckReport(), environment.positions(), None
    with contextlib.ExitStack() as stack:
        path = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kafkalite-check-")), "index")
        try:
            retained = stack.enter_context(RetainedJournal(environment.positions, journal, place))
            positions = copy_index(environment, path)
            headers = [part.header for part in retained.snapshot(positions.tail)]
            with contextlib.closing(Index(path, read_only=True)) as copy, _temporary_index() as derived:
                _Comparison(copy, journal, derived, report, progress).run(SegmentPath(headers, ()))
        except CorruptRecordError as error:
            if retained:
                retained.verify()
            report.problems.append(str(error))
            _locate(place, JournalEnd(positions.tail, positions.chain), report)
        if retained and not report.ok:  # otherwise, whatever was evicted had been read before
            retained.verify()
    return report


@contextlib.contextmanager
def _temporary_index() -> Iterator[Index]:
    with (
        tempfile.TemporaryDirectory(prefix="kafkalite-check-") as directory,
        contextlib.closing(Index(Path(directory) / "index", create=True)) as derived,
    ):
        yield derived


def check_journal(place: Place, found: Superblock, progress: Progress | None = None) -> CheckReport:
    """Check the journal of a closed store without its index, as a rebuild would read it.

    Raises the errors of a rebuild: `CorruptRecordError`, `StoreVersionError`.
    """
    report = CheckReport()
    with place.journal(found.store_id) as journal:
        sealed_at = recovery.sealed_end(found)
        path = recovery.find_path(journal, found.era_segment, sealed_at)
        with _temporary_index() as derived:
            reading = _Reading(journal, derived, report, progress)
            reading.read(path, sealed_at)
            reading.finish()
    return report


def matches_index(place: Place, found: Superblock) -> list[str]:
    """Return the problems in the index of a closed store whose journal is undamaged.

    A child process reads it: LMDB has no checksums, and a process that follows damaged pages may be killed.
    """
    if not place.index.exists():
        return ["the index is missing"]
    with disk.opened(place.file, write=False) as fd:
        if not is_trusted(place, fd, found):
            return ["the index belongs to another store, or to an earlier state of this one"]
    try:
        command = [*helper_command(__name__), str(place.path)]
    except UnsupportedError as error:
        return [f"the index cannot be verified, only rebuilt, because {error}"]
    child = subprocess.run(command, capture_output=True, text=True, check=False, timeout=PROBE_TIMEOUT)  # noqa: S603
    if child.returncode == 0:
        return []
    reported = [line.removeprefix("problem: ") for line in child.stdout.splitlines() if line.startswith("problem: ")]
    return reported or [f"the index cannot be read: a process that reads it exits with status {child.returncode}"]


def probe() -> None:
    """Run in the child of `matches_index`: compare the index at the path in argv, and exit with 0 if it matches."""
    place = resolve(sys.argv[1])
    found, why = damaged_files.read_superblock(place)
    if found is None:
        sys.exit(f"problem: {why}")
    journal = Journal(place.segments(found.store_id), found.store_id)
    environment = Index(place.index, read_only=True)
    problems = _check_snapshot(environment, journal, place, None).problems
    sys.stdout.writelines(f"problem: {' '.join(line.split())}\n" for line in problems)
    sys.exit(1 if problems else 0)


# Reading the journal


class _UnreadableBatch(NamedTuple):
    """A batch whose frame is valid but that cannot be read."""

    log_id: int
    envelope: Envelope
    position: int
    why: str


class _Reading:
    """The journal, read and derived into an empty index, with its problems by topic."""

    def __init__(self, journal: Journal, derived: Index, report: CheckReport, progress: Progress | None) -> None:
        self._journal = journal
        self._derived = derived
        self.derivation = Derivation(derived)
        self._report = report
        self._progress = progress
        self.headers: list[Header] = []
        self._unreadable: list[_UnreadableBatch] = []
        self._empty: list[tuple[int, int, int]] = []
        self._done = self._reported = self._total = 0

    def read(self, path: SegmentPath, end: JournalEnd | None) -> None:
        """Read everything up to `end`, or as far as a rebuild would; raises `CorruptRecordError`."""
        starts = [segment.byte_of(header.previous.position) for header in path.headers[1:]]
        self._total = sum(starts) + (segment.byte_of(end.position) if end else path.headers[-1].size)
        scan = JournalScan(self._journal, path, end)
        for found in scan.frames():
            self._add(found)
        self.headers += [header for header, _ in scan.entered]
        self._report.segments = len(self.headers)
        self._report_progress(self._total)

    def _add(self, found: Frame) -> None:
        report = self._report
        envelope = self.derivation.add(found)
        report.frames += 1
        report.bytes += found.length
        why = salvage.batch_problem(found)
        if why:
            self._unreadable.append(_UnreadableBatch(found.log_id, envelope, found.position, why))
        else:
            report.records += envelope.count
        if not envelope.count and not envelope.attributes & DELETE_HORIZON:  # compaction leaves empty batches as well
            self._empty.append((found.log_id, envelope.base_offset, envelope.last_offset))
        self._report_progress(found.end - found.position)

    def _report_progress(self, size: int) -> None:
        self._done = min(self._done + size, self._total)
        if self._progress is not None and (self._done - self._reported >= PROGRESS_BYTES or self._done == self._total):
            self._reported = self._done
            self._progress(self._done, self._total)

    def finish(self) -> None:
        """Once the tables are complete, compute the totals and report the problems."""
        self.derivation.finish(self.headers)
        report, owners = self._report, Owners()
        with self._derived.reading, self._derived.snapshot() as transaction:
            for key, value in index.rows(transaction, index.TOPICS):
                owners.add(key[1:].decode(errors="replace"), msgpack.unpackb(value)["logs"])
                report.topics += 1
            known_lost = _known_lost(transaction)
            removed = StaleRows(transaction)
        report.logs = len(self.derivation.ends)
        for log_id, envelope, position, why in self._unreadable:
            where = f"segment {segment.number_of(position)}, byte {segment.byte_of(position)}"
            offsets = owners.named(LogRange(log_id, envelope.base_offset, envelope.last_offset))
            report.problems.append(f"{offsets}, {where}: {why}")
        for log_id, first, last in self._empty:
            is_removed = removed.is_deleted(log_id) or last < removed.starts.get(log_id, 0)
            if not is_removed and not any(start <= first and last < end for start, end in known_lost.get(log_id, [])):
                report.problems.append(
                    f"{owners.named(LogRange(log_id, first, last))} have no records, and are not recorded as lost"
                )
        report.lost += [
            owners.named(LogRange(log_id, start, end - 1))
            for log_id, ranges in sorted(known_lost.items())
            for start, end in ranges
        ]
        ownerless = [one for one in self.derivation.ends if removed.is_deleted(one)]
        if ownerless:
            report.notes.append(f"{len(ownerless)} logs of deleted topics, whose space has not been reclaimed yet")


def _known_lost(transaction: lmdb.Transaction) -> dict[int, list[list[int]]]:
    """Return the offsets of each log that a repair discarded: [first, end]."""
    found = {}
    for row, value in index.rows(transaction, index.CATALOG):
        if row[1:2] >= b"\x80":  # a packed key; facts with a name in the index have text keys
            key = msgpack.unpackb(row[1:])
            if key[0] == "lost":
                found[key[1]] = msgpack.unpackb(value)
    return found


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
        self._reading = _Reading(journal, derived, report, progress)

    def run(self, path: SegmentPath) -> None:
        """Compare everything. Raises `CorruptRecordError` if the journal is damaged."""
        positions = self._environment.positions()
        if not positions.durable <= positions.tail >= positions.published:
            self._report.problems.append(f"the positions are out of order: {positions}")
        self._reading.read(path, JournalEnd(positions.tail, positions.chain))
        self._reading.finish()
        with self._environment.begin() as actual:
            for table in TABLE_NAMES:
                self._compare(table, actual)
            if self._report.ok:
                self._check_ledger(actual)

    def _check_ledger(self, actual: lmdb.Transaction) -> None:
        """Compare the cleaner's totals with the rows of batches."""
        rows = {key: value for table in ledger.TABLES for key, value in index.rows(actual, table)}
        by_log = groupby(index.rows(actual, index.BATCHES), lambda row: int.from_bytes(row[0][1:5]))
        batches = ((log_id, (index.batch_row(*row) for row in some)) for log_id, some in by_log)
        self._report.problems += islice(ledger.problems(batches, rows), MAX_PROBLEMS)

    def _is_segment(self, row: Row) -> bool:
        """Return whether a segment still exists: a killed cleaner may have left the row of a freed one."""
        number, headers = int.from_bytes(row[0][1:], "big"), self._reading.headers
        following = bisect_right(headers, number, key=lambda header: header.number)
        return not any(header.skips(number) for header in headers[following : following + 1])

    def _histories(self, transaction: lmdb.Transaction, starts: Mapping[int, int]) -> Iterator[Row]:
        """Yield each key with all its entries."""
        ends = self._reading.derivation.ends
        for key, _ in index.rows(transaction, index.KEYS):
            log_id = int.from_bytes(key[1:5], "big")
            if found := key_index.entries(transaction, key, starts.get(log_id, 0), ends.get(log_id, 0)):
                yield key, found

    def _with_derived_timestamp(self, derived: lmdb.Transaction, key: bytes, value: bytes) -> Row:
        """Return a batch's row for the comparison. After a removal, two indexes may have different valid bounds."""
        if (other := index.get(derived, key)) is None or other == value or len(other) != len(value):
            return key, value
        log_id, row = int.from_bytes(key[1:5]), index.batch_row(key, other)
        actual = index.batch_row(key, value)
        has_removals = log_id in self._reading.derivation.copied or index.log_bounds(derived, log_id)[0]
        if actual._replace(max_timestamp=row.max_timestamp) != row or (actual > row and not has_removals):
            return key, value
        is_valid = self._environment.read(timestamps.is_valid, self._journal, log_id, row.last_offset)
        return key, other if is_valid else value

    def _compare(self, table: bytes, stored: lmdb.Transaction) -> None:
        """Compare the rows that have an effect: the cleaner deletes those of removed batches later."""
        if table == index.KEYS:
            key_index.derive(self._derived, self._journal, {})
        with self._derived.begin() as derived:
            removed = StaleRows(derived)
            actual, expected = index.rows(stored, table), _effective(index.rows(derived, table), removed)
            if table == index.KEYS:
                actual, expected = self._histories(stored, removed.starts), self._histories(derived, removed.starts)
            elif table == index.SEGMENTS:
                actual = filter(self._is_segment, actual)
            elif table == index.BATCHES:
                actual = (self._with_derived_timestamp(derived, *row) for row in actual)
            differences = _differences(TABLE_NAMES[table], _effective(actual, removed), expected, self._report)
            self._report.problems += islice(differences, max(0, MAX_PROBLEMS - len(self._report.problems)))


def _effective(rows: Iterator[Row], removed: StaleRows) -> Iterator[Row]:
    """Yield the rows that have an effect."""
    for key, value in rows:
        effect = removed.effect(key, value)
        if effect is not None:
            yield key, effect


def _locate(place: Place, end: JournalEnd, report: CheckReport) -> None:
    """Report what can still be read of a damaged journal, and what cannot, by topic and offset."""
    found = Salvage(place, end).survey()
    report.segments, report.frames, report.records = len(found.path), found.batches, found.records
    report.bytes = found.bytes
    report.problems += [f"damaged: {one}" for one in found.damages]
    report.problems += [f"unreadable: {one}" for one in found.lost]
    report.problems.append(
        "the undamaged records remain readable; close the store and run `kafkalite repair` to discard the unreadable "
        "ones"
    )
    del report.problems[MAX_PROBLEMS:]


def _differences(name: str, actual: Iterator[Row], expected: Iterator[Row], report: CheckReport) -> Iterator[str]:
    """Compare two sorted sequences of rows."""
    have, want = next(actual, None), next(expected, None)
    while have or want:
        report.rows += 1
        if have == want:
            have, want = next(actual, None), next(expected, None)
        elif want is None or (have is not None and have[0] < want[0]):
            assert have is not None
            yield f"index, {name}: the row {have[0].hex()} is not in the journal"
            have = next(actual, None)
        elif have is None or want[0] < have[0]:
            yield f"index, {name}: the row {want[0].hex()} is missing"
            want = next(expected, None)
        else:
            yield f"index, {name}: the row {have[0].hex()} is {have[1].hex()}, the journal says {want[1].hex()}"
            have, want = next(actual, None), next(expected, None)


# The files around the journal


def slot_problems(place: Place) -> list[str]:
    """Return damage to one slot of the superblock; the other is still readable."""
    return [
        f"slot {number} of the superblock is damaged; the other one is used, and the next open rewrites it"
        for number in damaged_files.damaged_slots(place)
    ]


def _check_files(place: Place, journal: Journal, report: CheckReport) -> None:
    """Check the superblock's slots, prepared segments, and files that do not belong to the store."""
    report.problems += slot_problems(place)
    try:
        extents = journal.segments.extents()
    except (KafkaliteError, OSError) as error:
        report.problems.append(str(error))
        return
    for extent in extents:
        if extent.number == segment.UNKNOWN:
            report.notes.append(f"the {extent.size} bytes from byte {extent.start} of the file belong to no segment")
        elif extent.header is None:
            report.notes.append(f"segment {extent.number} is prepared and still empty ({extent.size} bytes)")
    if place.is_directory:
        ours = {one.name for one in (place.file, *place.index_files, place.run)}
        strays = [name for name in place.entries() if name not in ours]
        report.notes += [
            f"the file {name} does not belong to the store" for name in strays if not name.endswith(".segment")
        ]


if __name__ == "__main__":
    probe()
