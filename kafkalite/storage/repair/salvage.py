"""Salvage: find the intact and the lost records of a damaged journal, without changing any file.

Every frame can be checked alone, so damage to one hides no other: the search continues at the next multiple of 8. The
rules for what counts are those of a recovery, but damage does not stop it:

path      The newest segment, and from each header the predecessor that it names. If a header is damaged or a segment
          is missing, the next older segment follows. In a cleanly closed store, segments newer than the clean end do
          not count. In others, a header does not count if the end that it names was overwritten.
end       A segment's frames count up to the end that the next header, or the clean end, names. If no end is known, they
          count up to the last position that any frame states as durable, or that the index of killed processes shows
          as written. After that, they count only in an unbroken chain: the rest is a torn tail, which was never
          acknowledged as durable. If the superblock is missing, or a damaged half may have had a clean end, it is not
          known how the store was left, and every frame counts.
stale     A frame is stale if it follows a frame but names another predecessor: it is left from an earlier use of the
          space. So are the frames chained to it, and frames whose offsets a later era assigned again.
commit    Frames up to the one with COMMIT. If damage tore a commit, the surviving part is kept, and reported.
copy      The cleaner's copies come after later batches of their log. The batches that they replaced may be gone, or
          have records that compaction removed. So a copy is used at its offsets, instead of any batch there.
          The exception is a split that was never committed: its parts may be incomplete, so an intact batch stays.

Lost records show as a gap in a log's offsets, if a later batch of the log is found. For a log's last batches, salvage
reads the headers within the damage. It trusts a header if its length leads to the next header or to the damage's end,
and its offsets are the log's next ones.

A filler's last offset delta covers the lost offsets, as when Kafka's compaction leaves an empty batch. So a log has no
gaps, readers skip the filler, and no offset is assigned again. The fact `["lost", log]` of log 0, with
`[[first, end], …]`, records the loss. These facts are the last commit of the repaired journal.

A marker of a Kafka client's transaction may be lost while the records before it survive. `lost_outcomes` finds such
batches. If they were committed, they become plain ones. If not, they lose their records.
"""

import contextlib
from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgpack

from kafkalite import config
from kafkalite.errors import CorruptRecordError, RecordTooLargeError, UnsupportedError
from kafkalite.formats.codec.internal_records import NO_TIMESTAMP
from kafkalite.formats.records import batch as batches
from kafkalite.formats.records import control, native
from kafkalite.formats.records.envelope import (
    DELETE_HORIZON,
    FIELDS,
    LENGTH_FIELD_END,
    MAGICS,
    PREFIX,
    PREFIX_SIZE,
    TRANSACTIONAL,
    Envelope,
    SealedBatch,
    parse,
    seal,
    sealed,
)
from kafkalite.formats.records.envelope import HEADER_SIZE as BATCH_HEADER_SIZE
from kafkalite.model import Progress
from kafkalite.reports import DamagedRange, LogRange, TornCommit
from kafkalite.storage import catalog, validation
from kafkalite.storage.access.acls import RESTRICTED
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG, Fact
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import valid_frames
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.storage.opening import trusting
from kafkalite.storage.repair.damaged_files import (
    PathSegment,
    damaged_halves,
    data_of,
    find_segment_path,
    find_segments,
    find_store_id,
    is_empty,
    read_superblock,
)
from kafkalite.storage.repair.lost_outcomes import (
    LostOutcomes,
    Outcomes,
    Owner,
    Remnant,
    Remnants,
    SalvagedBatch,
    remnant_of,
)
from kafkalite.system import disk

NO_LIMIT: Final = 1 << 64
"""Greater than every position and every offset."""
NEW_EPOCH: Final = -1
"""In place of the leader epoch of the repair's own batches, which will be the repaired store's era."""
MAX_OFFSETS: Final = 2**31 - 1
"""The maximum number of offsets that an empty batch can span."""
MAX_FILLED: Final = 2**48
"""The offsets that all fillers together may span. No real store has assigned as many."""
FACTS_PER_BATCH: Final = 10_000
_STORE_ID_BYTES: Final = 16
_ATTRIBUTES: Final = slice(PREFIX_SIZE, PREFIX_SIZE + 2)
"""The bytes of a batch that have its attributes."""


def batch_problem(valid_frame: Frame) -> str:
    """Describe what is wrong with a batch whose frame is valid; return "" if nothing is."""
    try:
        header = validation.check_batch(valid_frame.log_id, valid_frame.batch)
        batches.decode(valid_frame.batch)
        if header.is_control and header.count:
            control.decode(header, valid_frame.batch[BATCH_HEADER_SIZE:])
    except UnsupportedError:
        return ""  # This process lacks the batch's codec, but Kafka clients can read it.
    except (CorruptRecordError, RecordTooLargeError) as error:
        return str(error)
    return ""


class _TopicLogs(NamedTuple):
    """Consecutive partitions of a topic that have consecutive log ids."""

    topic: str
    first_partition: int
    log_count: int


class Owners:
    """Which topic each log belongs to. A topic has ranges of log ids, which are never used again."""

    def __init__(self) -> None:
        self._ranges: dict[int, _TopicLogs] = {}
        """The ranges, by their first log id."""
        self._first_ids: list[int] = []
        """The sorted keys of `_ranges`. They are sorted again on use, if the two differ in length."""

    def add(self, name: str, log_ranges: Iterable[Sequence[int]]) -> None:
        """Add the logs of a topic, as in its fact: [first log id, count] each."""
        partition = 0
        for first_id, count in log_ranges:
            self._ranges[first_id] = _TopicLogs(name, partition, count)
            partition += count

    def remove(self, names: Container[str]) -> None:
        """Forget the logs of these topics."""
        self._ranges = {first_id: logs for first_id, logs in self._ranges.items() if logs.topic not in names}
        self._first_ids = []

    def of(self, log_id: int) -> Owner:
        """Return the topic and partition of a log, even of a deleted topic. Both are None if they are not known."""
        if len(self._first_ids) != len(self._ranges):
            self._first_ids = sorted(self._ranges)

        range_index = bisect_right(self._first_ids, log_id) - 1
        if range_index >= 0:
            first_id = self._first_ids[range_index]
            logs = self._ranges[first_id]
            if log_id < first_id + logs.log_count:
                return logs.topic, logs.first_partition + log_id - first_id
        return None, None

    def end(self) -> int:
        """Return the first log id after those of all topics."""
        return max((first_id + logs.log_count for first_id, logs in self._ranges.items()), default=FIRST_USER_LOG)

    def named(self, offsets: LogRange) -> LogRange:
        """Return the same offsets, with topic and partition."""
        topic, partition = self.of(offsets.log_id)
        return offsets._replace(topic=topic, partition=partition)


