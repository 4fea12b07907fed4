"""Checks whether a serial store, which does one thing at a time, could have given all the answers of a history.

A *history* is the writes and reads of several clients, with their times and results (`history.py`). A *log* is one
partition, and its *end* is the offset after its last record. Each record has a unique *name*.

The model is one journal of whole commits, of which a reader sees a prefix. The *final* logs, as they are after the
history, give the order of the commits. These rules must hold:

- Every acknowledged record is stored once, at the acknowledged offset. An atomic commit is stored completely or not at
  all. No record is stored that was refused, or that nobody wrote.
- One order of all commits agrees with every log. A commit's *reach* is the end that it implies for each log, through
  its own records and those of the commits that must precede it.
- Once a commit was acknowledged or read, every operation that begins later is after its reach: appends get later
  offsets, readers see at least that far, and ends do not go back. This also detects a commit of which one part
  becomes visible before the rest.
- A record is not read before its write began, and is at the same offset in the final log. A reader that follows a log
  gets every offset once, in order.
- A conditional append got the offset that it expected, or was refused with an end that the log had during the call.

Time and memory grow with the history, not with its square: a read's records are compared on loading, and then dropped.
"""

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Final, Literal, NamedTuple, Self

from tests.kit.history import NEVER, Annotation, Log, Name, Read, Run, Write

MAX_PROBLEMS: Final = 20
"""At most this many problems of each kind are described. All are counted."""

Reach = tuple[int, ...]
"""The end of each log, in the order of `_Order.logs`."""
Kind = Literal["lost", "torn", "wrong"]


@dataclass(slots=True)
class Verdict:
    """The size of a history, and the violations of the rules that were found in it.

    `counts` has the number of violations by kind: lost records, torn commits, and other wrong answers.
    """

    records: int = 0
    acknowledged: int = 0
    writes: int = 0
    refused: int = 0
    unknown: int = 0
    reads: int = 0
    seen: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    problems: list[str] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        """Whether a serial store could have given these answers."""
        return not self.counts

    def add(self, kind: Kind, problem: str, count: int = 1) -> None:
        """Record a violation."""
        self.counts[kind] += count
        problems_of_kind = [description for description in self.problems if description.startswith(kind)]
        if len(problems_of_kind) < MAX_PROBLEMS:
            self.problems.append(f"{kind}: {problem}")

    def __str__(self) -> str:
        summary = (
            f"{self.writes} writes ({self.refused} refused, {self.unknown} unanswered), {self.reads} reads, "
            f"{self.records} records, {self.acknowledged} of them acknowledged, {self.seen} read; "
            f"lost: {self.counts['lost']}, torn: {self.counts['torn']}, wrong: {self.counts['wrong']}"
        )
        return "\n".join([summary, *self.problems])


def judge(final: Mapping[Log, Sequence[Name]], operations: Iterable[Write | Read | Annotation]) -> Verdict:
    """Compare the answers that clients got with the final logs, which must have every offset from 0 on.

    Each client's reads must be in the order in which it made them. Otherwise, the order of `operations` is irrelevant.
    """
    verdict = Verdict(records=sum(map(len, final.values())))
    reads = _Reads(final, verdict)
    writes = []
    for operation in operations:
        if isinstance(operation, Write):
            writes.append(operation)
        elif isinstance(operation, Read):
            reads.add(operation)

    places = _locate_records(final, verdict)
    _check_writes(writes, places, verdict)
    _check_unexplained_records(final, writes, reads, verdict)

    # The commits can be ordered only if each record has one place.
    has_duplicates = len(places) != verdict.records
    if not has_duplicates:
        order = _Order.of(final, writes, places, verdict)
        if order is not None:
            _Sweep(order, verdict).check(writes, reads.summaries, places)
    return verdict


class _Place(NamedTuple):
    log: Log
    offset: int

    def __str__(self) -> str:
        return f"{self.log} offset {self.offset}"


def _locate_records(final: Mapping[Log, Sequence[Name]], verdict: Verdict) -> dict[Name, _Place]:
    """Return the first place of each record, and report the records that are stored twice."""
    places: dict[Name, _Place] = {}
    for log, names in final.items():
        for offset, name in enumerate(names):
            first = places.setdefault(name, _Place(log, offset))
            if first != (log, offset):
                verdict.add("wrong", f"record {name} is there twice, at {first} and at {log} offset {offset}")
    return places


def _stored_places(write: Write, places: Mapping[Name, _Place]) -> list[_Place]:
    """Return the places of those records of a write that are stored, in the order in which they were written."""
    return [places[name] for name in write.names() if name in places]


