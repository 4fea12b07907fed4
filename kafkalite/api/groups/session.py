"""A consumer group's *session*: its membership from `join` to `leave`, its rebalance callbacks, and its lock.

The backend's `Member` stores the confirmed positions and commits them. When the group changes, it interrupts the run,
and applies the change before the next one. It identifies each partition by an opaque key.

No offset may be committed before the earlier sends of this process's producers are stored, or a crash would lose the
output for records that count as processed. `sends.flush()` stores those sends. `sends.check()` does not wait: it raises
`DeliveryError` if a send has failed, and the program has ignored its error.
"""

import threading
import weakref
from collections.abc import Callable, Hashable, Mapping
from typing import Any

from kafkalite.api import enclosing
from kafkalite.api.groups.closer import Closer
from kafkalite.api.groups.in_flight import InFlight, InFlightBatch
from kafkalite.api.groups.subscription import check_topics
from kafkalite.api.handle import Owner
from kafkalite.api.writing import write_order
from kafkalite.api.writing.unstored_sends import SendBarrier, unstored_sends
from kafkalite.backend import calls
from kafkalite.backend.offsets import check_partition
from kafkalite.backend.protocols import Member, MemberConfig, Subscription
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    FencedMemberError,
    ForkedError,
)
from kafkalite.model import TopicPartition
from kafkalite.runtime import mutex
from kafkalite.runtime.noop import never
from kafkalite.system import clock, forking
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Wait

Callback = Callable[[Any, list[TopicPartition]], object]
Callbacks = tuple[Callback | None, Callback | None, Callback | None]
"""The user's `on_assigned`, `on_revoked` and `on_lost`."""


