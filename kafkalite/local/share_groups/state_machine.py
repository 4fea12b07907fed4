"""The share partition: which records of a partition are available, acquired or finished, as a pure state machine.

A share group (KIP-932) is a queue: its members acquire records from the same partitions. Each record is locked for the
member that acquired it, and acknowledged individually. So instead of one committed offset, there is a delivery window:

    start offset            all earlier records are finished
    spans                   adjacent ranges of records in one state each, from the start offset to the end offset
    end offset              no record at or after it was ever acquired

    state          a record is                                    next state
    AVAILABLE      free                                           ACQUIRED, or ARCHIVING at the delivery limit
    ACQUIRED       locked for its owner until a deadline          depends on the acknowledgement; or AVAILABLE
    ACKNOWLEDGED   processed: finished
    ARCHIVING      discarded, not yet in the dead letter topic    ARCHIVED
    ARCHIVED       discarded: finished

`snapshot` is the durable state: start offset, states and delivery counts. An acquired record appears there as it was
before. `locks` may be lost safely: the acquired records are then available again, and that delivery does not count.
Each event carries its time, in ms on a clock that all users of the locks share. Every event first frees the records
whose deadlines have passed, so a late acknowledgement is refused. Only a member without a time limit may be late, as
long as no other event has freed its records: its deadline serves to notice a frozen process, and this one is running.

A delivery also counts if its lock expires or its owner is gone, unless it was excused. The excuse ends with the lock.

A record that is released with a delay leaves the delivery window as if it were acknowledged, and the caller keeps it
(`retries`). When it is due, `Resume` makes it available again, which may move the start offset back.

The cost of an event depends on the number of spans, not of records, and the window has at most about `MAX_SPANS`
unfinished ones. Finished records count against no limit: adjacent ones are one span, ARCHIVED only if all are.

A record that was delivered before is acquired alone, so that it affects no other record if it kills its process again.
Resumed records have killed none, so the `Acquire` that follows may take them with others, except for a last delivery.
Kafka clients get redelivered records together at first, as in Kafka: then fewer at a time, and finally alone.
There is no order: a released record is delivered again as soon as possible, before or after later ones.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from typing import Any, Final, NamedTuple

from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType

MAX_SPANS: Final = 2000
"""At this limit, new records wait until old ones are finished. See Kafka's `group.share.partition.max.record.locks`."""
MAX_EXCESS: Final = 50_000
"""How far filling a batch may exceed `max_records`. A client must be able to acknowledge all in one request."""
NO_OWNER: Final = ""
MAX_OFFSET: Final = 2**63 - 1


class RecordState(IntEnum):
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
    """The owner left, or its process exited."""
    POSTPONE = "postpone"
    """The owner released or returned the record with a delay."""
    RESUME = "resume"
    EXHAUST = "exhaust"
    """The record reached the delivery limit."""
    ARCHIVE = "archive"
    """The record is in the dead letter topic, or the group has none."""


TRANSITIONS: Final[Mapping[tuple[RecordState, AcknowledgeType | Trigger], RecordState]] = {
    (RecordState.AVAILABLE, Trigger.ACQUIRE): RecordState.ACQUIRED,
    (RecordState.AVAILABLE, Trigger.EXHAUST): RecordState.ARCHIVING,
    (RecordState.ACQUIRED, AcknowledgeType.ACCEPT): RecordState.ACKNOWLEDGED,
    (RecordState.ACQUIRED, AcknowledgeType.RELEASE): RecordState.AVAILABLE,
    (RecordState.ACQUIRED, AcknowledgeType.RETURN): RecordState.AVAILABLE,
    (RecordState.ACQUIRED, AcknowledgeType.REJECT): RecordState.ARCHIVING,
    (RecordState.ACQUIRED, AcknowledgeType.RENEW): RecordState.ACQUIRED,
    (RecordState.ACQUIRED, AcknowledgeType.EXCUSE): RecordState.ACQUIRED,
    (RecordState.ACQUIRED, AcknowledgeType.SKIP): RecordState.ARCHIVED,
    (RecordState.ACQUIRED, Trigger.TIME_OUT): RecordState.AVAILABLE,
    (RecordState.ACQUIRED, Trigger.ABANDON): RecordState.AVAILABLE,
    (RecordState.ACQUIRED, Trigger.POSTPONE): RecordState.ACKNOWLEDGED,
    (RecordState.ACKNOWLEDGED, Trigger.RESUME): RecordState.AVAILABLE,
    (RecordState.ARCHIVING, Trigger.ARCHIVE): RecordState.ARCHIVED,
}
"""The only changes of state. An owner's request that is not in this table is refused."""

