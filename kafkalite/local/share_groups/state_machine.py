"""The share partition: which records of a partition are available, acquired or done, as a pure state machine.

A share group (KIP-932) is a queue: its members take records from the same partitions. Each record is locked for the
member that acquired it, and acknowledged separately. So one committed offset is not enough; there is a window:

    start offset            every record before is done
    spans                   runs of records of one state each, side by side, from the start offset to the end offset
    end offset              no record from here on was ever acquired

    state          a record is                                    goes over to
    AVAILABLE      free, perhaps only after a delay               ACQUIRED, or ARCHIVING when delivered too often
    ACQUIRED       locked for its owner until a deadline          what its owner acknowledges, or AVAILABLE again
    ACKNOWLEDGED   processed: done
    ARCHIVING      given up, not yet in the dead letter topic     ARCHIVED
    ARCHIVED       given up: done

`snapshot` holds what must survive: start offset, states and delivery counts. An acquired record is in it as it was
before. `locks` may be lost without harm: the acquired records are then available again, and that delivery does not
count. Each event carries its time, in ms of a clock that all users of the locks share. Every event first frees the
records past their deadlines, so a late acknowledgement is always refused.

An event takes as many steps as there are spans, however many records they hold, and the window has at most about
`MAX_SPANS`. A record that was delivered before is acquired alone: if it kills its process again, it affects no other
records. There is no order: a released record is delivered again as soon as possible, after later ones or before.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from typing import Any, Final, NamedTuple

from kafkalite.backend import Acknowledgement, AcknowledgeType

MAX_SPANS: Final = 2000
"""At this many, no new record is acquired until old ones are done: Kafka's `group.share.partition.max.record.locks`."""
NOBODY: Final = ""
MAX_OFFSET: Final = 2**63 - 1


class State(IntEnum):
    """The state of a record, with Kafka's names and numbers. See the table above."""

    AVAILABLE = 0
    ACQUIRED = 1
    ACKNOWLEDGED = 2
    ARCHIVING = 3
    ARCHIVED = 4


class Trigger(StrEnum):
    """What changes a record's state, besides an acknowledgement."""

    ACQUIRE = "acquire"
    TIME_OUT = "time out"
    ABANDON = "abandon"
    """The owner left, or its process ended."""
    EXHAUST = "exhaust"
    """The record reached the delivery limit."""
    BURY = "bury"
    """The record is in the dead letter topic, or the group has none."""


TRANSITIONS: Final[Mapping[tuple[State, AcknowledgeType | Trigger], State]] = {
    (State.AVAILABLE, Trigger.ACQUIRE): State.ACQUIRED,
    (State.AVAILABLE, Trigger.EXHAUST): State.ARCHIVING,
    (State.ACQUIRED, AcknowledgeType.ACCEPT): State.ACKNOWLEDGED,
    (State.ACQUIRED, AcknowledgeType.RELEASE): State.AVAILABLE,
    (State.ACQUIRED, AcknowledgeType.RETURN): State.AVAILABLE,
    (State.ACQUIRED, AcknowledgeType.REJECT): State.ARCHIVING,
    (State.ACQUIRED, AcknowledgeType.RENEW): State.ACQUIRED,
    (State.ACQUIRED, AcknowledgeType.SKIP): State.ARCHIVED,
    (State.ACQUIRED, Trigger.TIME_OUT): State.AVAILABLE,
    (State.ACQUIRED, Trigger.ABANDON): State.AVAILABLE,
    (State.ARCHIVING, Trigger.BURY): State.ARCHIVED,
}
"""The only changes of state. An owner's request that is not in this table is refused."""

DONE: Final = frozenset({State.ACKNOWLEDGED, State.ARCHIVED})


class Span(NamedTuple):
    """Records `first` to `last` (inclusive), all in one state.

    `until_ms` is when the lock of an acquired record ends, or when a delayed record becomes available; 0 means now.
    """

    first: int
    last: int
    state: State
    delivery_count: int = 0
    owner: str = NOBODY
    until_ms: int = 0


class Batch(NamedTuple):
    """A span as it is stored, without locks."""

    first: int
    last: int
    state: State
    delivery_count: int


class Snapshot(NamedTuple):
    """What must survive. Records between the batches, and after the last, are available and were never delivered."""

    start_offset: int
    batches: tuple[Batch, ...] = ()


class Lock(NamedTuple):
    """What may be lost: an acquisition, or the delay of an available span. A delay has no owner."""

    first: int
    last: int
    delivery_count: int
    owner: str
    until_ms: int


# Events


@dataclass(frozen=True, slots=True)
class Acquire:
    """A member asks for up to `max_records`, none at or beyond `end_offset`; with `is_fresh` none that was delivered
    before.
    """

    owner: str
    max_records: int
    end_offset: int
    is_fresh: bool = False