class Session:
    """The state that all parts of a `ConsumerGroup` share. It does not keep that object alive."""

    def __init__(
        self,
        group: object,
        store: Owner,
        group_id: str,
        subscription: Subscription,
        settings: Mapping[str, Any],
        callbacks: Callbacks,
        wait: Wait | None,
    ) -> None:
        for callback in callbacks:
            if callback is not None and not callable(callback):
                raise ConfigError(
                    f"the callback {callback!r} is not valid: pass a function of the group and partitions"
                )

        self.group = weakref.ref(group)
        """The first argument of the callbacks."""
        self.store = store
        self.backend = store._handle.backend
        self.group_id = group_id
        self.subscription = subscription
        self.settings = settings
        self.on_assigned, self.on_revoked, self.on_lost = callbacks
        self._wait = wait
        """asyncio's replacement for sleeping, or None in the blocking API."""
        self.forks = forking.forks

        self.member: Member[Any] | None = None
        self.in_flight: InFlight | InFlightBatch | None = None
        self.sends = SendBarrier(f"group {group_id!r}")
        self.stop_requested = False
        self.has_left = False
        self.callback_depth = 0
        self.closer = Closer(group_id, threading.current_thread)
        """As a context manager, it suppresses the errors that another thread's `close` causes in a request."""
        self._lock = mutex.RLock()
        """Held during each `Call`. It is reentrant, because rebalance callbacks may commit and seek."""

        # A child that continued the run would repeat its parent's records, and on a local store move its position.
        forking.reset_in_child(self.interrupt)

    def join(self, *, is_worker: bool) -> None:
        """Begin a membership."""
        subscription = self.subscription
        self.stop_requested = False
        self.has_left = False
        self.closer.reset()
        check_topics(self.backend, subscription, self.settings["dead_letter"], is_worker=is_worker)

        listener = _Listener(self)
        config = MemberConfig(self.group_id, subscription, self.settings, listener, self.sends, self._wait, is_worker)
        self.member = member = self.backend.member(config)
        try:
            self.sends.open(self.wake, None if is_worker else self.backend)
            # `sync` applies the group's assignment, and runs the rebalance callbacks.
            member.sync()
        except BaseException:
            self._end_membership(member, is_final=True)
            raise

    def leave(self, *, commits: bool) -> None:
        """Commit the confirmed offsets unless `commits` is False, run `on_revoked`, and end the membership."""
        member = self.checked_member()
        # `on_revoked` may commit, which is then part of leaving. It may also call `close`, which must not run it again.
        self.sends.begin_exit(is_clean=False)
        on_revoked, self.on_revoked = self.on_revoked, None
        try:
            if commits:
                if self.settings["enable_auto_commit"] and member.uncommitted(member.positions):
                    self.sends.flush_before_leaving()
                member.commit_confirmed()
            if on_revoked is not None and member.positions:
                with enclosing.suspended():
                    on_revoked(self.group(), self.assignment())
        finally:
            self.on_revoked = on_revoked
            is_static_member = self.settings["group_instance_id"] is not None
            self._end_membership(member, is_final=not is_static_member)

    def _end_membership(self, member: Member[Any], *, is_final: bool) -> None:
        """Without `is_final`, a static member's partitions wait for its return."""
        if self.member is not member:
            # A callback has already closed the group.
            return

        self.member = self.in_flight = None
        enclosing.on_next_entry.pop(id(self), None)
        self.sends.close()
        member.leave(is_final=is_final)
        self.has_left = True

    def stop(self) -> None:
        """End the current request, or else the next one, as if there were no more records."""
        self.stop_requested = True
        self.wake()

    def wake(self) -> None:
        """End the current run of records, or the wait for one. Any thread or signal handler may call this."""
        member = self.member
        self.interrupt()
        if member is not None and self.backend.is_open:
            member.wake()

    def interrupt(self) -> None:
        """End the current run before its next record. This takes no lock, so it reads `in_flight` only once."""
        in_flight = self.in_flight
        if in_flight is not None:
            in_flight.interrupt()

    def has_own_sends(self) -> bool:
        """Return whether this process has unstored sends to the subscribed topics. This does not block."""
        return bool(unstored_sends.by_topic) and write_order.has_sends(self.backend, self.topics_with_sends())

    def store_own_sends(self, timeout: float | None = None) -> None:
        """Try to store this process's sends to the subscribed topics, so that the member sees them."""
        if self.has_own_sends():
            write_order.sends_to(self.backend, self.topics_with_sends()).try_store(timeout)

    def topics_with_sends(self) -> tuple[str, ...]:
        """Return the subscribed topics that may have unstored sends."""
        # Patterns are matched against the topics that have sends, because listing all topics could block.
        return self.subscription.names(lambda: list(unstored_sends.by_topic))

    def sleep(self, seconds: float) -> None:
        """Sleep briefly. With asyncio, `_wait` raises to end the blocking call, so that a canceled task is noticed."""
        # An event loop takes over the waiting only for a local store.
        if self._wait is None or self.backend.is_remote:
            clock.sleep(seconds)
        if self._wait is not None:
            # No append and no condition ends this wait, only the time.
            self._wait(NO_LOGS, never, Deadline(seconds))

    def is_inherited(self) -> bool:
        """Return whether this process is a forked child of the one that has created the session."""
        return self.forks != forking.forks

    def refuse_forked(self) -> None:
        """Raise `ForkedError` in a forked child."""
        if self.forks != forking.forks:
            raise ForkedError(
                f"this member of group {self.group_id!r} belongs to the parent process: create another one in the child"
            )

    def checked_member(self) -> Member[Any]:
        """Return the member. Raises `ClosedError` if there is none."""
        member = self.member
        if member is None:
            raise ClosedError(
                f"group {self.group_id!r} is used outside of its block: enter it with `with`, or get its lag "
                f"without joining from store.admin.groups({self.group_id!r})"
            )
        return member

    def partitions(self) -> dict[Hashable, TopicPartition]:
        """Return this member's partitions by their keys. Any thread may call this."""
        member = self.member
        if member is None:
            return {}

        # Both mappings are copied, and may disagree, because the member's thread may be changing them.
        owned = dict(member.owned)
        partitions = {}
        for key in list(member.positions):
            if key in owned:
                topic, number = owned[key]
                partitions[key] = TopicPartition(topic.name, number)
        return partitions

    def assignment(self) -> list[TopicPartition]:
        """Return this member's partitions, sorted."""
        return sorted(self.partitions().values())

    def key_of(self, partition: TopicPartition) -> Hashable:
        """Return the member's key for one of its partitions. Raises `FencedMemberError` for any other partition."""
        name, number = check_partition(partition)
        owned: Mapping[Hashable, tuple[TopicState, int]] = self.checked_member().owned
        for key, (topic, owned_number) in owned.items():
            if topic.name == name and owned_number == number:
                return key
        raise FencedMemberError(
            f"{name!r}, partition {number}, is not assigned to this member: its partitions are {self.assignment()}"
        )


