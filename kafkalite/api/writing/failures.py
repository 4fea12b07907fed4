"""The records that a producer could not store, until the program knows of them.

A failure is *reported* once a delivery has returned its error, so that `Producer.flush` and `close` need not raise it.
Until the error is also taken, it keeps the groups of this process from storing their progress
(`api.writing.unstored_sends`).

Failed records count toward `buffer_memory`. The oldest are dropped to make room, and only their number and one error of
each type remain.
"""

import threading
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

from kafkalite.api.writing.callbacks import is_in_producer_callback
from kafkalite.api.writing.send_owners import SendOwner
from kafkalite.errors import DeliveryError, OutcomeUnknownError, StoreFailedError
from kafkalite.model import Record
from kafkalite.runtime import mutex
from kafkalite.runtime.log import plural

Failure = tuple[Record[Any, Any], BaseException]
"""A record that was not stored, and the error."""

FAILURE_OVERHEAD: Final = 2048
RECORD_OVERHEAD: Final = 128
"""About how many bytes of memory a failure and each of its records take, in addition to keys, values and headers."""
MIN_PRUNE_THRESHOLD: Final = 16
"""A `FailureLog` is not pruned while it has fewer failures than this."""
SHOWN_FAILURES: Final = 3
"""The number of errors that the message of a `DeliveryError` quotes."""


class AsyncFailure(Protocol):
    """The error of an awaited send. It counts as taken only a few iterations of the loop after it was received."""

    def is_received(self) -> bool:
        """Return whether the program has the error."""

    def is_taken(self) -> bool:
        """Return whether a group in the calling thread may continue."""


class DroppedRecords:
    """The unreported records with one type of error that were dropped to make room."""

    def __init__(self, error: BaseException) -> None:
        self.error = error
        self.count = 0
        self.is_raised = False

    def unreported(self) -> tuple[list[Failure], int]:
        """Return no records, and their number."""
        return [], self.count


class FailedRecords:
    """The records of a failed batch, or of an asyncio call that was refused. An index identifies each of them."""

    def __init__(
        self,
        error: BaseException,
        records: Sequence[Record[Any, Any]],
        size: int,
        destination: str,
        owners: Mapping[int, SendOwner],
        sender: threading.Thread | None = None,
    ) -> None:
        """`sender` is the thread that has sent the first record, and `destination` names the topic and the store."""
        self.error = error
        self.count = len(records)
        self.size = size + FAILURE_OVERHEAD + RECORD_OVERHEAD * len(records)
        self.destination = destination
        self.owners = owners
        self.is_raised = False
        """Whether `Producer.flush` or `close` has raised the error."""
        self.awaited: dict[AsyncFailure, Collection[int]] = {}
        """The errors of asyncio calls that are not taken yet, each with its records."""

        self._records = records
        self._sender = sender
        self._reported: set[int] = set()
        self._taken: set[int] = set()
        self._is_raised_to_sender = False
        self._dropped: DroppedRecords | None = None

    # For `flush` and `close`

    def report(self, indexes: Iterable[int]) -> None:
        """Record that the program has seen the failure of these records."""
        new_indexes = set(indexes) - self._reported
        self._reported |= new_indexes
        if self._dropped is not None:
            self._dropped.count -= len(new_indexes)

    def _known_indexes(self) -> set[int]:
        return self._reported | self._covered_indexes() | self._received_indexes()

    def _received_indexes(self) -> set[int]:
        return {index for failure, indexes in self.awaited.copy().items() if failure.is_received() for index in indexes}

    def is_reported(self) -> bool:
        """Return whether the program has seen the failure of every record."""
        return self.is_raised or len(self._known_indexes()) >= self.count

    def unreported(self) -> tuple[list[Failure], int]:
        """Return the records whose failure the program has not seen, and their number, including dropped ones."""
        return self._except(self._known_indexes())

    def _except(self, indexes: set[int]) -> tuple[list[Failure], int]:
        failures = [(record, self.error) for index, record in enumerate(self._records) if index not in indexes]
        return failures, self.count - len(indexes)

    def drop_records(self, dropped: DroppedRecords) -> None:
        """Free the records, and count the unreported ones in `dropped`."""
        self._records = ()
        _drop_tracebacks(self.error)
        if not self.is_raised:
            self.report(self._known_indexes())
            dropped.count += self.count - len(self._reported)
            self._dropped = dropped

    # For the groups

    def take(self, indexes: Iterable[int]) -> bool:
        """Record that the program has the errors of these records. Return whether it has all of them now."""
        self._taken.update(indexes)
        return len(self._taken) == self.count

    def mark_raised_by_close(self) -> None:
        """Record that `Producer.close` raises the error.

        If it does so in the thread that sent the records, the error counts as taken for the groups of other threads.
        """
        self._is_raised_to_sender = self._is_sender()

    def is_taken(self) -> bool:
        """Return whether the program has the error of every record, so that the calling thread's group may continue."""
        if len(self._handled_indexes()) == self.count:
            return True
        return self._is_raised_to_sender and not self._is_sender()

    def is_ignored(self) -> bool:
        """Return whether a record has an untaken error that its owner, or the calling thread, should have taken."""
        # The groups check again once a received error is taken.
        handled_indexes = self._handled_indexes() | self._received_indexes()
        for index, owner in self.owners.items():
            if index not in handled_indexes and owner.is_ignoring_errors():
                return True

        # Threads may share a batch. Only its first record is known to be the sender's.
        return self._is_sender() and 0 not in handled_indexes

    def untaken(self) -> tuple[list[Failure], int]:
        """Like `unreported`, for the records whose errors the program has not taken."""
        return self._except(self._handled_indexes())

    def _handled_indexes(self) -> set[int]:
        indexes = self._taken | self._covered_indexes()
        for failure, awaited_indexes in self.awaited.copy().items():
            if failure.is_taken():
                indexes.update(awaited_indexes)
        return indexes

    def _covered_indexes(self) -> set[int]:
        """Return the records whose failure needs no report, because the outcome of their attempt makes up for it."""
        return {index for index, owner in self.owners.items() if owner.covers_failures}

    def _is_sender(self) -> bool:
        return self._sender is threading.current_thread()


