"""The unstored sends of this process. A group's progress never passes one of them.

A typical loop reads each record from a group, and sends a result with a producer.

If the group stored its confirmed position while the output was still in the producer's buffer, a crash would lose that
output. So a position or an acknowledgement is stored only after every earlier send of its process, to any store. Kafka
Streams has the same rule. Producers report their batches here, and each member of a group has a `SendBarrier` that
tracks them.

- A local member's positions are in its file, from which other threads and processes commit them. The positions that it
  had when the oldest unstored batch was opened are a limit in that file. Nothing is flushed for this.
- Every other commit first calls `flush`, or `try_flush` if it is automatic and can be left to a later one.

A failed send holds the member back until the program has taken the error and then continues (`check`). If the program
does not take it, the member raises `DeliveryError` from then on, and its successor gets the input again.

In a full store, the member's progress may be what would make room for the sends that hold it back. It cannot tell
whether they are its output, so it raises an error that names `holds_progress` (`check_space`).
"""

import math
import operator
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Thread
from typing import Final, NamedTuple, Protocol

from kafkalite.api.writing.failures import FailedRecords
from kafkalite.backend import calls
from kafkalite.backend.protocols import Backend
from kafkalite.errors import DeliveryError, KafkaliteError, KafkaTimeoutError, StoreFullError
from kafkalite.runtime import mutex
from kafkalite.runtime.log import rarely
from kafkalite.runtime.noop import never
from kafkalite.system import background, clock, forking
from kafkalite.system.clock import Deadline
from kafkalite.system.member_file import NO_POSITIONS, MemberFile

FLUSH_SECONDS: Final = 30.0
"""How long a commit without a timeout of its own waits for earlier sends."""
AUTOMATIC_FLUSH_SECONDS: Final = 5.0
"""How long an automatic commit or a rebalance waits for earlier sends. Then it continues without committing."""
STUCK_SECONDS: Final = 25.0
"""After a full store has refused a send for this long, the groups of that store stop waiting for it."""
ERROR_GRACE_SECONDS: Final = 10.0
"""How long another thread or task has to take the error of its failed send, before a group raises it."""
POLL_SECONDS: Final = 0.005
RETRY_SECONDS: Final = 0.1
"""The pause after a commit has raised a retriable error."""
_UNRELATED_SENDS: Final = "If that producer's sends are no group's output, create it with holds_progress=False"


class Send(Protocol):
    """Records on their way to a store: a producer's batch, or an asyncio call that has yet to join one."""

    topic_name: str
    holds_back_groups: bool
    """False with `acks=0` or `holds_progress=False`. Reads and writes follow the records in any case."""
    producer_token: object
    """Identifies the producer (`api.writing.producer_order`)."""
    sender: Thread | None
    """The thread that has sent the first record, or None with asyncio, whose tasks share a thread.

    Its id would not do: a send may outlive its thread, and a new thread then gets the same id.
    """

    @property
    def backend(self) -> Backend: ...

    @property
    def partition(self) -> int | None:
        """None if it is not known yet."""

    @property
    def is_stuck(self) -> bool:
        """Whether a full store has refused the records for `STUCK_SECONDS`."""

    @property
    def error(self) -> BaseException | None:
        """Why the commit of the records has failed, if it has."""

    def may_have_any(self, keys: set[bytes]) -> bool:
        """Return whether a record may have one of these as its key or its schedule id."""

    def stop_lingering(self) -> None:
        """Make the records ready for a commit, without waiting for it."""

    def try_store(self, deadline: Deadline) -> KafkaliteError | None:
        """Make one attempt at the commit, or wait for one. Return the retriable error that has stopped it, if any.

        This may return before the records have an outcome.
        """


def destination_of(topic_name: str, backend: Backend) -> str:
    """Name a topic and its store, for messages."""
    return f"topic {topic_name!r} of {backend.location}"


def goes_to(send: Send, backend: Backend) -> bool:
    """Return whether an open connection sends these records to a store, be it through the file or through a server."""
    return send.backend.is_open and send.backend.admin.cluster_id() == backend.admin.cluster_id()