class _Listener:
    """Passes a member's events to its session. It does not keep the session alive."""

    def __init__(self, session: Session) -> None:
        self._session = weakref.ref(session)
        self.has_callbacks = any((session.on_assigned, session.on_revoked, session.on_lost))
        self.has_on_revoked = session.on_revoked is not None

    def on_assigned(self, partitions: list[TopicPartition]) -> None:
        session = self._session()
        if session is not None and session.on_assigned is not None:
            self._run_callback(session.on_assigned, session, partitions)

    def on_revoked(self, partitions: list[TopicPartition]) -> None:
        session = self._session()
        if session is not None and session.on_revoked is not None:
            self._run_callback(session.on_revoked, session, partitions)

    def on_lost(self, partitions: list[TopicPartition]) -> None:
        """Drop the in-flight records, and call the user's `on_lost`. As in Kafka, that defaults to `on_revoked`."""
        session = self._session()
        if session is None:
            return

        session.interrupt()
        session.in_flight = None
        if partitions:
            callback = session.on_lost or session.on_revoked
            if callback is not None:
                self._run_callback(callback, session, partitions)

    @staticmethod
    def _run_callback(callback: Callback, session: Session, partitions: list[TopicPartition]) -> None:
        """Run a callback. If it closes the group, abort the rebalance, which would otherwise join again."""
        group = session.group()
        if group is None:
            return

        member = session.member
        session.callback_depth += 1
        try:
            # The deadline of the enclosing poll must not apply to the requests that the user's callback makes.
            with enclosing.suspended():
                calls.unlimited(callback, group, partitions)
        finally:
            session.callback_depth -= 1

        if session.member is not member:
            raise ClosedError(f"group {session.group_id!r} was closed by its rebalance callback")

    def interrupt(self) -> None:
        session = self._session()
        if session is not None:
            session.interrupt()

    def is_stopping(self) -> bool:
        session = self._session()
        return session is None or session.stop_requested


class Call:
    """Holds a group's lock for one call.

    It refuses a forked child, a closed store, and with `needs_member` a group that was not entered. It also refuses a
    second thread, unless there is a `timeout`: it then stops the first thread, and waits that long for the lock.
    """

    __slots__ = ("_needs_member", "_session", "_timeout")

    def __init__(self, session: Session, needs_member: bool = True, timeout: float = 0) -> None:
        self._session = session
        self._needs_member = needs_member
        self._timeout = timeout

    def __enter__(self) -> None:
        session = self._session
        session.refuse_forked()
        if not session.backend.is_open:
            session.backend.check_open()
        if self._needs_member:
            session.checked_member()

        if not session._lock.acquire(blocking=False) and not self._stop_other_thread():
            raise ConcurrentUseError(
                f"another thread uses this member of group {session.group_id!r}: create one for each thread"
            )

    def _stop_other_thread(self) -> bool:
        """For `close`: stop the thread that uses the group, and return whether the lock was acquired in time."""
        if not self._timeout:
            return False
        self._session.stop()
        return self._session._lock.acquire(timeout=self._timeout)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._session._lock.release()
