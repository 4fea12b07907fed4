"""The batches of one `send_many`, which its delivery waits for."""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cached_property, partial

from kafkalite.api.writing.failures import FailedRecords
from kafkalite.api.writing.pending_batch import BatchOwner, PendingBatch, after_all
from kafkalite.model import OffsetRanges
from kafkalite.runtime import mutex
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline


class PendingGroup:
    """The records of one `send_many`, as a single `Pending`. Of a stored batch, it keeps only the offsets."""

    def __init__(self) -> None:
        self.failed_bytes = 0
        """The size of the failed batches, which stay in memory so that their records can be reported."""
        self._unstored: dict[PendingBatch, list[object]] = {}
        """The pending and failed batches, each with the tokens of this call's records. No tokens means all records."""
        self._ranges: dict[int, range] = {}
        self._schedule_ids: list[str] = []
        self._owner: BatchOwner | None = None
        self._lock = mutex.RLock()
        """Guards `_ranges`, which the sender and the committing thread both extend."""

    @cached_property
    def schedule_ids(self) -> Sequence[str]:
        """The schedule ids in the order of their records, once all records are added."""
        return tuple(self._schedule_ids)

    def add_chunk(self, batches: Sequence[PendingBatch]) -> None:
        """Add whole batches that were encoded together."""
        schedule_ids: list[bytes] = []
        for batch in batches:
            if batch.columns:
                schedule_ids += batch.columns.schedule_ids
            self._track(batch, [])
        self._schedule_ids += in_sent_order(schedule_ids)

    def add_record(self, batch: PendingBatch, token: object) -> None:
        """Add a record from `send`, whose batch may also have the records of other calls."""
        if isinstance(token, bytes):
            self._schedule_ids.append(token.hex())

        own_tokens = self._unstored.get(batch)
        if own_tokens is None:
            self._track(batch, [token])
            return

        own_tokens.append(token)
        if batch.is_done and batch.failure is None:
            # Another thread may have released the batch before it saw this token.
            self._track(batch, own_tokens)

    @lifecycle.call
    def _track(self, batch: PendingBatch, own_tokens: list[object]) -> None:
        """Keep a batch until it is stored."""
        self._owner = batch.owner
        self._unstored[batch] = own_tokens
        batch.when_done(partial(self._on_batch_done, batch, own_tokens))

    def _on_batch_done(self, batch: PendingBatch, own_tokens: list[object]) -> None:
        if batch.failure is not None:
            self.failed_bytes += batch.size
        self._release_if_stored(batch, own_tokens)

    def _release_if_stored(self, batch: PendingBatch, own_tokens: list[object]) -> None:
        """Replace a batch that is done with its offsets, unless it has failed. Repeating this is harmless."""
        if batch.failure is not None:
            return

        # Records have no offsets if they are scheduled, or were sent with `acks=0`.
        if batch.offsets:
            first_index = batch.index_of(own_tokens[0]) if own_tokens else 0
            last_index = batch.index_of(own_tokens[-1]) if own_tokens else -1
            start = batch.offsets[first_index]
            end = batch.offsets[last_index] + 1
            with self._lock:
                known = self._ranges.get(batch.partition, range(start, end))
                self._ranges[batch.partition] = range(min(known.start, start), max(known.stop, end))
        self._unstored.pop(batch, None)

    def unstored_batches(self) -> list[PendingBatch]:
        """Return the pending and failed batches. This is a copy, because the committing thread removes batches."""
        return list(self._unstored)

    @property
    def is_done(self) -> bool:
        return all(batch.is_done for batch in self.unstored_batches())

    def wait(self, deadline: Deadline) -> None:
        for batch in self.unstored_batches():
            if not batch.is_done:
                batch.wait(deadline)

    def failures_of(self, _token: None) -> Sequence[tuple[FailedRecords, Collection[int]]]:
        failures: list[tuple[FailedRecords, Collection[int]]] = []
        for batch, own_tokens in self._unstored.copy().items():
            if batch.failure is not None:
                indexes = [batch.index_of(token) for token in own_tokens] if own_tokens else range(batch.count)
                failures.append((batch.failure, indexes))
        return failures

    def outcome_of(self, _token: None) -> OffsetRanges:
        """Return the offsets from the first record to the last, by partition."""
        # A batch is done just before the committing thread releases it.
        for batch, own_tokens in self._unstored.copy().items():
            self._track(batch, own_tokens)

        ranges = OffsetRanges(self._ranges)
        ranges.schedule_ids = self.schedule_ids
        return ranges

    def when_done(self, call: Callable[[], None]) -> None:
        after_all([batch for batch in self.unstored_batches() if not batch.is_done], call)

    def call_back(self, call: Callable[[], None]) -> None:
        if self._owner is None:  # There are no records.
            call()
            return

        for batch in self.unstored_batches():
            batch.has_callbacks = True
        self.when_done(partial(self._owner.call_back, call))


def in_sent_order(schedule_ids: Iterable[bytes]) -> Sequence[str]:
    """Return the schedule ids from one call of `TopicEncoder.columns` as text, in the order of their records.

    Sorting restores that order, because the ids were ascending until the records were split by partition.
    """
    return tuple(map(bytes.hex, sorted(schedule_ids)))