class _Copy(NamedTuple):
    """The location of a batch that the cleaner has appended again."""

    base_offset: int
    last_offset: int
    position: int
    path_segment: PathSegment

    def is_part_of(self, batch: Envelope) -> bool:
        """Return whether this spans some of a batch's offsets, but not all of them, and no others."""
        is_within = batch.base_offset <= self.base_offset and self.last_offset <= batch.last_offset
        return is_within and (self.base_offset, self.last_offset) != (batch.base_offset, batch.last_offset)


def _is_split(copies: Sequence[_Copy], base_offset: int, last_offset: int, position: int) -> bool:
    """Return whether one of a log's sorted copies is newer than a batch, and begins inside it.

    The cleaner has then split the batch. Its first part may be gone, but the batch must not take that part's place:
    it may have records that were deleted from the other parts since.
    """
    first_index = bisect_left(copies, base_offset + 1, key=attrgetter("base_offset"))
    end_index = bisect_left(copies, last_offset + 1, key=attrgetter("base_offset"))
    return any(copy.position > position for copy in copies[first_index:end_index])


class _Preview(NamedTuple):
    """What must be known of the whole journal before its first commit is salvaged."""

    copies: dict[int, list[_Copy]]
    """The `_usable_copies` of each log. They are needed at their offsets, but come later in the journal."""
    has_transactions: bool
    """Whether a pass to find the outcomes of transactions is necessary."""
    settings: dict[str, Any]
    """The store's last settings. A repair uses them only to limit the size of its segments."""


def _preview(path: Sequence[PathSegment], commit_ends: Sequence[int]) -> _Preview:
    """Read the journal in advance. `commit_ends` has the end of the last commit of each segment on the path.

    Frames that do not count are read too, such as a torn tail. That can cause a needless pass, or other sizes of
    segments. A copy there only repeats published records, and may be all that is left of them if the tail is damage.
    """
    copies_by_log: dict[int, list[_Copy]] = {}
    uncommitted_copies: dict[int, list[_Copy]] = {}
    has_transactions = False
    stored_settings: dict[str, Any] = {}
    for path_segment, commit_end in zip(path, commit_ends, strict=True):
        for valid_frame in _frames_of(path_segment):
            if path_segment.end and valid_frame.end > path_segment.end.position:
                break

            if valid_frame.kind == frame.BATCH:
                if int.from_bytes(valid_frame.batch[_ATTRIBUTES]) & TRANSACTIONAL:
                    has_transactions = True
                if valid_frame.log_id == CATALOG_LOG and (packed := packed_settings(valid_frame)):
                    stored_settings = msgpack.unpackb(packed)

            if valid_frame.flags & frame.RELOCATED and not batch_problem(valid_frame):
                envelope = parse(valid_frame.batch)
                copy = _Copy(envelope.base_offset, envelope.last_offset, valid_frame.position, path_segment)
                target = copies_by_log if valid_frame.end <= commit_end else uncommitted_copies
                target.setdefault(valid_frame.log_id, []).append(copy)

    _drop_parts_of_intact_batches(uncommitted_copies, path, commit_ends)
    for log_id, copies in uncommitted_copies.items():
        copies_by_log.setdefault(log_id, []).extend(copies)

    usable_copies = {log_id: _usable_copies(copies) for log_id, copies in copies_by_log.items()}
    return _Preview(usable_copies, has_transactions, config.defaults("store") | stored_settings)


def _drop_parts_of_intact_batches(
    copies_by_log: dict[int, list[_Copy]], path: Sequence[PathSegment], commit_ends: Sequence[int]
) -> None:
    """Remove the copies that are parts of a committed, readable batch. If there are any copies, this takes a pass."""
    if not copies_by_log:
        return

    for path_segment, commit_end in zip(path, commit_ends, strict=True):
        for valid_frame in _frames_of(path_segment):
            copies = copies_by_log.get(valid_frame.log_id)
            is_committed_batch = valid_frame.kind == frame.BATCH and valid_frame.end <= commit_end
            if copies and is_committed_batch and not batch_problem(valid_frame):
                envelope = parse(valid_frame.batch)
                copies[:] = [copy for copy in copies if not copy.is_part_of(envelope)]


def packed_settings(catalog_frame: Frame) -> bytes | None:
    """Return the store's settings from a batch of log 0; None if it is unreadable, or does not have them."""
    if batch_problem(catalog_frame):
        return None
    data = catalog_frame.batch
    columns = native.decode(parse(data), memoryview(data)[BATCH_HEADER_SIZE:])
    facts = dict(zip(columns.keys, columns.values, strict=True))
    return facts.get(msgpack.packb(["store"]))


def _usable_copies(copies: Iterable[_Copy]) -> list[_Copy]:
    """Sort a log's copies by offset, with the newest copy of an offset first, and omit those that were split since."""
    by_offset = sorted(copies, key=lambda copy: (copy.base_offset, -copy.position))
    return [copy for copy in by_offset if not _is_split(by_offset, copy.base_offset, copy.last_offset, copy.position)]