def _check_writes(writes: Iterable[Write], places: Mapping[Name, _Place], verdict: Verdict) -> None:
    """Check each write by itself: the records that are stored, and their places, must match its outcome."""
    for write in writes:
        stored = _stored_places(write, places)
        missing_count = write.parts - len(stored)
        verdict.writes += 1

        if write.outcome == "acknowledged":
            verdict.acknowledged += write.parts
            if missing_count:
                verdict.add("lost", f"{missing_count} of {write.parts} records of {write}", missing_count)
            elif not _matches_acknowledgement(write, stored):
                verdict.add("wrong", f"{write} is elsewhere: said to be at {write.ranges}, is at {stored}")
        elif write.outcome == "refused":
            verdict.refused += 1
            if stored:
                verdict.add("wrong", f"{write} is there all the same, at {stored[0]}")
        else:
            verdict.unknown += 1

        if write.is_atomic and stored and missing_count:
            verdict.add("torn", f"{write} has {len(stored)} of {write.parts} records, the first at {stored[0]}")
        if write.expected and stored and stored[0] != write.expected:
            verdict.add("wrong", f"{write} expected to be at {write.expected}, is at {stored[0]}")


def _matches_acknowledgement(write: Write, stored: Sequence[_Place]) -> bool:
    """Return whether the records are in the acknowledged ranges, in order. An atomic write must fill its ranges."""
    ends: dict[Log, int] = {}
    for log, offset in stored:
        if offset < ends.get(log, 0):
            return False
        ends[log] = offset + 1
        if not any(log == range_log and start <= offset < end for range_log, start, end in write.ranges):
            return False

    if not write.is_atomic:
        return True
    return sum(end - start for _, start, end in write.ranges) == write.parts


class _Reads:
    """Compares the records of each read with the final logs, and keeps only what `_Sweep` needs."""

    def __init__(self, final: Mapping[Log, Sequence[Name]], verdict: Verdict) -> None:
        self._final = final
        self._verdict = verdict
        self._next_offsets: dict[tuple[int, str, Log], int] = {}
        """The offset at which a reader must continue, by client, reader's name and log."""
        self.summaries: list[Read] = []
        """The reads without their records. For each log, `seen` has only the offset after the last record."""
        self.ghosts: dict[Name, str] = {}
        """The records that were read at an offset where the final log lacks them, each with the first such read."""

    def add(self, read: Read) -> None:
        self._verdict.reads += 1
        seen_ends: dict[Log, Run] = {}
        for log, (start, names) in read.seen.items():
            self._verdict.seen += len(names)
            self._collect_ghosts(read, log, start, names)
            if read.reader:
                self._check_continuity(read, log, start, len(names))
            if names:
                seen_ends[log] = (start + len(names), ())
        self.summaries.append(Read(read.client, read.number, read.began, read.ended, seen_ends, read.ends))

    def _collect_ghosts(self, read: Read, log: Log, start: int, names: Sequence[Name]) -> None:
        final_names = self._final.get(log, ())
        if list(final_names[start : start + len(names)]) == list(names):
            return

        for offset, name in enumerate(names, start):
            is_in_place = offset < len(final_names) and final_names[offset] == name
            if not is_in_place:
                self.ghosts.setdefault(name, f"{read} at {log} offset {offset}")

    def _check_continuity(self, read: Read, log: Log, start: int, count: int) -> None:
        """Check that a named reader continues where its previous read ended."""
        key = (read.client, read.reader, log)
        next_offset = self._next_offsets.get(key, start)
        if start != next_offset:
            self._verdict.add("wrong", f"{read}: reader {read.reader} of {log} was at {next_offset} and got {start}")
        self._next_offsets[key] = start + count


def _check_unexplained_records(
    final: Mapping[Log, Sequence[Name]], writes: Iterable[Write], reads: _Reads, verdict: Verdict
) -> None:
    """Report the records that nobody wrote, and those that were read but have since disappeared or moved."""
    written_names = set(chain.from_iterable(write.names() for write in writes))
    stored_names = set(chain.from_iterable(final.values()))
    for name in stored_names - written_names:
        verdict.add("wrong", f"record {name} is there, and nobody wrote it")

    for name, witness in reads.ghosts.items():
        if name not in written_names:
            verdict.add("wrong", f"record {name} was seen by {witness}, and nobody wrote it")
        elif name not in stored_names:
            verdict.add("lost", f"record {name} was seen by {witness}, and is not there")
        else:
            verdict.add("wrong", f"record {name} was seen by {witness}, and is at another place")