DONE: Final = frozenset({RecordState.ACKNOWLEDGED, RecordState.ARCHIVED})
"""The states of finished records."""


class RecordSpan(NamedTuple):
    """Records `first` to `last` (inclusive), all in one state.

    `until_ms` is when an acquired record's lock expires, and `since_ms` when it began, which a renewal does not change.
    Both are 0 in all other states.
    """

    first: int
    last: int
    state: RecordState
    delivery_count: int = 0
    owner: str = NO_OWNER
    until_ms: int = 0
    is_excused: bool = False
    since_ms: int = 0


class StoredSpan(NamedTuple):
    """A span as it is stored, without locks."""

    first: int
    last: int
    state: RecordState
    delivery_count: int


class PartitionSnapshot(NamedTuple):
    """The durable state. Records between the batches, and after the last, are available and were never delivered."""

    start_offset: int
    batches: tuple[StoredSpan, ...] = ()


class AcquisitionLock(NamedTuple):
    """The lock on records `first` to `last` (inclusive). Unlike the snapshot, it may be lost."""

    first: int
    last: int
    delivery_count: int
    owner: str
    until_ms: int
    is_excused: bool = False
    since_ms: int = 0


class PostponedRange(NamedTuple):
    """Records `first` to `last` (inclusive), which have left the window after `delivery_count` deliveries."""

    first: int
    last: int
    delivery_count: int


# Events. Those on the hot path are not frozen, which would triple the time to create them.


@dataclass(slots=True)
class Acquire:
    """A member requests up to `max_records` before `end_offset`."""

    owner: str
    max_records: int
    end_offset: int
    has_records: bool = False
    """Whether the request already has records of other partitions. It then stops at one that must be acquired alone."""
    is_client: bool = False
    """Whether the member is a Kafka client."""
    fills_batch: bool = False
    """Whether the member also gets the rest of the record batch in which it reaches `max_records`."""
    batch_bounds: Callable[[int], tuple[int, int]] = lambda offset: (offset, offset)
    """Returns the first and last offset of the record batch at an offset."""
    has_only_resumed: bool = False
    """Whether all records that wait for another delivery were just resumed, and need not be acquired alone."""


@dataclass(slots=True)
class Acknowledge:
    """A member acknowledges records that it acquired.

    With `is_atomic`, as in Kafka, one refusal refuses them all, and records before the start offset are ignored.
    """

    owner: str
    acknowledgements: Sequence[Acknowledgement]
    is_atomic: bool = False
    may_be_late: bool = False
    """Whether the member has no time limit."""


@dataclass(frozen=True, slots=True)
class OwnersGone:
    """Owners left, or their processes exited."""

    owners: frozenset[str]


@dataclass(frozen=True, slots=True)
class Archive:
    """These archived records reach the dead letter topic in the same commit, or there is no such topic."""

    spans: Sequence[tuple[int, int]]
    """The first and last offset of each range."""


@dataclass(frozen=True, slots=True)
class Resume:
    """The delay of these `Postponed` records is over."""

    ranges: Sequence[PostponedRange]


@dataclass(frozen=True, slots=True)
class LogStart:
    """The log start offset has advanced: all earlier records are finished."""

    offset: int


@dataclass(frozen=True, slots=True)
class ExpireLocks:
    """Time has passed. Only deadlines are checked, as before every event."""