def _drop_tracebacks(error: BaseException | None) -> None:
    """Free the frames of an error and of its causes, which refer to the records."""
    while error is not None and error.__traceback__ is not None:
        error.__traceback__ = None
        error = error.__cause__ or error.__context__


Entry = FailedRecords | DroppedRecords


class FailureLog:
    """The failures that a producer's `flush` or `close` may still have to report. Any thread may use it."""

    def __init__(self) -> None:
        self.kept: deque[FailedRecords] = deque()
        self.bytes = 0
        """The memory that `kept` takes."""
        self.dropped: dict[type[BaseException], DroppedRecords] = {}
        self._prune_threshold = MIN_PRUNE_THRESHOLD
        self._lock = mutex.RLock()

    def add(self, failure: FailedRecords) -> None:
        """Keep a failure. Whenever their number has doubled, forget those that were reported."""
        with self._lock:
            if len(self.kept) >= self._prune_threshold:
                self.kept = deque(earlier for earlier in self.kept if not earlier.is_reported())
                self.bytes = sum(earlier.size for earlier in self.kept)
                self._prune_threshold = max(MIN_PRUNE_THRESHOLD, 2 * len(self.kept))
            self.kept.append(failure)
            self.bytes += failure.size

    def shrink(self, max_bytes: int) -> None:
        """Drop the oldest records, until the others take at most this much memory."""
        with self._lock:
            while self.kept and self.bytes > max_bytes:
                failure = self.kept[0]
                dropped = self.dropped.get(type(failure.error))
                if dropped is None or dropped.is_raised:
                    dropped = self.dropped[type(failure.error)] = DroppedRecords(failure.error)
                # The failure leaves only after it was counted, so that Ctrl-C cannot hide it.
                failure.drop_records(dropped)
                self.bytes -= self.kept.popleft().size

    def entries(self) -> list[Entry]:
        """Return the failures, oldest first."""
        with self._lock:
            return [*self.dropped.values(), *self.kept]

    def raised(self) -> set[Entry]:
        """Return what `flush` has raised so far. Each `flush` that is waiting when a batch fails raises its error."""
        return {entry for entry in self.entries() if entry.is_raised}

    def raise_new(self, raised_earlier: set[Entry]) -> None:
        """Raise `DeliveryError` if records have failed, and the program has not received their errors."""
        entries = [entry for entry in self.entries() if entry not in raised_earlier]
        error = delivery_error(entries)
        # The exception of a callback is only logged.
        if not is_in_producer_callback():
            for entry in entries:
                entry.is_raised = True
        if error is not None:
            raise error


def delivery_error(entries: Iterable[Entry], prefix: str = "") -> DeliveryError | None:
    """Return an error that says how many records have failed unreported, and the first causes. None if none has."""
    failures: list[Failure] = []
    causes: dict[str, None] = {}
    uncommitted_count = 0
    uncertain_count = 0
    for entry in entries:
        records, count = entry.unreported()
        failures += records
        if count and len(causes) < SHOWN_FAILURES:
            causes[str(entry.error)] = None
        # After a failed flush (`StoreFailedError`), the records are in the journal, and a later flush shows them.
        if isinstance(entry.error, OutcomeUnknownError | StoreFailedError):
            uncertain_count += count
        else:
            uncommitted_count += count

    outcomes = []
    if uncommitted_count:
        outcomes.append(f"{plural(uncommitted_count, 'record was', 'records were')} not committed")
    if uncertain_count:
        outcomes.append(f"{plural(uncertain_count, 'record')} may or may not be committed")
    if not outcomes:
        return None

    dropped_count = uncommitted_count + uncertain_count - len(failures)
    detail = f" (.failures lacks {dropped_count:,} that did not fit in buffer_memory)" if dropped_count else ""
    return DeliveryError(
        f"{prefix}{', and '.join(outcomes)}{detail}: {'; '.join(causes)}", tuple(failures), dropped_count
    )
