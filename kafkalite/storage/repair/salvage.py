"""Salvage: find the intact and the lost records of a damaged journal, without changing any file.

Every frame can be checked alone, so damage to one hides no other: the search continues at the next multiple of 8. The
rules for what counts are those of a recovery, but damage does not stop it:

path      The newest segment, and from each header the predecessor that it names. If a header is damaged or a segment
          is missing, the next older segment follows. In a sealed store, segments newer than the seal do not count. In
          others, a header does not count if the end that it names was overwritten.
extent    A segment's frames count up to the end that the next header, or the seal, names. If no end is known, they
          count up to the last position that any frame states as durable. After that, they count only in an unbroken
          chain: the rest is a torn tail, which was never acknowledged as durable. If the superblock is missing, or a
          damaged slot may have been a seal, it is not known how the store was left, and every frame counts.
stale     A frame is stale if it follows a frame but names another predecessor: it is left from an earlier use of the
          space. So are the frames chained to it, and frames whose offsets a later era assigned again.
commit    Frames up to the one with COMMIT. If damage tore a commit, the surviving part is kept, and reported.
copy      The cleaner's copies come after later batches of their log. The batches that they replaced may be gone, or
          have records that compaction removed. So a copy is used at its offsets, instead of any batch there.

Lost records show as a gap in a log's offsets, if a later batch of the log is found. For a log's last batches, salvage
reads the headers within the damage. It trusts a header if its length leads to the next header or to the damage's end,
and its offsets are the log's next ones.

A *filler* stands in for lost offsets: a batch without records, whose last offset delta covers them, as Kafka's
compaction leaves one. So a log has no gaps, readers skip the filler, and no offset is assigned again. The fact
`["lost", log]` of log 0, with `[[first, end], …]`, records the loss. These facts are the last commit of the repaired
journal.

A marker of a Kafka client's transaction may be lost while the records before it survive. `lost_outcomes` finds such
batches. If they were committed, they become plain ones. If not, they lose their records.
"""

import contextlib
from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Any, Final

import msgpack

