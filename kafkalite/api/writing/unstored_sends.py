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
"""

import math
import operator
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Thread
from typing import Any, Final, Protocol

from kafkalite.backend import calls
from kafkalite.errors import DeliveryError, KafkaliteError, KafkaTimeoutError
from kafkalite.model import Record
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
ERROR_GRACE_SECONDS: Final = 10.0
"""How long another thread or task has to take the error of its failed send, before a group raises it."""
POLL_SECONDS: Final = 0.005
RETRY_SECONDS: Final = 0.1
"""The pause after a commit has raised a retriable error."""


class Send(Protocol):
    """Records on their way to a store: usually a producer's batch."""

    topic_name: str
    holds_back_groups: bool
    """False with `acks=0`. Direct writes wait for the records in any case (`api.writing.write_order`)."""
    producer_token: object
    """Identifies the producer (`api.writing.producer_order`)."""
    sender: Thread | None
    """The thread that has sent the first record, or None with asyncio, whose tasks share a thread.

    Its id would not do: a send may outlive its thread, and a new thread then gets the same id.
    """

    @property
    def cluster_id(self) -> str:
        """The id of the store."""

    def may_have_any(self, keys: set[bytes]) -> bool:
        """Return whether a record may have one of these as its key or its schedule id."""

    @property
    def destination(self) -> str:
        """The topic and the store, for messages."""

    def is_abandoned(self) -> bool:
        """Return whether nothing works on these records anymore, because their store or event loop has stopped."""

    def stop_lingering(self) -> None:
        """Make the records ready for a commit, without waiting for it."""

    def wait(self, deadline: Deadline) -> KafkaliteError | None:
        """Make one attempt at the commit, or wait for one. Return the retriable error that has stopped it, if any.

        This may return before the records have an outcome.
        """

    @property
    def error(self) -> BaseException | None:
        """Why the records have failed, if they have."""


class FailedSend(Send, Protocol):
    """A batch whose commit has failed."""

    def is_error_taken(self) -> bool:
        """Return whether the program has received the error of every record."""

    def is_error_ignored(self) -> bool:
        """Return whether the calling thread is known to have sent a record whose error it has not taken."""

    def untaken_failures(self) -> list[tuple[Record[Any, Any], BaseException]]:
        """Return the records whose errors the program has not taken."""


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
                self.hold_back_groups(send)

    def hold_back_groups(self, send: Send) -> None:
        """Have the groups wait for a send. Reads and writes wait only for those from `add`."""
        with self.lock:
            self.last_number += 1
            self.numbers[send] = self.last_number
            for barrier in self._open_barriers():
                barrier.add(send, self.last_number)

    def remove(self, sends: Sequence[Send]) -> None:
        """Forget sends that are stored or empty. Repeating this is harmless."""
        with self.lock:
            for barrier in self._open_barriers():
                barrier.remove(sends)
            for send in sends:
                self._unregister(send)

    def fail(self, send: FailedSend) -> None:
        """Leave a failed send to the barriers that exist now. It does not concern members that join later."""
        with self.lock:
            for barrier in self._open_barriers():
                barrier.mark_failed(send)
            self._unregister(send)

        if self.barriers:
            self.alert_members()
            # A member that waits for records must also wake up when the time to take the error is over.
            background.after(ERROR_GRACE_SECONDS, self.alert_members)

    def _unregister(self, send: Send) -> None:
        self.numbers.pop(send, None)
        topic_sends = self.by_topic.get(send.topic_name)
        if topic_sends is not None:
            topic_sends.pop(send, None)
            if not topic_sends:
                del self.by_topic[send.topic_name]

    def wait_for_outcomes(self, sends: Sequence[Send], deadline: Deadline) -> Send | None:
        """Wait until each send is stored or has failed. At the deadline, return one that has no outcome."""
        # All sends stop lingering before the first wait, so that they can share a commit.
        for send in sends:
            send.stop_lingering()

        for send in sends:
            while self.is_pending(send):
                # `within` applies the deadline to any request that `wait` makes to a server, too.
                error = calls.within(deadline, send.wait, deadline)
                if error is not None and self.is_pending(send):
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

    def _open_barriers(self) -> "Iterator[SendBarrier]":
        """Iterate over the barriers that were not garbage collected."""
        return filter(None, map(operator.call, self.barriers))