class UnstoredSends:
    """The process's sends that have no outcome yet, and the barriers to notify of them."""

    def __init__(self) -> None:
        self.last_number = 0
        """The number of the newest send. Sends are numbered in the order in which they were opened."""
        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        self.lock = mutex.RLock()
        """Guards this object and all barriers. Its holder takes no other lock, and never waits."""
        self.by_topic: dict[str, dict[Send, None]] = {}
        """The sends that have no outcome yet, by topic name, oldest first. A topic without any is absent."""
        self.numbers: dict[Send, int] = {}
        """The number of each of those that holds back the groups."""
        self.barriers: list[weakref.ref[SendBarrier]] = []
        """The open barriers. The list is never changed in place, so a finalizer may close one during a loop over it."""

    def add(self, send: Send) -> None:
        """Register a send. A batch must be registered before any thread can add a record to it."""
        with self.lock:
            self.by_topic.setdefault(send.topic_name, {})[send] = None
            if send.holds_back_groups:
                # The number is taken first, so that Ctrl-C cannot give it to two sends.
                self.last_number += 1
                self.numbers[send] = self.last_number
                for barrier in self._open_barriers():
                    barrier.add(self.last_number)

    def finish(self, send: Send, failures: Sequence[FailedRecords] = ()) -> None:
        """Forget a send that has its outcome. Repeating this is harmless.

        Its failures are left to the barriers that exist now. They do not concern members that join later.
        """
        with self.lock:
            number = self.numbers.get(send)
            if number is not None:
                for barrier in self._open_barriers():
                    barrier.finish(number, failures)
            self._unregister(send)
        if failures:
            self._announce_failure()

    def add_refusal(self, failure: FailedRecords) -> None:
        """Hold back the groups for an asyncio call that has failed at once, because nothing may ever await it."""
        with self.lock:
            self.last_number += 1
            for barrier in self._open_barriers():
                barrier.add(self.last_number)
                barrier.finish(self.last_number, [failure])
        self._announce_failure()

    def _announce_failure(self) -> None:
        if self.barriers:
            self.alert_members()
            # A member that waits for records must also wake up when the time to take the error is over.
            background.after(ERROR_GRACE_SECONDS, self.alert_members)

    def take_errors(self, failure: FailedRecords, indexes: Iterable[int]) -> None:
        """Record that the program has the errors of these records, so that its groups may continue."""
        if failure.take(indexes):
            self.alert_members()

    def _unregister(self, send: Send) -> None:
        self.numbers.pop(send, None)
        topic_sends = self.by_topic.get(send.topic_name)
        if topic_sends is not None:
            topic_sends.pop(send, None)
            if not topic_sends:
                del self.by_topic[send.topic_name]

    def wait_for_outcomes(
        self, sends: Sequence[Send], deadline: Deadline, gives_up: Callable[[Send, KafkaliteError], bool]
    ) -> Send | None:
        """Wait until each send is stored or has failed. Return a pending one at the deadline, or if it `gives_up`."""
        # All sends stop lingering before the first wait, so that they can share a commit.
        for send in sends:
            send.stop_lingering()

        for send in sends:
            while self.is_pending(send):
                # `within` applies the deadline to any request that the attempt makes to a server, too.
                error = calls.within(deadline, send.try_store, deadline)
                if error is not None and self.is_pending(send):
                    if gives_up(send, error):
                        return send
                    clock.sleep(min(RETRY_SECONDS, deadline.left()))
                if deadline.passed() and self.is_pending(send):
                    return send
        return None

    def is_pending(self, send: Send) -> bool:
        """Return whether a send has no outcome yet."""
        return send in self.numbers or send in self.by_topic.get(send.topic_name, ())

    def alert_members(self) -> None:
        """Have the members with failed sends call `check` before their next record, even if they are waiting."""
        for barrier in self._open_barriers():
            if barrier.failed:
                barrier.alert()

    def alert_held_members(self) -> None:
        """Like `alert_members`, for all members that a send holds back, because one is stuck."""
        for barrier in self._open_barriers():
            if barrier.holds_back(self.last_number):
                barrier.alert()

    def _open_barriers(self) -> "Iterator[SendBarrier]":
        """Iterate over the barriers that were not garbage collected."""
        return filter(None, map(operator.call, self.barriers))