@dataclass(frozen=True, slots=True)
class Acknowledge:
    """A member acknowledges records that it acquired."""

    owner: str
    acknowledgements: Sequence[Acknowledgement]


@dataclass(frozen=True, slots=True)
class Gone:
    """Owners left, or their processes ended."""

    owners: frozenset[str]


@dataclass(frozen=True, slots=True)
class Bury:
    """These archived records reach the dead letter topic in the same commit, or there is no such topic."""

    spans: Sequence[tuple[int, int]]


@dataclass(frozen=True, slots=True)
class LogStart:
    """The log now begins at this offset: all records before it are done."""

    offset: int


@dataclass(frozen=True, slots=True)
class Tick:
    """Time has passed. Only deadlines are checked, as before every event."""


Event = Acquire | Acknowledge | Gone | Bury | LogStart | Tick


# Outputs


@dataclass(frozen=True, slots=True)
class Acquired:
    """The member holds these records until the deadline; this is delivery number `delivery_count`."""

    first: int
    last: int
    delivery_count: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class Refused:
    """An acknowledgement was refused: the member does not hold these records, or holds them no longer."""

    first: int
    last: int
    type: AcknowledgeType


@dataclass(frozen=True, slots=True)
class Freed:
    """These records are available again; `cause` says why."""

    first: int
    last: int
    cause: AcknowledgeType | Trigger


@dataclass(frozen=True, slots=True)
class Archived:
    """These records were archived, after so many deliveries."""

    first: int
    last: int
    delivery_count: int


Output = Acquired | Refused | Freed | Archived