Event = Acquire | Acknowledge | OwnersGone | Archive | Resume | LogStart | ExpireLocks


# Outputs


@dataclass(slots=True)
class Acquired:
    """The member holds these records until the deadline; this is delivery number `delivery_count`."""

    first: int
    last: int
    delivery_count: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class Refused:
    """An acknowledgement was refused, because the member does not hold these records."""

    first: int
    last: int
    type: AcknowledgeType
    is_beyond_end: bool = False
    """Whether an atomic acknowledgement names records that no member has ever acquired."""


@dataclass(frozen=True, slots=True)
class Freed:
    """These records were unlocked for `cause`. They are available again, unless that was their last delivery."""

    first: int
    last: int
    cause: AcknowledgeType | Trigger


@dataclass(frozen=True, slots=True)
class Archived:
    """These records were archived after `delivery_count` deliveries."""

    first: int
    last: int
    delivery_count: int


@dataclass(frozen=True, slots=True)
class Postponed:
    """These records have left the window after `delivery_count` deliveries. They must be resumed after the delay."""

    first: int
    last: int
    delivery_count: int
    delay_ms: int


Output = Acquired | Refused | Freed | Archived | Postponed


@dataclass(slots=True)
class SharePartition:
    """One partition of one share group. It is loaded from its snapshot and locks, stepped, and saved."""

    max_delivery_count: int = 5
    acquire_timeout_ms: int = 30_000
    start_offset: int = 0
    spans: list[RecordSpan] = field(default_factory=list)

    @property
    def end_offset(self) -> int:
        """No record at or after this offset was ever acquired."""
        return self.spans[-1].last + 1 if self.spans else self.start_offset

    # Saving and loading

    def restore(self, snapshot: PartitionSnapshot, locks: Iterable[AcquisitionLock] = ()) -> None:
        """Load a snapshot and locks. Locks count only where the snapshot says that a record is available."""
        self.start_offset = snapshot.start_offset
        self.spans = []
        for first, last, state, delivery_count in snapshot.batches:
            self._extend(first - 1)
            self.spans.append(RecordSpan(first, last, state, delivery_count))

        for lock in locks:
            self._extend(lock.last)
            for index, span in self._overlapping(lock.first, lock.last):
                if span.state is RecordState.AVAILABLE:
                    locked_span = RecordSpan(
                        span.first,
                        span.last,
                        RecordState.ACQUIRED,
                        lock.delivery_count,
                        lock.owner,
                        lock.until_ms,
                        lock.is_excused,
                        lock.since_ms,
                    )
                    self._put(index, locked_span)
        self._normalize()

    def snapshot(self) -> PartitionSnapshot:
        """Return the durable state."""
        batches: list[StoredSpan] = []
        for first, last, current_state, current_count, _, _, _, _ in self.spans:
            state = current_state
            delivery_count = current_count
            if state is RecordState.ACQUIRED:
                # An acquisition is not durable, so the records are stored as they were before it.
                state = RecordState.AVAILABLE
                delivery_count -= 1

            if batches:
                previous = batches[-1]
                if previous.last == first - 1 and previous.state == state and previous.delivery_count == delivery_count:
                    batches[-1] = previous._replace(last=last)
                    continue
            if delivery_count or state != RecordState.AVAILABLE:
                batches.append(StoredSpan(first, last, state, delivery_count))
        return PartitionSnapshot(self.start_offset, tuple(batches))

    def locks(self) -> list[AcquisitionLock]:
        """Return the locks, which may be lost."""
        return [
            AcquisitionLock(first, last, delivery_count, owner, until_ms, is_excused, since_ms)
            for first, last, state, delivery_count, owner, until_ms, is_excused, since_ms in self.spans
            if state is RecordState.ACQUIRED
        ]

    # Queries

    def owners(self) -> set[str]:
        """Return the members that hold records."""
        return {span.owner for span in self.spans if span.state is RecordState.ACQUIRED}

    def archiving(self) -> list[RecordSpan]:
        """Return the records that are not yet in the dead letter topic."""
        return [span for span in self.spans if span.state is RecordState.ARCHIVING]

    def is_available(self, end_offset: int, now_ms: int, dead_owners: frozenset[str] = frozenset()) -> bool:
        """Return whether an event would change anything: records can be acquired, freed or archived."""
        if self.end_offset < end_offset and self._has_room():
            return True

        for span in self.spans:
            if span.state is RecordState.ARCHIVING:
                return True
            if span.state is RecordState.AVAILABLE and span.first < end_offset:
                return True
            if span.state is RecordState.ACQUIRED and (span.until_ms <= now_ms or span.owner in dead_owners):
                return True
        return False

    def _has_room(self) -> bool:
        """Return whether the window may be extended with new records."""
        if len(self.spans) < MAX_SPANS:
            return True
        unfinished_count = sum(1 for span in self.spans if span.state not in DONE)
        return unfinished_count < MAX_SPANS

    def window_end(self, size: int) -> int:
        """Return the offset after the first `size` unfinished records."""
        end = self.start_offset + size
        for span in self.spans:
            if span.state in DONE and span.first < end:
                end += span.last + 1 - span.first
        return end

    def has_redelivery(self, end_offset: int) -> bool:
        """Return whether a record before `end_offset` is waiting for another delivery."""
        return any(
            span.state is RecordState.AVAILABLE and span.delivery_count and span.first < end_offset
            for span in self.spans
        )

    def unfinished(self, end_offset: int) -> int:
        """Count the unfinished records before `end_offset`."""
        count = max(0, end_offset - self.start_offset)
        for span in self.spans:
            if span.state in DONE and span.first < end_offset:
                count -= min(span.last + 1, end_offset) - span.first
        return count

    def held(self, now_ms: int, dead_owners: frozenset[str] = frozenset()) -> list[RecordSpan]:
        """Return the records that are locked for live members."""
        return [
            span
            for span in self.spans
            if span.state is RecordState.ACQUIRED and span.until_ms > now_ms and span.owner not in dead_owners
        ]

    def in_flight(self, now_ms: int, dead_owners: frozenset[str] = frozenset()) -> int:
        """Count the records that are locked for live members."""
        return sum(span.last + 1 - span.first for span in self.held(now_ms, dead_owners))

    def next_deadline(self) -> int | None:
        """Return when the next lock expires, in ms, or None if there is none."""
        return min((span.until_ms for span in self.spans if span.until_ms), default=None)

    def describe(self) -> dict[str, Any]:
        """Return the partition's state, as plain data."""
        spans = []
        for span in self.spans:
            fields = {
                "first": span.first,
                "last": span.last,
                "state": span.state.name,
                "deliveries": span.delivery_count,
            }
            if span.owner:
                fields["owner"] = span.owner
            if span.until_ms:
                fields["until"] = span.until_ms
            spans.append(fields)
        return {"start offset": self.start_offset, "end offset": self.end_offset, "spans": spans}

    # Events

    def step(self, event: Event, now_ms: int) -> list[Output]:
        """Apply an event and return its outputs."""
        # A shortcut for a quiet queue, where the window is empty and the member takes all new records. It does not
        # apply with a limit of one delivery, because a member gets each record alone in its last delivery.
        if not self.spans and isinstance(event, Acquire) and self.max_delivery_count > 1:
            first = self.start_offset
            last = event.end_offset - 1
            if 0 <= last - first < event.max_records:
                delivery_count = 1
                until_ms = now_ms + self.acquire_timeout_ms
                state = RecordState.ACQUIRED
                self.spans = [RecordSpan(first, last, state, delivery_count, event.owner, until_ms, since_ms=now_ms)]
                return [Acquired(first, last, delivery_count, until_ms)]

        if isinstance(event, Acknowledge) and event.may_be_late:
            outputs = self._handle(event, now_ms)
            outputs += self._expire(now_ms)
        else:
            outputs = self._expire(now_ms)
            outputs += self._handle(event, now_ms)
        self._discard_exhausted()
        self._normalize()
        return outputs

    def _handle(self, event: Event, now_ms: int) -> list[Output]:
        match event:
            case Acquire():
                return self._acquire(event, now_ms)
            case Acknowledge():
                if event.is_atomic:
                    return self._acknowledge_atomically(event, now_ms)
                return self._acknowledge(event, now_ms)
            case OwnersGone():
                return self._free_abandoned(event)
            case Archive():
                return self._archive(event)
            case Resume():
                return self._resume(event)
            case LogStart():
                return self._advance_start(event)
            case ExpireLocks():
                # Expired locks are freed before every event, so nothing is left to do.
                return []

    def _expire(self, now_ms: int) -> list[Output]:
        """Free the records whose locks have expired."""
        outputs: list[Output] = []
        for index, span in enumerate(self.spans):
            if span.until_ms and span.until_ms <= now_ms:
                self.spans[index] = _transition(span, Trigger.TIME_OUT)
                outputs.append(Freed(span.first, span.last, Trigger.TIME_OUT))

        # The event that follows must not acquire a record whose last delivery has just expired.
        self._discard_exhausted()
        return outputs

    def _discard_exhausted(self) -> None:
        """Discard the available records that have reached the delivery limit."""
        limit = self.max_delivery_count
        for index, span in enumerate(self.spans):
            if span.state is RecordState.AVAILABLE and span.delivery_count >= limit:
                self.spans[index] = _transition(span, Trigger.EXHAUST)

    def max_shared_deliveries(self, *, is_client: bool) -> int:
        """Return in how many of its first deliveries a record is acquired together with any others."""
        if is_client:
            # As in Kafka, that is the first half of them.
            return max(2, (self.max_delivery_count + 1) // 2)
        # For kafkalite's own members it is only the first delivery, unless that is also the last.
        return min(1, self.max_delivery_count - 1)

    def _isolated_count(self, span: RecordSpan, event: Acquire) -> int:
        """Return how many records of a span are acquired without any others, or 0 if it need not be isolated.

        For a Kafka client, this is the size of the span's record batches, halved for each isolated delivery.
        """
        next_delivery = span.delivery_count + 1
        isolated_deliveries = next_delivery - self.max_shared_deliveries(is_client=event.is_client)
        if span.state is not RecordState.AVAILABLE or isolated_deliveries <= 0:
            return 0
        if next_delivery >= self.max_delivery_count:
            return 1
        if event.has_only_resumed:
            return 0
        if not event.is_client:
            return 1

        first, _ = event.batch_bounds(span.first)
        _, last = event.batch_bounds(span.last)
        return max(1, (last - first + 1) >> isolated_deliveries)

    def _acquire(self, event: Acquire, now_ms: int) -> list[Output]:
        """Lock available records for a member, in the order of their offsets."""
        remaining_count = event.max_records
        until_ms = now_ms + self.acquire_timeout_ms
        end = event.end_offset if remaining_count > 0 else 0
        if self._has_room():
            # `_normalize` drops the new records that are not acquired.
            self._extend(end - 1)

        outputs: list[Output] = []
        # The indexes of this copy stay valid, because only the last span that is acquired can be split.
        for index, span in enumerate(list(self.spans)):
            if span.first >= end:
                break
            isolated_count = self._isolated_count(span, event)
            if isolated_count and (outputs or event.has_records):
                # The member already has other records, so these wait for the next acquisition.
                break
            if span.state is not RecordState.AVAILABLE:
                continue

            if 0 < remaining_count <= span.last - span.first + 1:
                # The member reaches `max_records` in this span, which determines where the acquisition ends.
                last_allowed = span.first + remaining_count - 1
                if event.fills_batch:
                    _, batch_last = event.batch_bounds(last_allowed)
                    last_allowed = min(batch_last, last_allowed + MAX_EXCESS)
                end = min(end, last_allowed + 1)
            last = min(span.last, end - 1)
            if isolated_count:
                last = min(last, span.first + isolated_count - 1)

            part = span if last == span.last else span._replace(last=last)
            part = _transition(part, Trigger.ACQUIRE, event.owner, until_ms, now_ms)
            self._put(index, part)
            outputs.append(Acquired(part.first, part.last, part.delivery_count, until_ms))
            remaining_count -= last - span.first + 1
            if isolated_count:
                break
        return outputs

    def _acknowledge_atomically(self, event: Acknowledge, now_ms: int) -> list[Output]:
        """Apply all acknowledgements, or else none of them and return only the first refusal."""
        original_spans = list(self.spans)
        acknowledgements = [
            acknowledgement._replace(first=max(acknowledgement.first, self.start_offset))
            for acknowledgement in event.acknowledgements
            if acknowledgement.last >= self.start_offset
        ]
        outputs = self._acknowledge(Acknowledge(event.owner, acknowledgements), now_ms)

        for output in outputs:
            if isinstance(output, Refused):
                self.spans = original_spans
                return [Refused(output.first, output.last, output.type, is_beyond_end=output.first >= self.end_offset)]
        return outputs

    def _acknowledge(self, event: Acknowledge, now_ms: int) -> list[Output]:
        """Apply each acknowledgement to the records that the member holds, and refuse it for all others."""
        outputs: list[Output] = []
        for first, last, kind, delay_ms, _ in event.acknowledgements:
            next_offset = first
            for index, span in self._overlapping(first, last):
                if span.first > next_offset:
                    # These offsets are before the window.
                    outputs.append(Refused(next_offset, span.first - 1, kind))
                next_offset = span.last + 1
                if span.owner != event.owner or (span.state, kind) not in TRANSITIONS:
                    outputs.append(Refused(span.first, span.last, kind))
                    continue

                if kind is AcknowledgeType.RENEW:
                    new_span = span._replace(until_ms=now_ms + self.acquire_timeout_ms)
                elif kind is AcknowledgeType.EXCUSE:
                    new_span = span._replace(is_excused=True)
                else:
                    new_span = _transition(span, kind)

                is_freed = new_span.state is RecordState.AVAILABLE
                # At the delivery limit the delay is ignored, so that the record is archived at once.
                if delay_ms and is_freed and new_span.delivery_count < self.max_delivery_count:
                    self._put(index, _transition(span, Trigger.POSTPONE))
                    outputs.append(Postponed(span.first, span.last, new_span.delivery_count, delay_ms))
                    continue
                self._put(index, new_span)
                if is_freed:
                    outputs.append(Freed(span.first, span.last, kind))

            if next_offset <= last:
                # These offsets are outside the window.
                outputs.append(Refused(next_offset, last, kind))
        return outputs

    def _free_abandoned(self, event: OwnersGone) -> list[Output]:
        outputs: list[Output] = []
        for index, span in enumerate(self.spans):
            if span.state is RecordState.ACQUIRED and span.owner in event.owners:
                self.spans[index] = _transition(span, Trigger.ABANDON)
                outputs.append(Freed(span.first, span.last, Trigger.ABANDON))
        return outputs

    def _archive(self, event: Archive) -> list[Output]:
        outputs: list[Output] = []
        for first, last in event.spans:
            for index, span in self._overlapping(first, last):
                if span.state is RecordState.ARCHIVING:
                    self._put(index, _transition(span, Trigger.ARCHIVE))
                    outputs.append(Archived(span.first, span.last, span.delivery_count))
        return outputs

    def _resume(self, event: Resume) -> list[Output]:
        """Make postponed records available again. While they waited, they counted as acknowledged."""
        for first, last, delivery_count in event.ranges:
            if first < self.start_offset:
                # The window has moved past them. Extend it backward, with the records in between as finished.
                self.spans.insert(0, RecordSpan(first, self.start_offset - 1, RecordState.ACKNOWLEDGED))
                self.start_offset = first

            for index, span in self._overlapping(first, last):
                if span.state is RecordState.ACKNOWLEDGED:
                    state = TRANSITIONS[span.state, Trigger.RESUME]
                    self._put(index, RecordSpan(span.first, span.last, state, delivery_count))
        return []

    def _advance_start(self, event: LogStart) -> list[Output]:
        if event.offset > self.start_offset:
            self.spans = [
                span._replace(first=max(span.first, event.offset)) for span in self.spans if span.last >= event.offset
            ]
            self.start_offset = event.offset
        return []

    # Spans

    def _extend(self, last: int) -> None:
        """Extend the window to `last`, with records that were never delivered."""
        first = self.end_offset
        if last >= first:
            self.spans.append(RecordSpan(first, last, RecordState.AVAILABLE))

    def _overlapping(self, first: int, last: int) -> Iterator[tuple[int, RecordSpan]]:
        """Yield the parts of spans in [first, last], with their spans' indexes. The caller may `_put` a part."""
        # Spans compare as tuples, so this finds the last span that begins at or before `first`.
        index = max(0, bisect_right(self.spans, (first, MAX_OFFSET)) - 1)
        while index < len(self.spans) and self.spans[index].first <= last:
            span = self.spans[index]
            if span.last >= first:
                if span.first < first or last < span.last:
                    # This copies the fields after the offsets, faster than `_replace` would.
                    span = RecordSpan(max(first, span.first), min(last, span.last), *span[2:])

                span_count = len(self.spans)
                yield index, span
                # If the caller's `_put` has split the span, skip the new pieces.
                index += len(self.spans) - span_count
            index += 1

    def _put(self, index: int, part: RecordSpan) -> None:
        """Replace the offsets that `part` covers in the span at `index`, which splits it into up to three."""
        span = self.spans[index]
        pieces = [part]
        if span.first < part.first:
            pieces.insert(0, RecordSpan(span.first, part.first - 1, *span[2:]))
        if part.last < span.last:
            pieces.append(RecordSpan(part.last + 1, span.last, *span[2:]))
        self.spans[index : index + 1] = pieces

    def _normalize(self) -> None:
        """Merge equal neighbors. Drop finished spans at the start, and undelivered ones at the end."""
        spans: list[RecordSpan] = []
        for span in self.spans:
            if not spans:
                if span.state in DONE:
                    self.start_offset = span.last + 1
                else:
                    spans.append(span)
                continue

            previous = spans[-1]
            differs_only_in_offsets = previous[2:] == span[2:]
            if differs_only_in_offsets:
                spans[-1] = previous._replace(last=span.last)
            elif span.state in DONE and previous.state in DONE:
                # The result is not ARCHIVED, because it may contain postponed records, which `_resume` has to find.
                spans[-1] = RecordSpan(previous.first, span.last, RecordState.ACKNOWLEDGED)
            else:
                spans.append(span)

        while spans and _is_undelivered(spans[-1]):
            spans.pop()
        self.spans = spans


def _is_undelivered(span: RecordSpan) -> bool:
    return span.state is RecordState.AVAILABLE and not span.delivery_count


def _transition(
    span: RecordSpan, cause: AcknowledgeType | Trigger, owner: str = NO_OWNER, until_ms: int = 0, since_ms: int = 0
) -> RecordSpan:
    """Return a span after an event, according to `TRANSITIONS`."""
    state = TRANSITIONS[span.state, cause]
    delivery_count = span.delivery_count
    if state in DONE:
        # Finished records keep no count, so that they merge with their neighbors.
        delivery_count = 0
    elif cause is Trigger.ACQUIRE:
        delivery_count += 1
    elif cause is AcknowledgeType.RETURN:
        # Unlike a release, a return does not count as a delivery.
        delivery_count -= 1
    elif span.is_excused and cause in (Trigger.TIME_OUT, Trigger.ABANDON):
        delivery_count -= 1
    return RecordSpan(span.first, span.last, state, delivery_count, owner, until_ms, since_ms=since_ms)