class _Order:
    """An order of all commits that agrees with every log, and the reach of each commit.

    A commit is an atomic write, or a single record of a write that is not atomic.
    """

    def __init__(self, logs: Sequence[Log], lengths: Mapping[Log, int]) -> None:
        self.logs = logs
        self.column = {log: number for number, log in enumerate(logs)}
        """The index of each log in a `Reach`."""
        self.empty_reach: Reach = (0,) * len(logs)
        self.reach: dict[Log, list[Reach]] = {log: [()] * lengths[log] for log in logs}
        """The reach of the commit at each offset."""
        self.earliest_times: dict[Log, list[int]] = {log: [0] * (lengths[log] + 1) for log in logs}
        """For each end, the earliest time at which the log could have it: when all writes before it had begun."""

    @classmethod
    def of(
        cls,
        final: Mapping[Log, Sequence[Name]],
        writes: Iterable[Write],
        places: Mapping[Name, _Place],
        verdict: Verdict,
    ) -> Self | None:
        """Return the order. If there is none, report that, and return `None`."""
        # Both dictionaries are by record: all stored records of its commit, and the time when its write began.
        commits: dict[Name, Sequence[Name]] = {}
        start_times: dict[Name, int] = {}
        for write in writes:
            names = [name for name in write.names() if name in places]
            for name in names:
                start_times[name] = write.began
                commits[name] = names if write.is_atomic else [name]

        order = cls(sorted(final), {log: len(names) for log, names in final.items()})
        order._compute_earliest_times(final, start_times)
        if not order._order_commits(final, commits, places, verdict):
            return None
        return order

    def _compute_earliest_times(self, final: Mapping[Log, Sequence[Name]], start_times: Mapping[Name, int]) -> None:
        for log, names in final.items():
            latest_start = 0
            for end, name in enumerate(names, 1):
                latest_start = max(latest_start, start_times.get(name, 0))
                self.earliest_times[log][end] = latest_start

    def _order_commits(
        self,
        final: Mapping[Log, Sequence[Name]],
        commits: Mapping[Name, Sequence[Name]],
        places: Mapping[Name, _Place],
        verdict: Verdict,
    ) -> bool:
        """Walk the logs side by side, and apply each commit when it is the next one in all its logs.

        Return whether all commits could be applied.
        """
        next_offsets = dict.fromkeys(self.logs, 0)
        latest_reaches = dict.fromkeys(self.logs, self.empty_reach)
        pending_logs = list(self.logs)

        while pending_logs:
            log = pending_logs.pop()
            while next_offsets[log] < len(final[log]):
                name = final[log][next_offsets[log]]
                ends = self._ends_if_next(commits.get(name, [name]), places, next_offsets)
                if ends is None:
                    # This log becomes pending again when the walk of another log applies the commit.
                    break
                self._apply_commit(ends, next_offsets, latest_reaches)
                pending_logs += [other for other in ends if other != log and other not in pending_logs]

        conflicts = [f"{log} offset {next_offsets[log]}" for log in self.logs if next_offsets[log] < len(final[log])]
        if conflicts:
            verdict.add("wrong", f"there is no order of commits that agrees with all logs, at {', '.join(conflicts)}")
        return not conflicts

    def _ends_if_next(
        self, names: Sequence[Name], places: Mapping[Name, _Place], next_offsets: Mapping[Log, int]
    ) -> dict[Log, int] | None:
        """Return a commit's end in each of its logs, or `None` unless it comes next in all of them, without gaps."""
        ends: dict[Log, int] = {}
        for name in names:
            log, offset = places[name]
            if offset != ends.get(log, next_offsets[log]):
                return None
            ends[log] = offset + 1
        return ends

    def _apply_commit(
        self, ends: Mapping[Log, int], next_offsets: dict[Log, int], latest_reaches: dict[Log, Reach]
    ) -> None:
        """Record the reach of the commit with these `ends`, and advance the other two arguments past it."""
        # The commit implies its own ends, and whatever its predecessor in each of its logs implies.
        predecessor_reaches = [latest_reaches[log] for log in ends]
        implied_ends = list(map(max, zip(*predecessor_reaches, strict=True)))
        for log, end in ends.items():
            column = self.column[log]
            implied_ends[column] = max(implied_ends[column], end)
        reach = tuple(implied_ends)

        for log, end in ends.items():
            start = next_offsets[log]
            self.reach[log][start:end] = [reach] * (end - start)
            next_offsets[log] = end
            latest_reaches[log] = reach

    def reach_of_end(self, log: Log, end: int) -> Reach:
        """Return the reach of the commit that has the last record before `end`."""
        return self.reach[log][end - 1] if end else self.empty_reach