class Salvage:
    """One pass over a damaged store. Iterate `commits()`, then call `final_commits()`.

    After that, the public attributes have the findings. For a store that is in use, `end` is where its journal ends.
    """

    def __init__(self, place: Place, end: JournalEnd | None = None, progress: Progress | None = None) -> None:
        self.place = place
        self._progress = progress
        self._read_bytes = 0

        # The findings
        self.problems: list[str] = []
        self.damages: list[DamagedRange] = []
        self.lost: list[LogRange] = []
        self.torn: list[TornCommit] = []
        self.recovered: list[str] = []
        """The names of the topics that were created for logs without one."""
        self.batches = 0
        self.records = 0
        self.bytes = 0
        self.has_unknown_losses = False
        """Whether more may be lost than `lost` says."""
        self.has_lost_deletions = False
        """Whether a damaged copy lacked records, which the batches that it replaced may still have."""

        self._counts_at_commit = (0, 0, 0, 0)
        """`batches`, `records`, `bytes` and the length of `lost`, after the last commit that was kept."""

        # The logs, by id
        self._end_offsets: dict[int, int] = {}
        self._claimed_ends: dict[int, int] = {}
        """The end offsets according to the trusted headers of damaged batches, and to uncommitted batches."""
        self._max_timestamps: dict[int, int] = {}
        self._filled_offset_count = 0

        # The catalog
        self._facts: dict[tuple[Any, ...], bytes | None] = {}
        """The last value of each fact, by its key, which begins with its kind. None if it was deleted."""
        self._fact_offsets: dict[tuple[Any, ...], int] = {}
        """The offset of each fact's last record in log 0."""
        self._pending_facts: list[tuple[Envelope, bytes]] = []
        """The batches of log 0 in the current commit, which take effect only if it is kept."""
        self._assigned_log_ends: dict[int, int] = {}
        """By offset in log 0, a log id below which no later fact can give a log to a topic."""
        self._known_log_end = FIRST_USER_LOG
        """The logs below this id cannot have lost their topic to damage."""
        self.owners = Owners()

        # The transactions of Kafka clients
        self.outcomes: Outcomes = {}
        self._remnants: Remnants = {}
        self._decided_ranges: dict[bool, list[LogRange]] = {True: [], False: []}
        """The batches whose markers are lost, by whether they were committed."""

        journal_end = self._find_path(end)
        self._era_starts = self._find_era_starts()
        self._written_end = 0
        if self.superblock and journal_end is None:
            self._written_end = trusting.written_end(place, self.superblock)
        self._durable_end = max(self._find_durable_end(journal_end), self._written_end)

        commit_ends = [self._find_commit_end(path_segment) for path_segment in self.path]
        preview = _preview(self.path, commit_ends)
        self._copies = preview.copies
        self.has_transactions = preview.has_transactions
        self.settings = preview.settings

    def has_segments(self) -> bool:
        """Return whether there is any segment, even one without a header."""
        return not all(is_empty(region) for region in self.segments.values())

    # Which frames count

    def _find_path(self, end: JournalEnd | None) -> JournalEnd | None:
        """Find the superblock, the segments and the path. Return the journal's end: the clean end, or else `end`."""
        superblock, superblock_problem = read_superblock(self.place)
        self.superblock = superblock
        if superblock_problem:
            self.problems.append(superblock_problem)

        if superblock:
            self.store_id = superblock.store_id
            # If a segment has lost its header, the numbers that the superblock mentions are tried for it.
            hints = [superblock.era_segment, segment.number_of(superblock.tail)]
            if superblock.state is SuperblockState.CLOSED_CLEANLY:
                end = JournalEnd(superblock.tail, superblock.tail_chain)
        else:
            self.store_id = find_store_id(self.place) or disk.random_bytes(_STORE_ID_BYTES)
            hints = []

        # Of two segments with the same number, the first in the file counts.
        regions = find_segments(self.place, self.store_id, hints)
        self.segments = {region.number: region for region in reversed(regions)}
        self.path, missing_numbers = find_segment_path(self.segments, end)
        self._damaged_halves = damaged_halves(self.place)

        if superblock and not self._is_on_path_or_freed(superblock.era_segment):
            self.problems.append(f"segment {superblock.era_segment}, which the journal needs, is missing")
        self.damages += [DamagedRange(number, 0, 0, "the segment is missing") for number in missing_numbers]

        is_end_known = end is not None or (superblock is not None and not self._damaged_halves)
        if missing_numbers or not is_end_known or not self._is_beginning_known():
            self.has_unknown_losses = True
        return end

    def _is_on_path_or_freed(self, number: int) -> bool:
        for region, _ in self.path:
            # When the cleaner frees a segment, it records in the next remaining header that the path skips it.
            is_freed = region.header is not None and region.header.skips(number)
            if region.number == number or is_freed:
                return True
        return False

    def _is_beginning_known(self) -> bool:
        """Return whether it is known what precedes the path's first segment: it has a header, or is number 1."""
        if not self.path:
            return False
        first_region = self.path[0].region
        return first_region.header is not None or first_region.number == 1

    def _find_durable_end(self, journal_end: JournalEnd | None) -> int:
        """Return the position from which on a gap in the last segment is a torn tail, and not damage.

        That is the last position that any of its frames states as durable. It is `NO_LIMIT` if the journal's end is
        known, or if the store may have been closed cleanly.
        """
        if journal_end is not None or self.superblock is None or self._damaged_halves or not self.path:
            return NO_LIMIT
        return max((valid_frame.durable for valid_frame in _frames_of(self.path[-1])), default=0)

    def _find_era_starts(self) -> dict[int, dict[int, int]]:
        """Return the first offset of each leader epoch, by log id and epoch.

        These reveal the frames that a recovery has truncated. They are not needed if the segments' ends are known.
        """
        era_starts: dict[int, dict[int, int]] = {}
        if all(path_segment.end for path_segment in self.path[:-1]):
            return era_starts

        for path_segment in self.path:
            for valid_frame in _frames_of(path_segment):
                with contextlib.suppress(CorruptRecordError):
                    envelope = parse(valid_frame.batch)
                    starts = era_starts.setdefault(valid_frame.log_id, {})
                    start = starts.get(envelope.leader_epoch, envelope.base_offset)
                    starts[envelope.leader_epoch] = min(start, envelope.base_offset)
        return era_starts

    def _find_commit_end(self, path_segment: PathSegment) -> int:
        """Return the position at which a segment's last commit ends; 0 if it has none."""
        if path_segment.end:
            return path_segment.end.position
        commit_frames = (counted for counted in self._frames_that_count(path_segment) if counted.is_commit)
        return max((commit_frame.end for commit_frame in commit_frames), default=0)

    def _frames_that_count(self, path_segment: PathSegment) -> Iterator[Frame]:
        """Yield the valid frames of a segment up to its end, except for stale ones and a torn tail."""
        region, known_end = path_segment
        durable_end = self._durable_end if path_segment is self.path[-1] else NO_LIMIT

        # The next frame is expected at this position, and to name this chain. None accepts any chain.
        position = segment.position_of(region.number, segment.HEADER_SIZE)
        chain = region.header.checksum if region.header else None
        stale_chain: int | None = None

        for candidate in _frames_of(path_segment):
            if known_end and candidate.end > known_end.position:
                break
            is_adjacent = candidate.position == position
            continues_chain = is_adjacent and candidate.previous == chain
            if candidate.position >= durable_end and not continues_chain:
                break  # The rest is a torn tail.

            names_other_predecessor = is_adjacent and chain not in (None, candidate.previous)
            if names_other_predecessor or candidate.previous == stale_chain:
                # The frame is left from an earlier use of the space, and so is any frame that is chained to it.
                stale_chain = candidate.chain
                continue

            yield candidate
            if candidate.kind == frame.END:
                break
            position = candidate.end
            chain = candidate.chain
            stale_chain = None

    def _frames_and_damage(self, path_segment: PathSegment) -> Iterator[Frame | DamagedRange]:
        """Yield the frames of a segment that count, and the damage between and after them."""
        region, known_end = path_segment
        data = data_of(region)
        position = segment.position_of(region.number, segment.HEADER_SIZE)
        has_end_frame = False
        for counted in self._frames_that_count(path_segment):
            if counted.position > position:
                yield self._record_damage(data, position, counted.position)
            yield counted
            position = counted.end
            has_end_frame = counted.kind == frame.END

        if known_end:
            if position < known_end.position:
                yield self._record_damage(data, position, known_end.position)
            return

        if position < self._written_end:
            if segment.number_of(self._written_end) == region.number:
                yield self._record_damage(data, position, self._written_end)
                position = self._written_end
            elif path_segment is self.path[-1]:
                self.has_unknown_losses = True  # A later segment is missing.
        if not has_end_frame:
            yield from self._damage_at_unknown_end(path_segment, data, position)

    def _damage_at_unknown_end(
        self, path_segment: PathSegment, data: memoryview | bytes, position: int
    ) -> Iterator[DamagedRange]:
        """Record what follows a segment's last valid frame, which ends at `position`, and yield it if it is damage."""
        region = path_segment.region
        if region.size < region.declared_size:
            yield self._record_damage(data, position, segment.position_of(region.number, region.declared_size))
            self.has_unknown_losses = True
            return

        # Only the last segment of a store that was left open is expected to end like this.
        was_being_written = path_segment is self.path[-1] and self._durable_end < NO_LIMIT
        if not was_being_written:
            self.has_unknown_losses = True

        byte = segment.byte_of(position)
        leftover_size = len(bytes(data[byte:]).rstrip(b"\0"))
        if leftover_size:
            self.has_unknown_losses = True
            description = "a torn tail, or damage to the last write: truncated"
            damage = DamagedRange(segment.number_of(position), byte, leftover_size, description)
            self.damages.append(damage)
            # A torn tail is not yielded, so that its unfinished commit is dropped instead of kept in part.
            if not was_being_written:
                yield damage

    def _record_damage(self, data: memoryview | bytes, start: int, end: int) -> DamagedRange:
        """Record that the positions [start, end) of a segment have no valid frame, and return that range."""
        description = "no valid frame"
        if len(data) < segment.byte_of(end):
            description = f"the segment ends at byte {len(data)}"
        damage = DamagedRange(segment.number_of(start), segment.byte_of(start), end - start, description)
        self.damages.append(damage)
        return damage

    # Commits

    def commits(self) -> Iterator[list[SalvagedBatch]]:
        """Yield the batches that count, fillers included, commit by commit."""
        self._report_progress(0)
        for path_segment in self.path:
            region = path_segment.region
            if region.header is None:
                damage = DamagedRange(region.number, 0, segment.HEADER_SIZE, "the segment's header is damaged")
                self.damages.append(damage)
            yield from self._commits_of(path_segment)
            self._report_progress(region.size)

        # Each original batch has brought along the copies up to its offset. Those after a log's last original remain.
        for log_id in self._copies:
            for entry in self._copies_before(log_id, NO_LIMIT):
                yield [entry]

    def survey(self) -> "Salvage":
        """Read everything only for the counts and the losses, and return this object."""
        for _ in self.commits():
            pass
        self.final_commits()
        return self

    def _commits_of(self, path_segment: PathSegment) -> Iterator[list[SalvagedBatch]]:
        """Yield the commits of one segment, and record those that damage has torn."""
        data = data_of(path_segment.region)
        position = segment.position_of(path_segment.region.number, segment.HEADER_SIZE)
        commit: list[SalvagedBatch] = []
        may_be_torn = False
        is_certainly_torn = False

        for event in self._frames_and_damage(path_segment):
            if isinstance(event, DamagedRange):
                # Both values are None if the headers within the damage cannot be trusted.
                has_commit_end, ends_with_commit = self._read_damaged_headers(data, event)
                if commit and has_commit_end is not False:
                    # The frames after the damage seem to belong to another commit, so this one has lost its end.
                    yield self._finish_commit(commit, position, may_be_torn=True, is_certain=True)
                    commit = []
                    is_certainly_torn = False

                if commit or ends_with_commit is False:
                    # The commit that continues after the damage has lost frames to it.
                    may_be_torn = True
                    is_certainly_torn = True
                else:
                    may_be_torn = ends_with_commit is None
                continue

            position = event.end
            if event.kind == frame.BATCH:
                entries = self._salvage_frame(event)
                if entries is None:
                    may_be_torn = True
                    is_certainly_torn = True
                else:
                    commit += entries

            if event.is_commit:
                if commit:
                    yield self._finish_commit(commit, position, may_be_torn, is_certainly_torn)
                commit = []
                may_be_torn = False
                is_certainly_torn = False

        # The remaining frames have no COMMIT flag. Either damage has destroyed it, or they were never committed.
        if commit and may_be_torn:
            yield self._finish_commit(commit, position, may_be_torn=True, is_certain=True)
        elif commit:
            self._drop_uncommitted(commit)

    def _finish_commit(
        self, commit: list[SalvagedBatch], position: int, may_be_torn: bool, is_certain: bool
    ) -> list[SalvagedBatch]:
        """Apply the facts of a commit that ends at `position`, record it if it may be torn, and return it.

        `is_certain` tells the report that the commit is known to have lost frames.
        """
        for envelope, data in self._pending_facts:
            self._read_facts(envelope, data)
        self._pending_facts.clear()
        self._counts_at_commit = (self.batches, self.records, self.bytes, len(self.lost))

        survivors = [entry for entry in commit if entry.batch.count]
        if may_be_torn and survivors:
            ranges = tuple(LogRange(entry.log_id, entry.base_offset, entry.last_offset) for entry in survivors)
            self.torn.append(TornCommit(position, ranges, is_certain))
        return commit

    def _drop_uncommitted(self, entries: list[SalvagedBatch]) -> None:
        """Undo the effect of batches that were never committed on the end offsets and the totals."""
        self._pending_facts.clear()
        for entry in reversed(entries):
            self._end_offsets[entry.log_id] = entry.base_offset
        self.batches, self.records, self.bytes, gap_count = self._counts_at_commit

        # The fillers are dropped too, but their offsets are still lost. They are filled and recorded again later.
        for gap in self.lost[gap_count:]:
            self._claimed_ends[gap.log_id] = max(self._claimed_ends.get(gap.log_id, 0), gap.last + 1)
        del self.lost[gap_count:]

    def _salvage_frame(self, valid_frame: Frame) -> list[SalvagedBatch] | None:
        """Return the copies and fillers that belong before a frame's batch, and then the batch if it counts.

        Return None if the batch is unreadable.
        """
        log_id = valid_frame.log_id
        problem = batch_problem(valid_frame)
        if not problem and parse(valid_frame.batch).base_offset - self._start_of(log_id) > MAX_FILLED:
            problem = f"the batch begins more than {MAX_FILLED} offsets after the start of its log"
        if problem:
            self._record_unreadable(valid_frame, problem)
            return None

        if valid_frame.flags & frame.RELOCATED:
            return []  # `_copies_before` takes a copy at its offsets, not at its place in the journal.

        envelope = parse(valid_frame.batch)
        entries = list(self._copies_before(log_id, envelope.base_offset + 1))
        is_offset_taken = envelope.base_offset < self._end_offsets.get(log_id, 0)
        if is_offset_taken or self._is_superseded(log_id, envelope):
            return entries
        if _is_split(self._copies.get(log_id, []), envelope.base_offset, envelope.last_offset, valid_frame.position):
            return entries
        return entries + self._accept_batch(valid_frame, envelope)

    def _record_unreadable(self, valid_frame: Frame, problem: str) -> None:
        """Record an unreadable batch as damage. Its header may still say which offsets are lost."""
        number = segment.number_of(valid_frame.position)
        byte = segment.byte_of(valid_frame.position)
        self.damages.append(DamagedRange(number, byte, valid_frame.length, problem))

        with contextlib.suppress(CorruptRecordError):
            envelope = parse(valid_frame.batch)
            self._trust_header(valid_frame.log_id, envelope)
            self._keep_remnant(valid_frame.log_id, envelope)

    def _copies_before(self, log_id: int, end: int) -> Iterator[SalvagedBatch]:
        """Accept and yield the copies whose offsets begin after the batches accepted so far, and before `end`."""
        copies = self._copies.get(log_id, [])
        while True:
            next_index = bisect_left(copies, self._end_offsets.get(log_id, 0), key=attrgetter("base_offset"))
            if next_index == len(copies) or copies[next_index].base_offset >= end:
                return

            copy = copies[next_index]
            copy_frame = frame.decode(data_of(copy.path_segment.region), segment.byte_of(copy.position), copy.position)
            assert copy_frame is not None, "it was valid a moment ago"
            yield from self._accept_batch(copy_frame, parse(copy_frame.batch))

    def _accept_batch(self, valid_frame: Frame, envelope: Envelope) -> list[SalvagedBatch]:
        """Make a batch the next one of its log. Return it, after fillers if offsets before it are missing."""
        log_id = valid_frame.log_id
        fillers = self._fill_up_to(log_id, envelope.base_offset, envelope.leader_epoch)
        batch = self._apply_outcome(log_id, envelope, valid_frame.batch)
        flags = valid_frame.flags & frame.RELOCATED

        self._end_offsets[log_id] = envelope.last_offset + 1
        self._max_timestamps[log_id] = max(self._max_timestamps.get(log_id, NO_TIMESTAMP), envelope.max_timestamp)
        self.batches += 1
        self.records += batch.count
        self.bytes += valid_frame.length
        if log_id == CATALOG_LOG:
            self._pending_facts.append((envelope, valid_frame.batch))

        return [*fillers, SalvagedBatch(log_id, envelope.base_offset, envelope.leader_epoch, batch, flags)]

    def _apply_outcome(self, log_id: int, envelope: Envelope, data: bytes) -> SealedBatch:
        """Return a batch for the new journal. If its transaction's marker is lost, it is changed to need none."""
        was_committed = self.outcomes.get((log_id, envelope.base_offset))
        if was_committed is None:
            return sealed(envelope, data)

        self._decided_ranges[was_committed].append(LogRange(log_id, envelope.base_offset, envelope.last_offset))
        if was_committed:
            return _without_transaction(envelope, data)
        return _without_records(envelope)

    def _is_superseded(self, log_id: int, envelope: Envelope) -> bool:
        """Return whether a later era has assigned a batch's offsets again, so that a recovery must have dropped it."""
        starts = self._era_starts.get(log_id, {})
        return any(epoch > envelope.leader_epoch and start <= envelope.last_offset for epoch, start in starts.items())

    def _fill_up_to(self, log_id: int, end: int, epoch: int) -> list[SalvagedBatch]:
        """Record the offsets from a log's current end up to `end` as lost, and return their fillers."""
        first = self._end_offsets.get(log_id, 0)
        if first >= end:
            return []

        self._filled_offset_count += end - first
        if self._filled_offset_count > MAX_FILLED:
            raise CorruptRecordError(f"the logs of {self.place.path} skip over {MAX_FILLED} offsets: restore a backup")
        self.lost.append(LogRange(log_id, first, end - 1))
        self._end_offsets[log_id] = end

        fillers = []
        timestamp_ms = self._max_timestamps.get(log_id, NO_TIMESTAMP)
        for base_offset in range(first, end, MAX_OFFSETS):
            count = min(end - base_offset, MAX_OFFSETS)
            filler = native.encode([], base_timestamp=timestamp_ms, last_offset_delta=count - 1)
            fillers.append(SalvagedBatch(log_id, base_offset, epoch, filler))
        return fillers

    # Headers within the damage

    def _read_damaged_headers(self, data: memoryview | bytes, damage: DamagedRange) -> tuple[bool | None, bool | None]:
        """Read the headers within a damaged range, to learn which batches it had.

        Return whether any commit ended within the range, and whether one ended at its end. Both are None unless
        trusted headers explain the whole range.
        """
        byte = damage.byte
        end = damage.byte + damage.size
        commit_flags: list[bool] = []
        claims: list[tuple[int, Envelope, bool]] = []
        while byte + frame.HEADER_SIZE + BATCH_HEADER_SIZE <= min(end, len(data)):
            _, _, flags, _, log_id, length, _, _ = frame.HEAD.unpack_from(data, byte)
            envelope = _unverified_envelope(data, byte + frame.HEADER_SIZE)
            is_copy = bool(flags & frame.RELOCATED)
            if not _is_plausible(envelope, length, is_copy):
                break

            claims.append((log_id, envelope, is_copy))
            commit_flags.append(bool(flags & frame.COMMIT))
            lacks_records = envelope.count <= envelope.last_offset_delta
            if is_copy and lacks_records:
                self.has_lost_deletions = True
            byte += frame.padded_size(length)

        # The lengths must add up to the range, except for the segment's END frame, which is only a header.
        is_explained = byte in (end, end - frame.HEADER_SIZE)
        are_all_trusted = True
        for log_id, envelope, is_copy in claims:
            if is_explained:
                self._keep_remnant(log_id, envelope)
            if not self._trust_header(log_id, envelope, is_copy):
                are_all_trusted = False

        if not is_explained or not are_all_trusted:
            self.has_unknown_losses = True
            return None, None
        if not commit_flags:
            return True, True  # The range was an END frame, which has the COMMIT flag.
        return any(commit_flags), commit_flags[-1]

    def _trust_header(self, log_id: int, envelope: Envelope, is_copy: bool = False) -> bool:
        """Return whether a lost batch's header is credible: it has the log's next offsets, or copies older ones.

        In the first case, record that the log was at least that long.
        """
        next_offset = max(self._claimed_ends.get(log_id, 0), self._end_offsets.get(log_id, 0))
        if is_copy and envelope.last_offset < next_offset:
            return True

        next_live_offset = max(next_offset, self._start_of(log_id))
        if envelope.base_offset not in (next_offset, next_live_offset):
            return False
        self._claimed_ends[log_id] = envelope.last_offset + 1
        return True

    def _keep_remnant(self, log_id: int, header: Envelope) -> None:
        """Remember what a lost batch's header reveals, in case the batch was a transaction's marker."""
        remnants = self._remnants.setdefault((log_id, header.base_offset), set())
        remnants.add(remnant_of(header, LENGTH_FIELD_END + header.batch_length))

    def lost_after(self, log_id: int, offset: int, end: int | None) -> Iterator[Remnant | None]:
        """Yield a log's lost batches between two offsets. At the first one that is not known, yield None and stop.

        Without `end`, the last one is None: the log may have been longer. `final_commits` must have sorted `lost`.
        """
        first_index = bisect_left(self.lost, (log_id, offset))
        end_index = bisect_left(self.lost, (log_id, end or NO_LIMIT))
        gaps = self.lost[first_index:end_index]
        if not end:
            gaps.append(LogRange(log_id, self._end_offsets[log_id], NO_LIMIT))

        for gap in gaps:
            next_offset = gap.first
            while next_offset <= gap.last:
                remnant, *conflicting_remnants = self._remnants.get((log_id, next_offset), {None})
                if remnant is None or conflicting_remnants or remnant.end > gap.last + 1:
                    yield None
                    return
                yield remnant
                next_offset = remnant.end

    # The catalog

    def _read_facts(self, envelope: Envelope, data: bytes) -> None:
        """Read the facts in a batch of log 0."""
        columns = native.decode(envelope, memoryview(data)[BATCH_HEADER_SIZE:])
        are_logs_assigned = False
        for offset, packed_key, value in zip(columns.offsets, columns.keys, columns.values, strict=True):
            if not packed_key:
                continue

            key = msgpack.unpackb(packed_key, use_list=False)
            self._facts[key] = value
            self._fact_offsets[key] = offset
            if key[0] == "topic" and value:
                name = key[1]
                self.owners.add(name, msgpack.unpackb(value)["logs"])
            if key[0] == "topic" or key == ("log_start", CATALOG_LOG):
                are_logs_assigned = True

        # A repartition allocates its logs long before it gives them to the topic. But in between, no topic changes, and
        # the cleaner does not rewrite log 0.
        if are_logs_assigned:
            self._assigned_log_ends[envelope.last_offset] = self._next_log_id()

    def _next_log_id(self) -> int:
        """Return the first unused log id, as far as log 0 has been read."""
        packed_id = self._facts.get(("next_log",))
        return int(msgpack.unpackb(packed_id)) if packed_id else FIRST_USER_LOG

    def _find_known_log_end(self) -> int:
        """Return the end of the log ids that were assigned before the first lost record of log 0."""
        intact_end = min((gap.first for gap in self.lost if gap.log_id == CATALOG_LOG), default=NO_LIMIT)
        # The facts are complete only from the end of the cleaner's last rewrite on.
        rewrites_end = self._fact_offsets.get(("log_start", CATALOG_LOG), 0)
        log_ends = [end for offset, end in self._assigned_log_ends.items() if rewrites_end <= offset < intact_end]
        return max(log_ends, default=FIRST_USER_LOG)

    def final_commits(self) -> list[list[SalvagedBatch]]:
        """Complete the findings, and return the repair's own commit, if it needs one.

        That commit has fillers for the lost ends of logs, and the facts that correct the catalog and record the losses.
        """
        # Offsets before a log's start, and those of deleted topics, are missing because the cleaner has freed them.
        self.lost = [gap for gap in self.lost if not self._is_before_start(gap)]
        self._known_log_end = self._find_known_log_end()
        facts = self._restore_old_facts()  # This decides which topics exist, so it precedes any `_is_deleted`.
        commit: list[SalvagedBatch] = []
        for log_id, claimed_end in sorted(self._claimed_ends.items()):
            if not self._is_deleted(log_id):
                commit += self._fill_up_to(log_id, claimed_end, NEW_EPOCH)
        self.lost = [gap for gap in self.lost if not (self._is_before_start(gap) or self._is_deleted(gap.log_id))]

        # Removing a topic makes orphans of its logs, and a log has its final name only once orphans have a topic.
        facts += self._remove_conflicting_topics()
        facts += self._adopt_orphans()
        facts += self._loss_facts()
        facts += self._restore_restriction()
        self._name_findings()

        catalog_end = self._end_offsets.get(CATALOG_LOG, 0)
        for start in range(0, len(facts), FACTS_PER_BATCH):
            batch = catalog.batch_of(facts[start : start + FACTS_PER_BATCH])
            commit.append(SalvagedBatch(CATALOG_LOG, catalog_end + start, NEW_EPOCH, batch))
        return [commit] if commit else []

    def _name_findings(self) -> None:
        """Prepare the findings for a report: merge their ranges of offsets, and add topics and partitions."""
        losses = []
        for gap in _merged(self.lost):
            first = max(gap.first, self._start_of(gap.log_id))
            losses.append(self.owners.named(gap._replace(first=first)))
        self.lost = losses

        for was_committed, ranges in self._decided_ranges.items():
            if was_committed:
                verdict = "was committed, and they stay"
            else:
                verdict = "is not known to be committed, so it is aborted"
            for offsets in map(self.owners.named, _merged(ranges)):
                self.problems.append(
                    f"these records have lost the commit or abort marker of their transaction: {offsets}; the "
                    f"transaction {verdict}"
                )

        self.torn = [commit._replace(kept=tuple(map(self.owners.named, commit.kept))) for commit in self.torn]

    def _is_before_start(self, gap: LogRange) -> bool:
        """Return whether missing offsets are not a loss, because they are before their log's start."""
        return gap.last < self._start_of(gap.log_id)

    def _start_of(self, log_id: int) -> int:
        """Return a log's start offset, as far as log 0 has been read. After a repartition, its first batch is there."""
        value = self._facts.get(("log_start", log_id))
        if not value:
            return 0
        start_offset, *_ = msgpack.unpackb(value)
        return int(start_offset)

    def _has_catalog_losses(self) -> bool:
        return any(gap.log_id == CATALOG_LOG for gap in self.lost)

    def _is_deleted(self, log_id: int) -> bool:
        """Return whether a log is certainly of a deleted topic: no topic has it, and no lost fact can change that."""
        if log_id < FIRST_USER_LOG:
            return False
        if log_id >= self._known_log_end and (self.has_unknown_losses or self._has_catalog_losses()):
            return False

        for key, value in self._facts.items():
            if key[0] == "topic" and value:
                log_ranges = msgpack.unpackb(value)["logs"]
                if any(first_id <= log_id < first_id + count for first_id, count in log_ranges):
                    return False
        return True

    def _restore_old_facts(self) -> list[Fact]:
        """Return the facts that were lost after the cleaner rewrote them.

        Records before log 0's start have no effect, because the cleaner has rewritten the live ones after it. If some
        of those rewrites are lost, the older records replace them. Otherwise they are dropped.
        """
        catalog_start = self._start_of(CATALOG_LOG)
        old_facts = {key: self._facts[key] for key, offset in self._fact_offsets.items() if offset < catalog_start}

        # The rewrites come before the fact that has moved the start.
        rewrites_end = self._fact_offsets.get(("log_start", CATALOG_LOG), 0)
        if any(gap.log_id == CATALOG_LOG and gap.first < rewrites_end for gap in self.lost):
            return [(key, msgpack.unpackb(value)) for key, value in old_facts.items() if value]

        for key in old_facts:
            del self._facts[key]
        return []

    def _remove_conflicting_topics(self) -> Iterator[Fact]:
        """Yield the facts that delete topics with an id or a log of another. Their other logs become orphans."""
        # The key of a topic's fact is ("topic", name).
        topics = {key[1]: value for key, value in self._facts.items() if key[0] == "topic" and value}
        conflicts = dict(validation.conflicts(topics.items()))
        self.owners.remove(conflicts)

        for name, value in topics.items():
            if name in conflicts:
                self.problems.append(f"{conflicts[name]}: the topic is removed")
                self._facts["topic", name] = None
                self.has_unknown_losses = True
                self._known_log_end = FIRST_USER_LOG
                yield ("topic", name), None
            else:
                # A removed topic may have displaced this one as the owner of its logs.
                self.owners.add(name, msgpack.unpackb(value)["logs"])

    def _adopt_orphans(self) -> Iterator[Fact]:
        """Yield the facts that create a topic for each log without one, and that reserve all used log ids."""
        log_ids = [log_id for log_id in sorted(self._end_offsets) if log_id >= FIRST_USER_LOG]
        for log_id in log_ids:
            topic, _ = self.owners.of(log_id)
            if topic is not None or self._is_deleted(log_id):
                continue

            name = self._unused_topic_name(f"recovered-log-{log_id}")
            key, value = catalog.topic_fact(name, [[log_id, 1]], {})
            self._facts[key] = msgpack.packb(value)
            self.owners.add(name, [[log_id, 1]])
            self.recovered.append(name)
            yield key, value

        # If the last allocation of ids is lost, a new topic would otherwise get a log that is in use.
        next_log_id = self.owners.end()
        if log_ids:
            next_log_id = max(next_log_id, log_ids[-1] + 1)
        if next_log_id > self._next_log_id():
            yield ("next_log",), next_log_id

    def _unused_topic_name(self, base_name: str) -> str:
        """Return the first of NAME, NAME-2, NAME-3 and so on that no topic has."""
        name = base_name
        number = 1
        while self._facts.get(("topic", name)) is not None:
            number += 1
            name = f"{base_name}-{number}"
        return name

    def _loss_facts(self) -> Iterator[Fact]:
        """Yield, for each log with losses, the fact with all of them, including those of earlier repairs."""
        ranges_by_log: dict[int, list[list[int]]] = {}
        for gap in _merged(self.lost):
            ranges_by_log.setdefault(gap.log_id, []).append([gap.first, gap.last + 1])

        for log_id, new_ranges in ranges_by_log.items():
            packed_ranges = self._facts.get(("lost", log_id))
            old_ranges = msgpack.unpackb(packed_ranges) if packed_ranges else []
            yield ("lost", log_id), sorted(old_ranges + new_ranges)

    def _restore_restriction(self) -> Iterator[Fact]:
        """Yield the fact that the store is restricted, if it was lost with the first ACL and other ACLs remain.

        In a restricted store, anything that no ACL allows is denied. Without this fact, the ACLs would not be enforced.
        """
        may_be_lost = RESTRICTED not in self._facts and self._has_catalog_losses()
        if may_be_lost and any(key[0] == "acl" and value for key, value in self._facts.items()):
            yield RESTRICTED, True

    def _report_progress(self, size: int) -> None:
        self._read_bytes += size
        if self._progress is not None:
            total_bytes = sum(path_segment.region.size for path_segment in self.path)
            self._progress(self._read_bytes, total_bytes)