from kafkalite import config
from kafkalite.errors import CorruptRecordError, RecordTooLargeError, UnsupportedError
from kafkalite.formats.records import batch as batches
from kafkalite.formats.records import control, native
from kafkalite.formats.records.envelope import (
    DELETE_HORIZON,
    FIELDS,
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
from kafkalite.storage.repair.damaged_files import (
    PathSegment,
    damaged_slots,
    data_of,
    find_segment_path,
    find_segments,
    find_store_id,
    is_empty,
    read_superblock,
)
from kafkalite.storage.repair.lost_outcomes import LostOutcomes, Outcomes, Remnant, Remnants, SalvagedBatch, remnant_of
from kafkalite.system import disk

NO_LIMIT: Final = 1 << 64
"""Greater than every position."""
NEW_EPOCH: Final = -1
"""The leader epoch of the repair's own batches: the repaired store's era."""
MAX_OFFSETS: Final = 2**31 - 1
"""The maximum number of offsets that an empty batch can span."""
MAX_FILLED: Final = 2**48
"""The offsets that all fillers together may span. No real store has assigned as many."""
FACTS_PER_BATCH: Final = 10_000


def batch_problem(found: Frame) -> str:
    """Describe what is wrong with a batch whose frame is valid; return "" if nothing is."""
    try:
        header = validation.check_batch(found.log_id, found.batch)
        batches.decode(found.batch)
        if header.is_control and header.count:
            control.decode(header, found.batch[BATCH_HEADER_SIZE:])
    except UnsupportedError:
        return ""  # an unknown codec: Kafka clients can read it
    except (CorruptRecordError, RecordTooLargeError) as error:
        return str(error)
    return ""


class Owners:
    """Which topic each log belongs to: ranges of log ids, which are never used again."""

    def __init__(self) -> None:
        self._ranges: dict[int, tuple[int, str, int]] = {}
        self._firsts: list[int] = []

    def add(self, name: str, extents: Iterable[Sequence[int]]) -> None:
        """Add the logs of a topic, as in its fact: [first log id, count] each."""
        partition = 0
        for first, count in extents:
            self._ranges[first] = (count, name, partition)
            partition += count

    def remove(self, names: Container[str]) -> None:
        """Forget the logs of these topics."""
        self._ranges, self._firsts = {first: one for first, one in self._ranges.items() if one[1] not in names}, []

    def of(self, log_id: int) -> tuple[str | None, int | None]:
        """Return the topic and partition of a log, even of a deleted topic, if known."""
        if len(self._firsts) != len(self._ranges):
            self._firsts = sorted(self._ranges)
        at = bisect_right(self._firsts, log_id) - 1
        if at >= 0:
            count, name, partition = self._ranges[self._firsts[at]]
            if log_id < self._firsts[at] + count:
                return name, partition + log_id - self._firsts[at]
        return None, None

    def end(self) -> int:
        """Return the first log id after all of them."""
        return max((first + count for first, (count, *_) in self._ranges.items()), default=FIRST_USER_LOG)

    def named(self, offsets: "LogRange") -> "LogRange":
        """Return the same offsets, with topic and partition."""
        topic, partition = self.of(offsets.log_id)
        return offsets._replace(topic=topic, partition=partition)


class Salvage:
    """One pass over a damaged store. Iterate `commits()`, then `closing()`; the lists have the findings."""

    def __init__(self, place: Place, end: JournalEnd | None = None, progress: Progress | None = None) -> None:
        self.place = place
        self.superblock, why = read_superblock(place)
        found = self.superblock
        self.store_id = found.store_id if found else find_store_id(place) or disk.random_bytes(16)
        sealed_at = JournalEnd(found.tail, found.tail_chain) if found and found.state is SuperblockState.SEALED else end
        hints = [found.era_segment, segment.number_of(found.tail)] if found else []
        self.known = {piece.number: piece for piece in reversed(find_segments(place, self.store_id, hints))}
        self.path, self.missing = find_segment_path(self.known, sealed_at)
        self._slots = damaged_slots(place)
        self.problems: list[str] = [why] if why else []
        if found and not any(
            piece.number == found.era_segment or (piece.header and piece.header.skips(found.era_segment))
            for piece, _ in self.path
        ):
            self.problems.append(f"segment {found.era_segment}, with which the journal's era began, is missing")
        self.damages: list[DamagedRange] = [
            DamagedRange(number, 0, 0, "the segment is missing") for number in self.missing
        ]
        self.lost: list[LogRange] = []
        self.torn: list[TornCommit] = []
        self.batches = self.records = self.bytes = 0
        is_end_known = sealed_at is not None or (found is not None and not self._slots)
        first = self.path[0].piece if self.path else None
        is_first_known = first is not None and (first.header is not None or first.number == 1)
        self.has_unknown_losses = bool(self.missing) or not is_end_known or not is_first_known
        self.ends: dict[int, int] = {}
        self.facts: dict[tuple[Any, ...], bytes | None] = {}
        self._fact_offsets: dict[tuple[Any, ...], int] = {}
        """The offset of each fact's last record in log 0."""
        self.recovered: list[str] = []
        self._owners = Owners()
        self.owner_of = self._owners.of
        self._pending_facts: list[tuple[Envelope, bytes]] = []
        self._latest: dict[int, int] = {}
        self._claimed: dict[int, int] = {}
        self._remnants: Remnants = {}
        self._epochs = self._firsts_of_eras()
        self._limit = self._known_durable_end(sealed_at)
        self.has_lost_deletions = False
        """Whether a damaged copy lacked records, which the batches that it replaced may still have."""
        self.has_transactions = False
        """Whether there are transactions of Kafka clients."""
        self.outcomes: Outcomes = {}
        self._decided: dict[bool, list[LogRange]] = {True: [], False: []}
        self.settings = config.defaults("store")
        """The store's last settings."""
        self._copies = self._find_copies()
        self._progress = progress
        self._done = self._filled_count = 0

    def has_segments(self) -> bool:
        """Return whether there is any segment, even one without a header."""
        return any(piece.header or not is_empty(piece) for piece in self.known.values())

    # Which frames count

    def _known_durable_end(self, sealed_at: JournalEnd | None) -> int:
        """Return the last position in the last segment up to which the journal is known to have been on disk."""
        if sealed_at is not None or self.superblock is None or self._slots or not self.path:
            return NO_LIMIT
        last = self.path[-1].piece
        return max((found.durable for found in valid_frames(data_of(last), last.number)), default=0)

    def _firsts_of_eras(self) -> dict[int, dict[int, int]]:
        """Return each leader epoch's first offset, by log; needed only where a segment's end is unknown."""
        firsts: dict[int, dict[int, int]] = {}
        if all(stretch.bound for stretch in self.path[:-1]):
            return firsts
        for stretch in self.path:
            for found in valid_frames(data_of(stretch.piece), stretch.piece.number):
                with contextlib.suppress(CorruptRecordError):
                    envelope = parse(found.batch)
                    epochs = firsts.setdefault(found.log_id, {})
                    first = epochs.get(envelope.leader_epoch, envelope.base_offset)
                    epochs[envelope.leader_epoch] = min(first, envelope.base_offset)
        return firsts

    def _find_copies(self) -> dict[int, list[tuple[int, int, PathSegment]]]:
        """Return, for each log, the cleaner's copies: base offset and position, with the newest copy of an offset
        first. This first pass also sets `has_transactions` and `settings`.
        """
        copies: dict[int, list[tuple[int, int, PathSegment]]] = {}
        for stretch in self.path:
            for found in valid_frames(data_of(stretch.piece), stretch.piece.number):
                if stretch.bound and found.end > stretch.bound.position:
                    break
                if (
                    found.kind == frame.BATCH
                    and int.from_bytes(found.batch[PREFIX_SIZE : PREFIX_SIZE + 2]) & TRANSACTIONAL
                ):
                    self.has_transactions = True
                if found.kind == frame.BATCH and found.log_id == CATALOG_LOG and not batch_problem(found):
                    facts = native.decode(parse(found.batch), memoryview(found.batch)[BATCH_HEADER_SIZE:])
                    if stored := dict(zip(facts.keys, facts.values, strict=True)).get(msgpack.packb(["store"])):
                        self.settings = config.defaults("store") | msgpack.unpackb(stored)
                if found.flags & frame.RELOCATED and not batch_problem(found):
                    place = parse(found.batch).base_offset, -found.position, stretch
                    copies.setdefault(found.log_id, []).append(place)
        for some in copies.values():
            some.sort(key=itemgetter(0, 1))
        return copies

    def _events(self, stretch: PathSegment) -> Iterator[Frame | DamagedRange]:
        """Yield the frames of a segment that count, and the damage between them."""
        piece, bound = stretch
        limit = self._limit if stretch is self.path[-1] else NO_LIMIT
        at = segment.position_of(piece.number, segment.HEADER_SIZE)
        chain = piece.header.checksum if piece.header else None
        rejected: int | None = None
        ended = False
        data = data_of(piece)
        for found in valid_frames(data, piece.number):
            if bound and found.end > bound.position:
                break
            follows = found.position == at and found.previous == chain
            if found.position >= limit and not follows:
                break
            if (found.position == at and chain not in (None, found.previous)) or found.previous == rejected:
                rejected = found.chain
                continue
            if found.position > at:
                yield self._damage(data, at, found.position)
            yield found
            at, chain, rejected = found.end, found.chain, None
            ended = found.kind == frame.END
            if ended:
                break
        if bound and at < bound.position:
            yield self._damage(data, at, bound.position)
        elif not bound and not ended and piece.size < piece.wanted:
            yield self._damage(data, at, segment.position_of(piece.number, piece.wanted))
            self.has_unknown_losses = True
        elif not bound and not ended:
            yield from self._cut(stretch, data, at)

    def _cut(self, stretch: PathSegment, data: memoryview | bytes, end: int) -> Iterator[DamagedRange]:
        """Report what follows the last frame if no end is known: a torn commit, or damage that left no trace."""
        is_open_end = stretch is self.path[-1] and self._limit < NO_LIMIT
        self.has_unknown_losses |= not is_open_end
        rest = len(bytes(data[segment.byte_of(end) :]).rstrip(b"\0"))
        if rest:
            self.has_unknown_losses = True
            what = "a torn tail, or damage to the last write: truncated"
            damage = DamagedRange(segment.number_of(end), segment.byte_of(end), rest, what)
            self.damages.append(damage)
            if not is_open_end:
                yield damage

    def _damage(self, data: memoryview | bytes, start: int, end: int) -> DamagedRange:
        number, byte = segment.number_of(start), segment.byte_of(start)
        what = "no valid frame" if len(data) >= segment.byte_of(end) else f"the segment ends at byte {len(data)}"
        damage = DamagedRange(number, byte, end - start, what)
        self.damages.append(damage)
        return damage

    # Commits

    def commits(self) -> Iterator[list[SalvagedBatch]]:
        """Yield the batches that count, fillers included, commit by commit."""
        self._report_progress(0)
        for stretch in self.path:
            if stretch.piece.header is None:
                self.damages.append(
                    DamagedRange(stretch.piece.number, 0, segment.HEADER_SIZE, "the segment's header is damaged")
                )
            yield from self._commits_of(stretch)
            self._report_progress(stretch.piece.size)
        for log_id in self._copies:
            for one in self._copies_before(log_id, NO_LIMIT):
                yield [one]

    def survey(self) -> "Salvage":
        """Read everything only for the counts and the losses, and return this object."""
        for _ in self.commits():
            pass
        self.closing()
        return self

    def _commits_of(self, stretch: PathSegment) -> Iterator[list[SalvagedBatch]]:
        group: list[SalvagedBatch] = []
        position, torn, certain = segment.position_of(stretch.piece.number, segment.HEADER_SIZE), False, False
        data = data_of(stretch.piece)
        for event in self._events(stretch):
            if isinstance(event, DamagedRange):
                has_commit, ends_commit = self._read_damaged_headers(data, event)
                if group and has_commit is not False:  # what follows seems to belong to another commit
                    yield self._finish_commit(group, position, torn=True, certain=True)
                    group, certain = [], False
                torn = bool(group) or ends_commit is not True
                certain = certain or bool(group) or ends_commit is False
                continue
            position = event.end
            if event.kind == frame.BATCH:
                rescued = self._salvage_frame(event)
                certain = certain or rescued is None
                torn = torn or rescued is None
                group += rescued or []
            if event.is_commit:
                if group:
                    yield self._finish_commit(group, position, torn, certain)
                group, torn, certain = [], False, False
        if group and torn:  # its end is lost; without damage it was never committed
            yield self._finish_commit(group, position, torn=True, certain=True)
        elif group:
            self._drop_uncommitted(group)

    def _finish_commit(
        self, group: list[SalvagedBatch], position: int, torn: bool, certain: bool
    ) -> list[SalvagedBatch]:
        for facts in self._pending_facts:
            self._read_facts(*facts)
        self._pending_facts.clear()
        kept = [one for one in group if one.batch.count]
        if torn and kept:
            ranges = [
                LogRange(one.log_id, one.base_offset, one.base_offset + one.batch.last_offset_delta) for one in kept
            ]
            self.torn.append(TornCommit(position, tuple(ranges), certain))
        return group

    def _drop_uncommitted(self, group: list[SalvagedBatch]) -> None:
        """Drop the last frames if they have no COMMIT: they have no effect."""
        self._pending_facts.clear()
        for one in reversed(group):
            self.ends[one.log_id] = one.base_offset
            self.batches -= 1
            self.records -= one.batch.count
            self.bytes -= one.batch.size

    def _salvage_frame(self, found: Frame) -> list[SalvagedBatch] | None:
        """Return a frame's batch, after a filler if necessary. Empty for a stale frame, None if unreadable."""
        why = batch_problem(found)
        if not why and parse(found.batch).base_offset - self._start_of(found.log_id) > MAX_FILLED:
            why = f"the batch begins more than {MAX_FILLED} offsets after the start of its log"
        if why:
            self.damages.append(
                DamagedRange(segment.number_of(found.position), segment.byte_of(found.position), found.length, why)
            )
            with contextlib.suppress(CorruptRecordError):
                self._trust_header(found.log_id, parse(found.batch))
                self._keep_remnant(found.log_id, parse(found.batch))
            return None
        if found.flags & frame.RELOCATED:
            return []
        envelope = parse(found.batch)
        rescued = list(self._copies_before(found.log_id, envelope.base_offset + 1))
        if envelope.base_offset < self.ends.get(found.log_id, 0) or self._is_superseded(found.log_id, envelope):
            return rescued
        return rescued + self._take(found, envelope)

    def _copies_before(self, log_id: int, end: int) -> Iterator[SalvagedBatch]:
        """Yield the copies that are next: their offsets begin before `end`, and after the batches taken so far."""
        copies = self._copies.get(log_id, [])
        while True:
            at = bisect_left(copies, self.ends.get(log_id, 0), key=itemgetter(0))
            if at == len(copies) or copies[at][0] >= end:
                return
            _, position, stretch = copies[at]
            found = frame.decode(data_of(stretch.piece), segment.byte_of(-position), -position)
            assert found is not None, "it was valid a moment ago"
            yield from self._take(found, parse(found.batch))

    def _take(self, found: Frame, envelope: Envelope) -> list[SalvagedBatch]:
        """Return a batch, after a filler if offsets before it are missing."""
        log_id, epoch = found.log_id, envelope.leader_epoch
        rescued = self._filled(log_id, self.ends.get(log_id, 0), envelope.base_offset, epoch)
        flags = found.flags & frame.RELOCATED
        rescued.append(
            SalvagedBatch(log_id, envelope.base_offset, epoch, self._sealed(log_id, envelope, found.batch), flags)
        )
        self.ends[log_id] = envelope.last_offset + 1
        self._latest[log_id] = max(self._latest.get(log_id, -1), envelope.max_timestamp)
        self.batches += 1
        self.records += rescued[-1].batch.count
        self.bytes += found.length
        if log_id == CATALOG_LOG:
            self._pending_facts.append((envelope, found.batch))
        return rescued

    def _sealed(self, log_id: int, envelope: Envelope, data: bytes) -> SealedBatch:
        """Return a batch, with its transaction removed if no marker completes it."""
        was_committed = self.outcomes.get((log_id, envelope.base_offset))
        if was_committed is None:
            return sealed(envelope, data)
        self._decided[was_committed].append(LogRange(log_id, envelope.base_offset, envelope.last_offset))
        return _plain(envelope, data) if was_committed else _emptied(envelope)

    def _is_superseded(self, log_id: int, envelope: Envelope) -> bool:
        epochs = self._epochs.get(log_id, {})
        return any(epoch > envelope.leader_epoch and first <= envelope.last_offset for epoch, first in epochs.items())

    def _filled(self, log_id: int, first: int, end: int, epoch: int) -> list[SalvagedBatch]:
        """Return fillers for the lost offsets [first, end)."""
        if first >= end:
            return []
        self._filled_count += end - first
        if self._filled_count > MAX_FILLED:
            raise CorruptRecordError(f"the logs of {self.place.path} skip over {MAX_FILLED} offsets: restore a backup")
        self.lost.append(LogRange(log_id, first, end - 1))
        self.ends[log_id] = end
        fillers = []
        while first < end:
            count = min(end - first, MAX_OFFSETS)
            filler = native.encode([], base_timestamp=self._latest.get(log_id, -1), last_offset_delta=count - 1)
            fillers.append(SalvagedBatch(log_id, first, epoch, filler))
            first += count
        return fillers

    # Headers within the damage

    def _read_damaged_headers(self, data: memoryview | bytes, damage: DamagedRange) -> tuple[bool | None, bool | None]:
        """Read the headers within a damaged range. Return whether a commit ended within it, and whether one ended at
        its end; None where that is not known.
        """
        at, end = damage.byte, damage.byte + damage.size
        commits: list[bool] = []
        claims: list[tuple[int, Envelope, bool]] = []
        while at + frame.HEADER_SIZE + BATCH_HEADER_SIZE <= min(end, len(data)):
            _, _, flags, _, log_id, length, _, _ = frame.HEAD.unpack_from(data, at)
            head = bytes(data[at + frame.HEADER_SIZE : at + frame.HEADER_SIZE + BATCH_HEADER_SIZE])
            envelope = Envelope(*PREFIX.unpack_from(head), *FIELDS.unpack_from(head, PREFIX_SIZE))
            is_copy = bool(flags & frame.RELOCATED)
            if not _is_plausible(envelope, length, is_copy):
                break
            claims.append((log_id, envelope, is_copy))
            self.has_lost_deletions |= is_copy and envelope.count <= envelope.last_offset_delta
            commits.append(bool(flags & frame.COMMIT))
            at += frame.padded_size(length)
        is_explained = at in (end, end - frame.HEADER_SIZE)  # the segment's END may be in it
        for log_id, envelope, _ in claims if is_explained else ():
            self._keep_remnant(log_id, envelope)
        trusted = [self._trust_header(*claim) for claim in claims]
        if not (is_explained and all(trusted)):
            self.has_unknown_losses = True
            return None, None
        return any(commits) or not commits, not commits or commits[-1]

    def _trust_header(self, log_id: int, envelope: Envelope, is_copy: bool = False) -> bool:
        """Trust a lost batch's header if its offsets are the log's next ones, or it copies earlier ones."""
        expected = max(self._claimed.get(log_id, 0), self.ends.get(log_id, 0))
        if is_copy and envelope.last_offset < expected:
            return True
        if envelope.base_offset not in (expected, max(expected, self._start_of(log_id))):
            return False
        self._claimed[log_id] = envelope.last_offset + 1
        return True

    def _keep_remnant(self, log_id: int, header: Envelope) -> None:
        self._remnants.setdefault((log_id, header.base_offset), set()).add(remnant_of(header, header.batch_length + 12))

    def lost_after(self, log_id: int, offset: int, end: int | None) -> Iterator[Remnant | None]:
        """Yield a log's lost batches between two offsets, after `closing()`; None where they are not known.

        Without `end`, the last one is None: the log may have been longer.
        """
        lost = self.lost[bisect_left(self.lost, (log_id, offset)) : bisect_left(self.lost, (log_id, end or NO_LIMIT))]
        for gap in lost if end else [*lost, LogRange(log_id, self.ends[log_id], NO_LIMIT)]:
            at = gap.first
            while at <= gap.last:
                remnant, *others = self._remnants.get((log_id, at), {None})
                if remnant is None or others or remnant.end > gap.last + 1:
                    yield None
                    return
                yield remnant
                at = remnant.end

    # The catalog

    def _read_facts(self, envelope: Envelope, data: bytes) -> None:
        """Read the facts in a batch of log 0."""
        columns = native.decode(envelope, memoryview(data)[BATCH_HEADER_SIZE:])
        for offset, key, value in zip(columns.offsets, columns.keys, columns.values, strict=True):
            if key:
                fact = msgpack.unpackb(key, use_list=False)
                self.facts[fact], self._fact_offsets[fact] = value, offset
                if fact[0] == "topic" and value:
                    self._owners.add(fact[1], msgpack.unpackb(value)["logs"])

    def closing(self) -> list[list[SalvagedBatch]]:
        """Return the last commits: fillers for the lost ends of logs, and the facts about all losses."""
        self.lost = [one for one in self.lost if not self._is_before_start(one)]
        restored = self._restored()  # after this, `_is_deleted` is right
        fillers = [
            filler
            for log_id, end in sorted(self._claimed.items())
            if not self._is_deleted(log_id)
            for filler in self._filled(log_id, self.ends.get(log_id, 0), end, NEW_EPOCH)
        ]
        self.lost = [one for one in self.lost if not (self._is_before_start(one) or self._is_deleted(one.log_id))]
        facts = [*restored, *self._conflicting(), *self._orphans(), *self._lost_facts(), *self._restriction()]
        self.lost = [
            self._owners.named(one._replace(first=max(one.first, self._start_of(one.log_id))))
            for one in _merged(self.lost)
        ]
        for was_committed, ranges in self._decided.items():
            known = (
                "was committed, and they stay" if was_committed else "is not known to be committed, so it is aborted"
            )
            self.problems += [
                f"without the marker of their transaction: {self._owners.named(one)}; it {known}"
                for one in _merged(ranges)
            ]
        self.torn = [one._replace(kept=tuple(map(self._owners.named, one.kept))) for one in self.torn]
        end = self.ends.get(CATALOG_LOG, 0)
        closing = list(fillers)
        for start in range(0, len(facts), FACTS_PER_BATCH):
            some = catalog.batch_of(facts[start : start + FACTS_PER_BATCH])
            closing.append(SalvagedBatch(CATALOG_LOG, end + start, NEW_EPOCH, some))
        return [closing] if closing else []

    def _is_before_start(self, missing: LogRange) -> bool:
        """Return whether missing offsets are not a loss, because they are before their log's start."""
        return missing.last < self._start_of(missing.log_id)

    def _start_of(self, log_id: int) -> int:
        """Return a log's start offset, as far as log 0 has been read. After a repartition, its first batch is there."""
        fact = self.facts.get(("log_start", log_id))
        return int(msgpack.unpackb(fact)[0]) if fact else 0

    def _is_deleted(self, log_id: int) -> bool:
        """Return whether log 0 is undamaged, and no topic has this log."""
        if log_id < FIRST_USER_LOG or self.has_unknown_losses or any(one.log_id == CATALOG_LOG for one in self.lost):
            return False
        extents = [msgpack.unpackb(value)["logs"] for key, value in self.facts.items() if key[0] == "topic" and value]
        return not any(first <= log_id < first + count for logs in extents for first, count in logs)

    def _restored(self) -> list[Fact]:
        """Return the facts that were lost after the cleaner rewrote them.

        Records before log 0's start have no effect, because the cleaner has rewritten the live ones after it. If some
        of those rewrites are lost, the older records replace them. Otherwise they are dropped.
        """
        start = self._start_of(CATALOG_LOG)
        old = {fact: self.facts[fact] for fact, offset in self._fact_offsets.items() if offset < start}
        end = self._fact_offsets.get(("log_start", CATALOG_LOG), 0)
        if any(one.log_id == CATALOG_LOG and one.first < end for one in self.lost):
            return [(fact, msgpack.unpackb(value)) for fact, value in old.items() if value]
        for fact in old:
            del self.facts[fact]
        return []

    def _conflicting(self) -> Iterator[Fact]:
        """Delete the topics that claim what is not theirs. Their other logs become orphans."""
        topics = {key[1]: value for key, value in self.facts.items() if key[0] == "topic" and value}
        problems = dict(validation.conflicts(topics.items()))
        self._owners.remove(problems)
        for name, value in topics.items():
            if name in problems:
                self.problems.append(f"{problems[name]}: the topic is removed")
                self.facts["topic", name], self.has_unknown_losses = None, True
                yield ("topic", name), None
            else:
                self._owners.add(name, msgpack.unpackb(value)["logs"])

    def _orphans(self) -> Iterator[Fact]:
        """Create topics for logs that log 0 does not name, and set the first unused log id."""
        seen = [log_id for log_id in sorted(self.ends) if log_id >= FIRST_USER_LOG]
        for log_id in seen:
            if self._owners.of(log_id)[0] is None and not self._is_deleted(log_id):
                name = self._free_name(f"recovered-log-{log_id}")
                fact = catalog.topic_fact(name, [[log_id, 1]], {})
                self.facts[fact[0]] = msgpack.packb(fact[1])
                self._owners.add(name, [[log_id, 1]])
                self.recovered.append(name)
                yield fact
        used = max([self._owners.end(), *(log_id + 1 for log_id in seen)])
        known = self.facts.get(("next_log",))
        if used > (msgpack.unpackb(known) if known else FIRST_USER_LOG):
            yield ("next_log",), used

    def _free_name(self, name: str) -> str:
        free, number = name, 1
        while self.facts.get(("topic", free)) is not None:
            number += 1
            free = f"{name}-{number}"
        return free

    def _lost_facts(self) -> Iterator[Fact]:
        """Return, for each log with losses, the fact with all of them, old ones included."""
        ranges: dict[int, list[list[int]]] = {}
        for one in _merged(self.lost):
            ranges.setdefault(one.log_id, []).append([one.first, one.last + 1])
        for log_id, new in ranges.items():
            before = self.facts.get(("lost", log_id))
            yield ("lost", log_id), sorted((msgpack.unpackb(before) if before else []) + new)

    def _restriction(self) -> Iterator[Fact]:
        """Yield the fact that the store is restricted, if it was lost with the first ACL and other ACLs remain."""
        is_lost = RESTRICTED not in self.facts and any(one.log_id == CATALOG_LOG for one in self.lost)
        if is_lost and any(key[0] == "acl" and value for key, value in self.facts.items()):
            yield RESTRICTED, True

    def _report_progress(self, size: int) -> None:
        self._done += size
        if self._progress is not None:
            self._progress(self._done, sum(stretch.piece.size for stretch in self.path))


def salvage_whole(place: Place, progress: Progress | None = None) -> Salvage:
    """Return a salvage that knows the outcomes of all transactions. If there are any, read the journal again."""
    salvage = Salvage(place, progress=progress)
    if salvage.has_transactions:
        first, lost = Salvage(place), LostOutcomes()
        for commit in first.commits():
            lost.add(commit)
        for commit in first.closing():
            lost.add(commit)
        if first.has_unknown_losses:
            lost.miss_states(NO_LIMIT)
        salvage.outcomes = lost.found(first.owner_of, first.lost_after)
    return salvage


def _plain(header: Envelope, view: bytes | memoryview) -> SealedBatch:
    """Return a batch without its producer, and without its transaction."""
    payload, attributes = bytes(view[BATCH_HEADER_SIZE:]), header.attributes & ~TRANSACTIONAL
    base_ms, max_ms = header.base_timestamp, header.max_timestamp
    return seal(payload, header.count, base_ms, max_ms, attributes, header.last_offset_delta, magic=header.magic)


def _emptied(header: Envelope) -> SealedBatch:
    """Return an empty batch that spans the same offsets, marked like those that compaction leaves."""
    return native.encode(
        [],
        base_timestamp=header.base_timestamp,
        last_offset_delta=header.last_offset_delta,
        attributes=DELETE_HORIZON,
    )


def _merged(ranges: Iterable[LogRange]) -> list[LogRange]:
    """Return the same offsets, with adjacent ranges merged."""
    merged: list[LogRange] = []
    for one in sorted(ranges):
        if merged and merged[-1].log_id == one.log_id and merged[-1].last + 1 == one.first:
            merged[-1] = merged[-1]._replace(last=one.last)
        else:
            merged.append(one)
    return merged


def _is_plausible(envelope: Envelope, length: int, is_copy: bool) -> bool:
    return (
        envelope.magic in MAGICS
        and envelope.batch_length == length - 12
        and envelope.base_offset >= 0
        and (is_copy or envelope.count in (0, envelope.last_offset_delta + 1))  # 0: a filler
    )