unstored_sends: Final = UnstoredSends()


class SendBarrier:
    """Keeps the progress of one member behind the sends of its process, from `open` to `close`.

    Never flush under a store's WRITE lock, in the heartbeat thread or in an event loop. `check` does not wait.
    """

    def __init__(self, owner: str) -> None:
        """Messages call the member `owner`, as in "group 'billing'"."""
        self.failed: dict[FailedSend, Deadline] = {}
        """The failed sends that hold the member back, each with the end of its grace period."""
        self.needs_check = False
        """Whether a failed send has appeared or changed since the last `check`."""
        self.is_call_canceled: Callable[[], bool] = never
        """With asyncio: returns whether the task that made the running call has been canceled."""

        self._owner = owner
        self._sends: OrderedDict[Send, tuple[int, bytes]] = OrderedDict()
        """The unstored and failed sends, oldest first: each one's number, and the positions when it was opened."""
        self._file: MemberFile | None = None
        self._wake: weakref.WeakMethod[Callable[[], None]] | None = None
        self._error: DeliveryError | None = None
        """The error for ignored failures, once it has been raised. It stays until the next `open`."""
        self._is_exit_clean: bool | None = None
        """None until `begin_exit`."""

    def open(self, wake: Callable[[], None] | None = None) -> None:
        """Start tracking sends. Any thread may call the bound method `wake`, to make the member call `check`."""
        if wake is not None:
            self._wake = weakref.WeakMethod(wake)
        self._is_exit_clean = None
        self._error = None
        # A barrier that is reopened may still have the sends of an earlier membership.
        self._forget(list(self._sends))

        with unstored_sends.lock:
            unstored_sends.barriers = [*unstored_sends.barriers, weakref.ref(self)]
            for send, number in list(unstored_sends.numbers.items()):
                if not send.is_abandoned():
                    self.add(send, number)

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

    def add(self, send: Send, number: int) -> None:
        """Track a send. Until it is stored, commits from the member's file stop at the current positions."""
        # As a limit, `NO_POSITIONS` lets nothing be committed.
        positions = NO_POSITIONS if self._file is None else self._file.copy_positions()
        self._sends[send] = number, positions
        # The file's flag decides, rather than the number of sends, because Ctrl-C may have interrupted an earlier call.
        if self._file is not None and not self._file.is_limited():
            self._write_limit()

    def remove(self, sends: Iterable[Send]) -> None:
        """Stop tracking these sends, and advance the limit in the member's file accordingly."""
        for send in sends:
            self._sends.pop(send, None)
        self._write_limit()

    def mark_failed(self, send: FailedSend) -> None:
        """Start the grace period in which the program may take a send's error, if this barrier tracks the send."""
        if send in self._sends:
            self.failed.setdefault(send, Deadline(ERROR_GRACE_SECONDS))

    def alert(self) -> None:
        """Make the member call `check`, and wake it if it is waiting."""
        self.needs_check = True
        if self._wake is None:
            return

        wake = self._wake()
        if wake is not None:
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
            for send, (number, _) in list(self._sends.items()):
                self._sends[send] = number, NO_POSITIONS
            self._write_limit()

    def _write_limit(self) -> None:
        """Set the file's limit to the positions of the oldest send, if any. The caller holds `unstored_sends.lock`."""
        if self._file is None:
            return
        if self._sends:
            _, positions = next(iter(self._sends.values()))
            self._file.set_limit(positions)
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
        handled_sends = [send for send in list(self.failed) if send.is_error_taken()]
        if self._error is None and self._is_program_continuing():
            self._forget(handled_sends)

        if self._error is None:
            self._error = self._error_for_ignored_failures()
        if self._error is not None:
            raise DeliveryError(str(self._error), self._error.failures)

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
        later_sends = []
        for send in list(self.failed):
            send_number, _ = self._sends[send]
            if send_number > number:
                later_sends.append(send)
        self._forget(later_sends)

    def _forget(self, sends: Sequence[Send]) -> None:
        """Let the member's progress pass these sends, even if they have failed."""
        with unstored_sends.lock:
            self.remove(sends)
            self.failed = {send: grace_period for send, grace_period in self.failed.items() if send in self._sends}

    def _error_for_ignored_failures(self) -> DeliveryError | None:
        """Return an error for the failed sends that the program has ignored, or None if there are none."""
        ignored_sends = []
        # The loop is over a copy, because other threads add failures.
        for send, grace_period in self.failed.copy().items():
            if send.is_error_taken():
                continue
            if send.is_error_ignored() or grace_period.passed():
                ignored_sends.append(send)

        failures = []
        for send in ignored_sends:
            failures.extend(send.untaken_failures())
        if not failures:
            return None

        _, cause = failures[0]
        destination = ignored_sends[0].destination
        return DeliveryError(
            f"{self._owner} cannot continue, because a send to {destination} has failed ({cause}). No "
            "progress was stored after that send: fix the cause and restart the consumer, which then gets those "
            "records again. To continue despite a failed send, first take its error with result() or exception() of "
            "its delivery, outside a callback",
            tuple(failures),
        )

    # Flushing

    def flush(self) -> None:
        """Store the sends so far, for a commit that the program has asked for. The current call's timeout applies.

        Raises `DeliveryError` or `KafkaTimeoutError` if the commit must not be made.
        """
        if failed_sends := self._wait_until_resolved():
            raise DeliveryError(
                f"the progress of {self._owner} was not stored, because it is stopping after a failed send to "
                f"{failed_sends[0].destination}: restart the consumer, which then gets those records again"
            )

    def flush_before_leaving(self) -> None:
        """Like `flush`, but raise nothing for a failure that the program knows. It still holds back the last commit."""
        if self._error is None:
            self._wait_until_resolved()

    def _wait_until_resolved(self) -> Sequence[Send]:
        """Wait until the sends so far are stored or forgotten. If the program is stopping, return the failed ones."""
        if not self._sends:
            return []

        sends = self._sends_up_to(math.inf)
        # `allowance` is the time that the enclosing public call has left. It is infinite if that has no timeout.
        allowance = calls.allowance()
        timeout = FLUSH_SECONDS if allowance == math.inf else allowance
        deadline = Deadline(timeout)
        self.check()
        self._wait_for_outcomes(sends, deadline)

        # Another thread may still take the error of a failed send. Wait until `check` forgets the send, or raises.
        while True:
            self.check()
            failed_sends = [send for send in sends if send in self.failed]
            if not failed_sends or not self._is_program_continuing():
                return failed_sends
            if deadline.passed():
                raise self._timeout_error(failed_sends[0])
            clock.sleep(POLL_SECONDS)

    def try_flush(self, timeout: float = AUTOMATIC_FLUSH_SECONDS, last_number: float = math.inf) -> bool:
        """Store the sends so far, or those up to a number, for an automatic commit. Return whether it may be made."""
        if not self._sends:
            return True

        sends = self._sends_up_to(last_number)
        deadline = Deadline(min(timeout, calls.allowance()))
        try:
            self._wait_for_outcomes(sends, deadline)
        except KafkaTimeoutError as error:
            # A very short timeout can expire on a healthy store, which is not worth a warning.
            if timeout >= calls.GRACE_SECONDS:
                rarely.warning("an automatic commit is postponed: %s", error)
            return False
        return not any(send in self.failed for send in sends)

    def holds_back(self, last_number: int) -> bool:
        """Return whether any send up to this number is unstored or has failed."""
        if not self._sends:
            return False
        return bool(self._sends_up_to(last_number))

    def _sends_up_to(self, last_number: float) -> list[Send]:
        with unstored_sends.lock:
            return [send for send, (number, _) in self._sends.items() if number <= last_number]

    def _wait_for_outcomes(self, sends: Sequence[Send], deadline: Deadline) -> None:
        """Wait until each send is stored or has failed. Raises `KafkaTimeoutError` at the deadline."""
        late_send = unstored_sends.wait_for_outcomes(sends, deadline)
        if late_send is not None:
            raise self._timeout_error(late_send)

    def _timeout_error(self, send: Send) -> KafkaTimeoutError:
        return KafkaTimeoutError(
            f"the progress of {self._owner} was not stored, because an earlier send to {send.destination} is not "
            "stored yet: check that store, and try again"
        )


@contextmanager
def temporary_barrier(owner: str) -> Iterator[SendBarrier]:
    """Track sends during a block, for progress that belongs to no member."""
    barrier = SendBarrier(owner)
    try:
        barrier.open()
        yield barrier
    finally:
        barrier.close()