unstored_sends: Final = UnstoredSends()


class _Failed(NamedTuple):
    """A failed send that holds a member back."""

    failures: Sequence[FailedRecords]
    grace_period: Deadline


class SendBarrier:
    """Keeps the progress of one member behind the sends of its process, from `open` to `close`.

    Never flush under a store's WRITE lock, in the heartbeat thread or in an event loop. `check` does not wait.
    """

    def __init__(self, owner: str) -> None:
        """Messages call the member `owner`, as in "group 'billing'"."""
        self.failed: dict[int, _Failed] = {}
        """The failed sends that hold the member back, by their numbers."""
        self.needs_check = False
        """Whether a failed send has appeared or changed since the last `check`."""
        self.is_call_canceled: Callable[[], bool] = never
        """With asyncio: returns whether the task that made the running call has been canceled."""

        self._owner = owner
        self._backend: Backend | None = None
        self._sends: OrderedDict[int, bytes] = OrderedDict()
        """By the number of each unstored or failed send, oldest first, the positions when it was opened."""
        self._file: MemberFile | None = None
        self._wake: weakref.WeakMethod[Callable[[], None]] | None = None
        self._error: DeliveryError | None = None
        """The error for ignored failures, once it has been raised. It stays until the next `open`."""
        self._is_exit_clean: bool | None = None
        """None until `begin_exit`."""

    def open(self, wake: Callable[[], None] | None = None, backend: Backend | None = None) -> None:
        """Start tracking sends. Any thread may call the bound method `wake`, to make the member call `check`.

        `backend` is the store that the member may be draining. A pool's worker has none: all its sends are output.
        """
        self._backend = backend
        if wake is not None:
            self._wake = weakref.WeakMethod(wake)
        self._is_exit_clean = None
        self._error = None
        # A barrier that is reopened may still have the sends of an earlier membership.
        self._forget(list(self._sends))

        with unstored_sends.lock:
            unstored_sends.barriers = [*unstored_sends.barriers, weakref.ref(self)]
            for send, number in list(unstored_sends.numbers.items()):
                if send.backend.is_open:  # Otherwise nobody will commit it.
                    self.add(number)

    def begin_exit(self, *, is_clean: bool) -> None:
        """Record that the member is leaving. Only the first call counts, because the end of a block calls `close()`.

        The exit `is_clean` if the member's block has ended without an exception, which a plain `close()` cannot tell.
        Otherwise even a failure whose error was taken holds the member back: it may be the reason for the exit.
        """
        if self._is_exit_clean is None:
            self._is_exit_clean = is_clean

    def close(self) -> None:
        """Stop tracking sends. A limit stays in the member's file."""
        with unstored_sends.lock:
            # This also drops the references to barriers that were garbage collected.
            unstored_sends.barriers = [
                reference for reference in unstored_sends.barriers if reference() not in (self, None)
            ]
            self._file = None

    def disable(self) -> None:
        """Hold back nothing from now on, because the application waits for its sends itself."""
        with unstored_sends.lock:
            self._forget(list(self._sends))
            self.close()

    # Called by `UnstoredSends`. All but `alert` require its lock.

    def add(self, number: int) -> None:
        """Track a send. Until it is stored, commits from the member's file stop at the current positions."""
        if self._error is not None:
            return  # An ignored failure holds the member back for good.

        # As a limit, `NO_POSITIONS` lets nothing be committed.
        positions = NO_POSITIONS if self._file is None else self._file.copy_positions()
        self._sends[number] = positions
        # The file's flag decides, rather than the number of sends, because Ctrl-C may have interrupted an earlier call.
        if self._file is not None and not self._file.is_limited():
            self._write_limit()

    def finish(self, number: int, failures: Sequence[FailedRecords]) -> None:
        """Let the member pass a stored send, or start the grace period in which the program may take its errors."""
        if not failures:
            self._sends.pop(number, None)
            self._write_limit()
        elif number in self._sends:
            self.failed.setdefault(number, _Failed(failures, Deadline(ERROR_GRACE_SECONDS)))

    def alert(self) -> None:
        """Make the member call `check`, and wake it if it is waiting."""
        self.needs_check = True
        if wake := self._wake and self._wake():
            # Waking fails if another thread is closing the member's store and its memory maps.
            with suppress(KafkaliteError, ValueError):
                wake()

    # The limit in a local member's file

    def limit_file(self, file: MemberFile) -> None:
        """Keep the limit in this file. Call this again whenever the member's positions may have moved back.

        A batch that is open now can receive the output of the earlier positions, which its limit would not cover. So
        nothing more is committed from the file until the current sends are stored.
        """
        with unstored_sends.lock:
            self._file = file
            self._sends = OrderedDict.fromkeys(self._sends, NO_POSITIONS)
            self._write_limit()

    def _write_limit(self) -> None:
        """Set the file's limit to the positions of the oldest send, if any. The caller holds `unstored_sends.lock`."""
        if self._file is None:
            return
        if self._sends:
            self._file.set_limit(next(iter(self._sends.values())))
        else:
            self._file.remove_limit()

    # Failed sends

    def check(self) -> None:
        """Forget the failures that the program has taken, now that it continues. Raises `DeliveryError` for others.

        A failure that another thread may still take raises nothing yet, and continues to hold the member back.
        """
        self.needs_check = False
        if not self.failed:
            return

        # The taken errors are collected before asking whether the program continues. An error that cancels the member's
        # task counts as taken only after the cancellation, so in this order that cancellation cannot be missed.
        handled_sends = [
            number
            for number, failed in self.failed.copy().items()
            if all(failure.is_taken() for failure in failed.failures)
        ]
        if self._error is None and self._is_program_continuing():
            self._forget(handled_sends)

        if self._error is None:
            self._error = self._error_for_ignored_failures()
        if self._error is not None:
            raise DeliveryError(str(self._error), self._error.failures, self._error.dropped_count)

    def check_space(self) -> None:
        """Raise `StoreFullError` if the member's own store keeps refusing a send. Call this while progress waits."""
        for send in self._pending_sends(math.inf):
            if self._is_stuck(send):
                raise StoreFullError(
                    f"{self._owner} cannot store its progress, because an earlier send to "
                    f"{destination_of(send.topic_name, send.backend)} has waited {STUCK_SECONDS:g} s for space. "
                    f"{_UNRELATED_SENDS}, so that the group can drain the store. Otherwise, free some space"
                )

    def _is_stuck(self, send: Send, _error: object = None) -> bool:
        return send.is_stuck and self._backend is not None and goes_to(send, self._backend)

    def _is_program_continuing(self) -> bool:
        """Return False if the running call may be part of a shutdown that a failed send has caused."""
        return self._is_exit_clean is not False and not self.is_call_canceled()

    def forget_failures_after(self, number: int) -> None:
        """Forget the failures of the sends after this one, because the work that made them has failed as a whole.

        `number` is `unstored_sends.last_number` from before that work. A pool's worker calls this after a failed
        attempt at a record, whose retry or dead letter makes up for the lost sends.
        """
        if self._error is not None or unstored_sends.last_number <= number:
            return

        # Sends without an outcome may still fail, so wait for them first.
        self.try_flush()
        self._forget([failed_number for failed_number in list(self.failed) if failed_number > number])

    def _forget(self, numbers: Sequence[int]) -> None:
        """Let the member's progress pass these sends, even if they have failed."""
        with unstored_sends.lock:
            for number in numbers:
                self.failed.pop(number, None)
                self._sends.pop(number, None)
            self._write_limit()

    def _error_for_ignored_failures(self) -> DeliveryError | None:
        """Return an error for the failed sends that the program has ignored, or None if there are none."""
        ignored: dict[FailedRecords, None] = {}
        # The loop is over a copy, because other threads add failures.
        for send_failures, grace_period in self.failed.copy().values():
            for failure in send_failures:
                if not failure.is_taken() and (failure.is_ignored() or grace_period.passed()):
                    ignored[failure] = None
        if not ignored:
            return None

        failures = []
        dropped_count = 0
        for failure in ignored:
            records, count = failure.untaken()
            failures += records
            dropped_count += count - len(records)

        first = next(iter(ignored))
        advice = f". {_UNRELATED_SENDS}" if isinstance(first.error, StoreFullError) else ""
        return DeliveryError(
            f"{self._owner} cannot continue, because a send to {first.destination} has failed ({first.error}). No "
            "progress was stored after that send: fix the cause and restart the consumer, which then gets those "
            "records again. To continue despite a failed send, first take its error with result() or exception() of "
            f"its delivery, outside a callback, or in asyncio by awaiting the send{advice}",
            tuple(failures),
            dropped_count,
        )

    # Flushing

    def flush(self) -> None:
        """Store the sends so far, for a commit that the program has asked for. The current call's timeout applies.

        Raises `DeliveryError`, `StoreFullError` or `KafkaTimeoutError` if the commit must not be made.
        """
        if failure := self._wait_until_resolved():
            raise DeliveryError(
                f"the progress of {self._owner} was not stored, because it is stopping after a failed send to "
                f"{failure.destination}: restart the consumer, which then gets those records again"
            )

    def flush_before_leaving(self) -> None:
        """Like `flush`, but raise nothing for a failure that the program knows. It still holds back the last commit."""
        if self._error is None:
            self._wait_until_resolved()

    def _wait_until_resolved(self) -> FailedRecords | None:
        """Wait until the sends so far are stored or forgotten. If the program is stopping, return a failure."""
        if not self._sends:
            return None

        last_number = unstored_sends.last_number
        # `allowance` is the time that the enclosing public call has left. It is infinite if that has no timeout.
        allowance = calls.allowance()
        timeout = FLUSH_SECONDS if allowance == math.inf else allowance
        deadline = Deadline(timeout)
        self.check()
        if late_send := unstored_sends.wait_for_outcomes(self._pending_sends(last_number), deadline, self._is_stuck):
            self.check_space()
            raise self._timeout_error(destination_of(late_send.topic_name, late_send.backend))

        # Another thread may still take the error of a failed send. Wait until `check` forgets the send, or raises.
        while True:
            self.check()
            failure = self._first_failure(last_number)
            if failure is None or not self._is_program_continuing():
                return failure
            if deadline.passed():
                raise self._timeout_error(failure.destination)
            clock.sleep(POLL_SECONDS)

    def try_flush(self, timeout: float = AUTOMATIC_FLUSH_SECONDS, last_number: float = math.inf) -> bool:
        """Store the sends so far, or those up to a number, for an automatic commit. Return whether it may be made."""
        if not self._sends:
            return True

        last_number = min(last_number, unstored_sends.last_number)
        deadline = Deadline(min(timeout, calls.allowance()))
        late_send = unstored_sends.wait_for_outcomes(self._pending_sends(last_number), deadline, self._is_stuck)
        if late_send is None:
            return self._first_failure(last_number) is None

        # A very short timeout can expire on a healthy store, which is not worth a warning.
        if timeout >= calls.GRACE_SECONDS:
            error = self._timeout_error(destination_of(late_send.topic_name, late_send.backend))
            rarely.warning("an automatic commit is postponed: %s", error)
        return False

    def holds_back(self, last_number: int) -> bool:
        """Return whether any send up to this number is unstored or has failed."""
        if not self._sends:
            return False
        with unstored_sends.lock:
            return next(iter(self._sends), math.inf) <= last_number

    def _pending_sends(self, last_number: float) -> list[Send]:
        with unstored_sends.lock:
            numbers = list(unstored_sends.numbers.items())
            return [send for send, number in numbers if number <= last_number and number in self._sends]

    def _first_failure(self, last_number: float) -> FailedRecords | None:
        for number, failed in self.failed.copy().items():
            if number <= last_number:
                return failed.failures[0]
        return None

    def _timeout_error(self, destination: str) -> KafkaTimeoutError:
        return KafkaTimeoutError(
            f"the progress of {self._owner} was not stored, because an earlier send to {destination} is not stored "
            f"yet: check that store, and try again. {_UNRELATED_SENDS}"
        )


@contextmanager
def temporary_barrier(owner: str, backend: Backend | None = None) -> Iterator[SendBarrier]:
    """Track sends during a block, for progress that belongs to no member."""
    barrier = SendBarrier(owner)
    try:
        barrier.open(backend=backend)
        yield barrier
    finally:
        barrier.close()