class SharePartition:
    """One partition of one share group. It is loaded from its snapshot and locks, stepped, saved, and dropped."""

    def __init__(self, *, max_delivery_count: int = 5, acquire_timeout_ms: int = 30_000, start_offset: int = 0) -> None:
        self.max_delivery_count = max_delivery_count
        self.acquire_timeout_ms = acquire_timeout_ms
        self.start_offset = start_offset
        self.spans: list[Span] = []

    @property
    def end_offset(self) -> int:
        """No record from here on was ever acquired."""
        return self.spans[-1].last + 1 if self.spans else self.start_offset

    # Recorded and loaded

    def restore(self, snapshot: Snapshot, locks: Iterable[Lock] = ()) -> None:
        """Load a snapshot and locks. Locks count only where the snapshot says that a record is available."""
        self.start_offset = snapshot.start_offset
        self.spans = []
        for first, last, state, delivery_count in snapshot.batches:
            self._extend(first - 1)
            self.spans.append(Span(first, last, state, delivery_count))
        for lock in locks:
            self._extend(lock.last)
            state = State.ACQUIRED if lock.owner else State.AVAILABLE
            for at, span in self._overlapping(lock.first, lock.last):
                if span.state is State.AVAILABLE:
                    locked = span._replace(
                        state=state, delivery_count=lock.delivery_count, owner=lock.owner, until_ms=lock.until_ms
                    )
                    self._put(at, locked)
        self._tidy()

    def snapshot(self) -> Snapshot:
        """The state that must survive."""
        batches: list[Batch] = []
        for first, last, state, delivery_count, _, _ in self.spans:
            if state is State.ACQUIRED:
                batch = Batch(first, last, State.AVAILABLE, delivery_count - 1)
            else:
                batch = Batch(first, last, state, delivery_count)
            if batches and batches[-1][2:] == batch[2:]:
                batches[-1] = batches[-1]._replace(last=last)
            else:
                batches.append(batch)
        return Snapshot(
            self.start_offset,
            tuple(batch for batch in batches if batch.state is not State.AVAILABLE or batch.delivery_count),
        )

    def locks(self) -> list[Lock]:
        """The locks and delays, which may be lost."""
        return [
            Lock(span.first, span.last, span.delivery_count, span.owner, span.until_ms)
            for span in self.spans
            if span.state is State.ACQUIRED or span.until_ms
        ]

    # What there is

    def owners(self) -> set[str]:
        """The members that hold records."""
        return {span.owner for span in self.spans if span.state is State.ACQUIRED}

    def archiving(self) -> list[Span]:
        """The records that are not yet in the dead letter topic."""
        return [span for span in self.spans if span.state is State.ARCHIVING]

    def is_available(self, end_offset: int, now_ms: int, gone: frozenset[str] = frozenset()) -> bool:
        """Whether an event would change anything: records can be acquired, freed or archived."""
        if self.end_offset < end_offset and len(self.spans) < MAX_SPANS:
            return True
        return any(
            span.state is State.ARCHIVING
            or (span.state is State.AVAILABLE and span.until_ms <= now_ms and span.first < end_offset)
            or (span.state is State.ACQUIRED and (span.until_ms <= now_ms or span.owner in gone))
            for span in self.spans
        )

    def unfinished(self, end_offset: int) -> int:
        """How many records before `end_offset` are not done."""
        done = sum(
            min(span.last + 1, end_offset) - span.first for span in self.spans if self._is_done(span, end_offset)
        )
        return max(0, end_offset - self.start_offset) - done

    @staticmethod
    def _is_done(span: Span, end_offset: int) -> bool:
        return span.state in DONE and span.first < end_offset

    def in_flight(self, now_ms: int, gone: frozenset[str] = frozenset()) -> int:
        """How many records are locked for members other than those in `gone`."""
        return sum(
            span.last + 1 - span.first
            for span in self.spans
            if span.state is State.ACQUIRED and span.until_ms > now_ms and span.owner not in gone
        )

    def next_deadline(self) -> int | None:
        """When the next lock or delay ends, in ms; None if there is none."""
        return min((span.until_ms for span in self.spans if span.until_ms), default=None)

    def describe(self) -> dict[str, Any]:
        """The partition's state, as plain data."""
        return {
            "start offset": self.start_offset,
            "end offset": self.end_offset,
            "spans": [
                {"first": span.first, "last": span.last, "state": span.state.name, "deliveries": span.delivery_count}
                | ({"owner": span.owner} if span.owner else {})
                | ({"until": span.until_ms} if span.until_ms else {})
                for span in self.spans
            ],
        }

    def check(self) -> list[str]:
        """Broken invariants; always empty unless the code is wrong."""
        problems: list[str] = []
        expected = self.start_offset
        for before, span in zip([None, *self.spans], self.spans, strict=False):
            if span.first != expected or span.last < span.first:
                problems.append(f"{span} does not begin at {expected}, or has no records")
            if (span.state is State.ACQUIRED) != bool(span.owner):
                problems.append(f"{span} has an owner and is not acquired, or the reverse")
            if (span.state is State.ACQUIRED and not span.until_ms) or (span.state > State.ACQUIRED and span.until_ms):
                problems.append(f"{span} has a deadline that makes no sense")
            if span.state is State.ACQUIRED and not span.delivery_count:
                problems.append(f"{span} is acquired and was never delivered")
            if before is not None and before[2:] == span[2:]:
                problems.append(f"{before} and {span} are one")
            expected = span.last + 1
        if self.spans and self.spans[0].state in DONE:
            problems.append(f"{self.spans[0]} is done and at the start")
        if self.spans and _is_fresh(self.spans[-1]):
            problems.append(f"{self.spans[-1]} was never delivered and is at the end")
        return problems

    # What happens

    def step(self, event: Event, now_ms: int) -> list[Output]:
        """Apply an event and return its outputs."""
        outputs = self._expire(now_ms)
        outputs += self._handle(event, now_ms)
        self._exhaust()
        self._tidy()
        return outputs

    def _handle(self, event: Event, now_ms: int) -> list[Output]:
        match event:
            case Acquire():
                return self._acquire(event, now_ms)
            case Acknowledge():
                return self._acknowledge(event, now_ms)
            case Gone():
                return self._gone(event)
            case Bury():
                return self._bury(event)
            case LogStart():
                return self._log_start(event)
            case Tick():
                return []

    def _expire(self, now_ms: int) -> list[Output]:
        outputs: list[Output] = []
        for at, span in enumerate(self.spans):
            if span.until_ms and span.until_ms <= now_ms:
                if span.state is State.ACQUIRED:
                    self.spans[at] = _after(span, Trigger.TIME_OUT)
                    outputs.append(Freed(span.first, span.last, Trigger.TIME_OUT))
                else:
                    self.spans[at] = span._replace(until_ms=0)
        self._exhaust()
        return outputs

    def _exhaust(self) -> None:
        most = self.max_delivery_count
        for at, span in enumerate(self.spans):
            if span.state is State.AVAILABLE and span.delivery_count >= most:
                self.spans[at] = _after(span, Trigger.EXHAUST)

    def _acquire(self, event: Acquire, now_ms: int) -> list[Output]:
        left = event.max_records if self.max_delivery_count > 1 else min(1, event.max_records)
        until_ms = now_ms + self.acquire_timeout_ms
        if len(self.spans) < MAX_SPANS:
            self._extend(min(event.end_offset, self.end_offset + left) - 1)
        outputs: list[Output] = []
        for span in list(self.spans):
            is_alone = span.state is State.AVAILABLE and span.delivery_count > 0
            if left <= 0 or (is_alone and (outputs or event.is_fresh)):
                break
            if span.state is State.AVAILABLE and not span.until_ms and span.first < event.end_offset:
                last = span.first if is_alone else min(span.last, event.end_offset - 1, span.first + left - 1)
                [(at, taken)] = self._overlapping(span.first, last)
                taken = _after(taken, Trigger.ACQUIRE, event.owner, until_ms)
                self._put(at, taken)
                outputs.append(Acquired(taken.first, taken.last, taken.delivery_count, until_ms))
                left = 0 if is_alone else left - (last - span.first + 1)
        return outputs

    def _acknowledge(self, event: Acknowledge, now_ms: int) -> list[Output]:
        outputs: list[Output] = []
        for one in event.acknowledgements:
            expected = one.first
            owner, until_ms = (
                NOBODY,
                now_ms + one.delay_ms if one.delay_ms and one.type is AcknowledgeType.RELEASE else 0,
            )
            if one.type is AcknowledgeType.RENEW:
                owner, until_ms = event.owner, now_ms + self.acquire_timeout_ms
            for at, span in self._overlapping(one.first, one.last):
                if span.first > expected:
                    outputs.append(Refused(expected, span.first - 1, one.type))
                expected = span.last + 1
                if span.owner != event.owner or (span.state, one.type) not in TRANSITIONS:
                    outputs.append(Refused(span.first, span.last, one.type))
                    continue
                changed = _after(span, one.type, owner, until_ms)
                self._put(at, changed)
                if changed.state is State.AVAILABLE:
                    outputs.append(Freed(span.first, span.last, one.type))
            if expected <= one.last:
                outputs.append(Refused(expected, one.last, one.type))
        return outputs

    def _gone(self, event: Gone) -> list[Output]:
        outputs: list[Output] = []
        for at, span in enumerate(self.spans):
            if span.state is State.ACQUIRED and span.owner in event.owners:
                self.spans[at] = _after(span, Trigger.ABANDON)
                outputs.append(Freed(span.first, span.last, Trigger.ABANDON))
        return outputs

    def _bury(self, event: Bury) -> list[Output]:
        outputs: list[Output] = []
        for first, last in event.spans:
            for at, span in self._overlapping(first, last):
                if span.state is State.ARCHIVING:
                    self._put(at, _after(span, Trigger.BURY))
                    outputs.append(Archived(span.first, span.last, span.delivery_count))
        return outputs

    def _log_start(self, event: LogStart) -> list[Output]:
        if event.offset > self.start_offset:
            self.spans = [
                span._replace(first=max(span.first, event.offset)) for span in self.spans if span.last >= event.offset
            ]
            self.start_offset = event.offset
        return []

    # Spans

    def _extend(self, last: int) -> None:
        """Extend the window to `last`, with records that were never delivered."""
        if last >= self.end_offset:
            self.spans.append(Span(self.end_offset, last, State.AVAILABLE))

    def _overlapping(self, first: int, last: int) -> Iterator[tuple[int, Span]]:
        """The parts of spans within [first, last], each with its span's index. The caller may replace a part with
        `_put`.
        """
        at = max(0, bisect_right(self.spans, (first, MAX_OFFSET)) - 1)
        while at < len(self.spans) and self.spans[at].first <= last:
            span = self.spans[at]
            if span.last >= first:
                part = span._replace(first=max(first, span.first), last=min(last, span.last))
                count = len(self.spans)
                yield at, part
                at += len(self.spans) - count  # `_put` has split the span
            at += 1

    def _put(self, at: int, part: Span) -> None:
        """Replace the part of the span at `at` that `part` covers."""
        span = self.spans[at]
        pieces = [part]
        if span.first < part.first:
            pieces.insert(0, span._replace(last=part.first - 1))
        if part.last < span.last:
            pieces.append(span._replace(first=part.last + 1))
        self.spans[at : at + 1] = pieces

    def _tidy(self) -> None:
        """Join equal neighbours. Drop what is done at the start, and what was never delivered at the end."""
        joined: list[Span] = []
        for span in self.spans:
            if joined and joined[-1][2:] == span[2:]:
                joined[-1] = joined[-1]._replace(last=span.last)
            elif joined or span.state not in DONE:
                joined.append(span)
            else:
                self.start_offset = span.last + 1
        while joined and _is_fresh(joined[-1]):
            joined.pop()
        self.spans = joined


def _is_fresh(span: Span) -> bool:
    return span.state is State.AVAILABLE and not span.delivery_count and not span.until_ms


def _after(span: Span, cause: AcknowledgeType | Trigger, owner: str = NOBODY, until_ms: int = 0) -> Span:
    """A span after an event, by the table of transitions."""
    state = TRANSITIONS[span.state, cause]
    count = span.delivery_count + (cause is Trigger.ACQUIRE) - (cause is AcknowledgeType.RETURN)
    return Span(span.first, span.last, state, 0 if state in DONE else count, owner, until_ms)