def salvage_whole(place: Place, progress: Progress | None = None) -> Salvage:
    """Return a salvage that has not been iterated yet, and that knows the outcomes of all transactions."""
    salvage = Salvage(place, progress=progress)
    if not salvage.has_transactions:
        return salvage

    # The evidence for a batch's outcome comes after the batch, so it takes a pass of its own.
    first_pass = Salvage(place)
    lost_outcomes = LostOutcomes()
    for commit in first_pass.commits():
        lost_outcomes.add(commit)
    for commit in first_pass.final_commits():
        lost_outcomes.add(commit)
    if first_pass.has_unknown_losses:
        # The unknown losses may include any number of records that began or ended a transaction.
        lost_outcomes.add_missing_states(NO_LIMIT)

    salvage.outcomes = lost_outcomes.decide(first_pass.owners.of, first_pass.lost_after)
    return salvage


def _frames_of(path_segment: PathSegment) -> Iterator[Frame]:
    """Yield every valid frame of a segment, whether it counts or not."""
    return valid_frames(data_of(path_segment.region), path_segment.region.number)


def _without_transaction(header: Envelope, data: bytes | memoryview) -> SealedBatch:
    """Return a batch with the same records, but without its producer and its transaction."""
    payload = bytes(data[BATCH_HEADER_SIZE:])
    attributes = header.attributes & ~TRANSACTIONAL
    return seal(
        payload,
        header.count,
        header.base_timestamp,
        header.max_timestamp,
        attributes,
        header.last_offset_delta,
        magic=header.magic,
    )