class _Sweep:
    """Checks the rules about real time, by visiting the beginnings and the ends of all operations in order.

    A *floor* is the end that a log is known to have by then. An operation raises the floors when it ends, and must
    respect those that held when it began. `_visible` has the floors for readers, and `_appended` those for writers.
    They differ, because a refused append can learn of records that readers may not see yet.
    """

    def __init__(self, order: _Order, verdict: Verdict) -> None:
        self._order = order
        self._verdict = verdict
        self._visible = [0] * len(order.logs)
        self._appended = [0] * len(order.logs)

    def check(self, writes: Sequence[Write], reads: Sequence[Read], places: Mapping[Name, _Place]) -> None:
        for is_end, operation in _timeline([*writes, *reads]):
            if isinstance(operation, Write):
                stored = _stored_places(operation, places)
                if is_end:
                    self._on_write_end(operation, stored)
                else:
                    self._on_write_begin(operation, stored)
            elif is_end:
                self._on_read_end(operation)
            else:
                self._on_read_begin(operation)

    def _on_write_begin(self, write: Write, stored: Sequence[_Place]) -> None:
        for log, offset in stored:
            floor = self._appended[self._order.column[log]]
            if offset < floor:
                self._verdict.add("wrong", f"{write} got {log} offset {offset}, after the end {floor} was known")

        # The refusal of a conditional append must name an end that is neither outdated nor the expected one.
        if write.outcome == "refused" and write.expected is not None and write.actual is not None:
            log, expected_end = write.expected
            floor = self._appended[self._order.column[log]]
            if write.actual < floor or write.actual == expected_end:
                self._verdict.add(
                    "wrong", f"{write}: expected {write.expected}, told {write.actual}, known before: {floor}"
                )

    def _on_write_end(self, write: Write, stored: Sequence[_Place]) -> None:
        if write.outcome == "acknowledged":
            for log, offset in stored:
                reach = self._order.reach_of_end(log, offset + 1)
                _raise_to(self._visible, reach)
                _raise_to(self._appended, reach)
        elif write.expected is not None and write.actual is not None:
            log, _ = write.expected
            reach = self._check_observed_ends({log: write.actual}, write)
            _raise_to(self._appended, reach)

    def _on_read_begin(self, read: Read) -> None:
        for log, end in read.ends.items():
            floor = self._visible[self._order.column[log]]
            if end < floor:
                self._verdict.add("wrong", f"{read}: {log} ends at {end}, after somebody was told of {floor}")

    def _on_read_end(self, read: Read) -> None:
        # The read is one of `_Reads.summaries`, so `seen` has the ends of its records.
        observed_ends = dict(read.ends)
        for log, (end, _) in read.seen.items():
            observed_ends[log] = max(end, read.ends.get(log, 0))
        reach = self._check_observed_ends(observed_ends, read)

        # A read is one snapshot, so each end that it reports must include what the rest of the read implies.
        for log, end in read.ends.items():
            if reach[self._order.column[log]] > end:
                self._verdict.add(
                    "torn", f"{read}: {log} ends at {end}, and what else was seen goes with {reach} of its logs"
                )

        _raise_to(self._visible, reach)
        _raise_to(self._appended, reach)

    def _check_observed_ends(self, ends: Mapping[Log, int], operation: Write | Read) -> Reach:
        """Check that an operation could have observed these ends, and return their combined reach."""
        combined_reach = [0] * len(self._order.logs)
        for log, end in ends.items():
            length = len(self._order.reach[log])
            if end > length:
                self._verdict.add("lost", f"{operation} was told that {log} ends at {end}, and it has {length}")

            stored_end = min(end, length)
            if self._order.earliest_times[log][stored_end] > operation.ended:
                self._verdict.add(
                    "wrong", f"{operation} knew of {log} up to {stored_end} before it was begun to be written"
                )

            # A reader may stop inside a commit, but the end that a refused write learns is the log's real end.
            reach = self._order.reach_of_end(log, stored_end)
            if end <= length and isinstance(operation, Write) and reach[self._order.column[log]] > end:
                self._verdict.add("torn", f"{operation} was told that {log} ends at {end}, in the middle of a commit")
            _raise_to(combined_reach, reach)
        return tuple(combined_reach)


def _timeline(operations: Sequence[Write | Read]) -> Iterator[tuple[bool, Write | Read]]:
    """Yield `(is_end, operation)` for the beginning and the end of each operation, in the order of time.

    At equal times, beginnings come first, because an operation has to respect only those that ended strictly earlier.
    """
    by_beginning = sorted(operations, key=lambda operation: operation.began)
    by_end = sorted(operations, key=lambda operation: operation.ended)
    beginnings = ((operation.began, False, operation) for operation in by_beginning)
    ends = ((operation.ended, True, operation) for operation in by_end if operation.ended != NEVER)
    for _, is_end, operation in heapq.merge(beginnings, ends, key=lambda event: event[:2]):
        yield is_end, operation


def _raise_to(floors: list[int], reach: Reach) -> None:
    """Raise each log's floor to at least its end in `reach`."""
    for column, end in enumerate(reach):
        if end > floors[column]:  # noqa: PLR1730  (This is the innermost loop, and max() would be a call.)
            floors[column] = end