def _without_records(header: Envelope) -> SealedBatch:
    """Return an empty batch that spans the same offsets, marked like those that compaction leaves."""
    return native.encode(
        [],
        base_timestamp=header.base_timestamp,
        last_offset_delta=header.last_offset_delta,
        attributes=DELETE_HORIZON,
    )


def _merged(ranges: Iterable[LogRange]) -> list[LogRange]:
    """Return the same offsets, sorted, with adjacent ranges merged."""
    merged_ranges: list[LogRange] = []
    for offsets in sorted(ranges):
        previous = merged_ranges[-1] if merged_ranges else None
        if previous and previous.log_id == offsets.log_id and previous.last + 1 == offsets.first:
            merged_ranges[-1] = previous._replace(last=offsets.last)
        else:
            merged_ranges.append(offsets)
    return merged_ranges


def _unverified_envelope(data: memoryview | bytes, start: int) -> Envelope:
    """Return the batch header at byte `start`, without any check of its fields."""
    header = bytes(data[start : start + BATCH_HEADER_SIZE])
    return Envelope(*PREFIX.unpack_from(header), *FIELDS.unpack_from(header, PREFIX_SIZE))


def _is_plausible(envelope: Envelope, length: int, is_copy: bool) -> bool:
    """Return whether a batch header within damage is consistent in itself, and with its frame's `length`."""
    # A filler has no records, a copy any number, and every other batch one at each offset.
    is_count_possible = is_copy or envelope.count in (0, envelope.last_offset_delta + 1)
    return (
        envelope.magic in MAGICS
        and envelope.batch_length == length - LENGTH_FIELD_END
        and envelope.base_offset >= 0
        and is_count_possible
    )
