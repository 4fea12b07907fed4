"""Projection: applies a topic's records to the user's database, exactly once.

Each database transaction moves the position from one *cut* of the topic to a later one. A cut is the ends of all
partitions in one snapshot of the store, in which no open transaction has records in the topic. It would not be enough
to wait for the end of such a transaction: it may append more records, after the snapshot.

The position is read before the cut is taken, so a position beyond the cut means that the store has lost records. No
lock is held while waiting for a cut. Another process may therefore move the position meanwhile, to an earlier cut or to
a later one.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from kafkalite.api import rules
from kafkalite.api.batches import decode_records
from kafkalite.api.handle import DEFAULT_TIMEOUT, Owner
from kafkalite.api.options import Connection
from kafkalite.api.projection_position import Bounds, PartitionPosition, ProjectionPosition
from kafkalite.api.read_model import MAX_NAME_BYTES, ReadModel, TryAgainError
from kafkalite.api.topic import Topic
from kafkalite.api.transaction import Transaction, show_position
from kafkalite.backend import calls
from kafkalite.backend.protocols import Fetched
from kafkalite.errors import (
    ConcurrentUseError,
    ConfigError,
    KafkaliteError,
    KafkaTimeoutError,
    OffsetOutOfRangeError,
    StorePermissionError,
    TransientError,
)
from kafkalite.formats.position_groups import PROJECTION_PREFIX
from kafkalite.model import Record, TopicPartition
from kafkalite.runtime import mutex
from kafkalite.runtime.log import rarely
from kafkalite.system import clock, lifecycle
from kafkalite.system.clock import Deadline, check_timeout

MIN_SLEEP_SECONDS: Final = 0.001
MAX_RETRY_SLEEP_SECONDS: Final = 0.02
"""The longest pause between attempts. It is short, because a busy producer leaves little time between transactions."""
MAX_IDLE_SLEEP_SECONDS: Final = 0.1
GROUP_INTERVAL_SECONDS: Final = 1.0
"""How often `run` commits the offsets of the position group."""
WARNING_SECONDS: Final = 60.0
"""How long `run` waits before it logs the reason."""


@rules.declared
class Projection[K, V]:
    """Keeps tables of your own database up to date with a topic. Returned by `Store.projection`.

    Each record is applied exactly once, because the position is committed together with your changes. The database
    shows only whole transactions of the store, across all partitions. Any number of processes may run one projection.

    Threads may share it if they may share its connection. Their calls then take turns.

    Attributes:
        name: The projection's name.
    """

    def __init__(
        self,
        store: Owner,
        new_transaction: Callable[[], Transaction],
        name: str,
        topic: Topic[K, V],
        connection: Connection,
        apply: Callable[[Record[K, V], Any], object],
    ) -> None:
        _check_name(name)
        _check_function(apply)
        self.name = name
        self._store = store
        self._handle = store._handle
        self._new_transaction = new_transaction
        self._topic = topic
        self._topics = store._handle.backend.topics
        self._database = ReadModel(connection, name)
        self._apply = apply

        self._lock = mutex.RLock()
        self._is_busy = False
        self._stop_requested = False
        self._ends: list[int] | None = None
        """The last position that this object has seen in the database."""
        self._group_ends: list[int] | None = None
        """The last position that this object has committed to the position group."""
        self._has_group = not store._handle.read_only

        # Apache Kafka and older servers refuse this call.
        self._topics.settled_bounds(topic._state)

    def __repr__(self) -> str:
        return f"<Projection {self.name!r} of topic {self._topic.name!r}>"

    @rules.catch_up
    def catch_up(self, timeout: float | None = DEFAULT_TIMEOUT) -> int:
        """Apply everything that was stored before this call, in one database transaction.

        It first stores this process's earlier sends to the topic. If they do not fit into the store, it applies what is
        stored, which may make room for them, and tries once more. An exception from your function rolls the database
        back, and reaches the caller. The next call starts at the same position.

        Args:
            timeout: Seconds to wait for a moment at which no Kafka client has an open transaction in the topic, for a
                locked database, or for a server. `None` waits forever. It does not limit applying the records.

        Returns:
            The number of records that this call has applied.

        Raises:
            KafkaTimeoutError: The timeout has passed. Nothing was applied.
            StoreFullError: An earlier send still does not fit. The stored records were applied.
            OffsetOutOfRangeError: The projection must be rebuilt. It was built from another topic, the store has lost
                records that were applied, or retention has removed records that were not.
            DeserializationError: A record does not match the topic's types. Nothing was applied.
            TransactionStateError: The call is inside a transaction of the store or of the connection, or your function
                has ended the database's transaction.
        """
        check_timeout(timeout)
        deadline = Deadline(timeout)
        self._handle.check_open()

        pauses = _pauses(MAX_RETRY_SLEEP_SECONDS)
        while True:
            try:
                count = self._step(deadline)
            except TryAgainError as reason:
                if deadline.passed():
                    raise KafkaTimeoutError(
                        f"projection {self.name!r} has not caught up in {timeout:g} s, because {reason}. Nothing was "
                        "applied: try again, or pass a longer timeout"
                    ) from reason.__cause__
                clock.sleep(min(next(pauses), deadline.left()))
            else:
                self._update_group()
                return count

    @rules.follow
    def run(self) -> None:
        """Apply records as they are stored, until `stop` is called.

        It waits for open transactions, a locked database and an unreachable server, and logs a warning after a minute.
        An exception from your function rolls the database back, and ends the call.

        Raises:
            OffsetOutOfRangeError: The projection must be rebuilt: see `catch_up`.
            DeserializationError: A record does not match the topic's types.
            TransactionStateError: The call is inside a transaction of the store or of the connection, or your function
                has ended the database's transaction.
        """
        self._handle.check_open()
        try:
            self._follow()
            self._update_group()
        finally:
            self._stop_requested = False

    @rules.other
    def stop(self) -> None:
        """Make `run` return after its current database transaction. Safe to call from any thread or signal handler.

        If `run` has not started yet, the next one returns at once.
        """
        self._stop_requested = True

    def _topic_names(self) -> tuple[str]:
        return (self._topic.name,)

    def _follow(self) -> None:
        is_verified = False
        next_group_update = Deadline(0)
        next_warning = Deadline(WARNING_SECONDS)
        idle_pauses = _pauses(MAX_IDLE_SLEEP_SECONDS)
        retry_pauses = _pauses(MAX_RETRY_SLEEP_SECONDS)

        while not self._stop_requested:
            pause = 0.0
            try:
                if is_verified and _ends_of(self._cut()) == self._ends:
                    pause = next(idle_pauses)
                else:
                    self._step(Deadline(None))
                    is_verified = True
                    idle_pauses = _pauses(MAX_IDLE_SLEEP_SECONDS)
            except TryAgainError as reason:
                is_verified = False  # A server that was unreachable may have been restored.
                pause = next(retry_pauses)
                if next_warning.passed():
                    rarely.warning("projection %r is waiting, because %s", self.name, reason)
                    next_warning = Deadline(WARNING_SECONDS)
            else:
                next_warning = Deadline(WARNING_SECONDS)
                retry_pauses = _pauses(MAX_RETRY_SLEEP_SECONDS)

            if next_group_update.passed():
                self._update_group()
                next_group_update = Deadline(GROUP_INTERVAL_SECONDS)
            clock.sleep(pause)

    # Only the steps are guarded, so that a signal handler's `close()` takes effect between two of them.
    @lifecycle.call
    def _step(self, deadline: Deadline) -> int:
        """Move the database to a new cut, and return the number of applied records. Raises `TryAgainError`."""
        with self._lock:
            if self._is_busy:
                raise ConcurrentUseError(f"projection {self.name!r} was called while it applies records: call it later")
            try:
                self._is_busy = True
                return self._move_to_cut(deadline)
            finally:
                self._is_busy = False

    def _move_to_cut(self, deadline: Deadline) -> int:
        stored = self._database.position()
        bounds = calls.within(deadline, self._cut)
        position = self._decode(stored, bounds)
        self._ends = position.ends

        if stored is not None and position.ends == _ends_of(bounds):
            # Comparing the last records needs no lock. Only a restore can have added a record before the ends.
            has_new_records = any(True for _ in self._new_records(position, bounds))
            if not has_new_records:
                return 0
        elif self._group_ends is None and not position.is_past(bounds):
            self._update_group()  # This shows the lag during a rebuild, and if the function fails.

        count = 0

        def change(locked: str | None, cursor: Any) -> str:
            nonlocal count, position
            position = self._decode(locked, bounds)
            has_been_overtaken = locked != stored and position.is_past(bounds)
            if not has_been_overtaken:
                count = self._apply_up_to(bounds, position, cursor)
            return position.encode()

        self._database.update(change)
        self._ends = position.ends
        return count

    def _decode(self, stored: str | None, bounds: Bounds) -> ProjectionPosition:
        """Return a stored position, or that of a new projection."""
        topic = self._topic
        if stored is None:
            return ProjectionPosition(self.name, topic.topic_id, [PartitionPosition(start) for start, _ in bounds])

        position = ProjectionPosition.decode(self.name, stored)
        position.check_topic(topic.name, topic.topic_id)
        return position

    def _apply_up_to(self, bounds: Bounds, position: ProjectionPosition, cursor: Any) -> int:
        """Apply the records before a cut, or before a later one if compaction has replaced some of them."""
        apply = self._apply
        count = 0
        while True:
            starts = dict(enumerate(position.ends))
            for fetched in self._new_records(position, bounds):
                for record in decode_records(fetched):
                    result = apply(record, cursor)
                    if result is not None and result is not cursor:
                        _check_result(result)
                count += len(fetched.columns.offsets)
            position.finish(bounds)

            with _retrying_outages():
                replacement_ends = self._topics.replacement_ends(self._topic._state, starts)
            if all(end <= position.partitions[number].end for number, end in replacement_ends.items()):
                return count
            bounds = self._cut()

    @lifecycle.call
    def _cut(self) -> Bounds:
        """Return the topic's current bounds. Raises `TryAgainError` unless they are a cut."""
        self._handle.check_open()
        state = self._topic._state
        with _retrying_outages():
            bounds = self._topics.settled_bounds(state)
            if bounds is None:
                raise TryAgainError(f"a Kafka client has an open transaction in topic {state.name!r}")
            if len(bounds) != state.partition_count:
                self._topics.current(state)
        return bounds

    def _new_records(self, position: ProjectionPosition, bounds: Bounds) -> Iterator[Fetched]:
        """Yield the records between a position and a cut, and advance the position past them."""
        source = self._topic._topic_source
        ranges = position.ranges(bounds, source.topic.added_start_offset)
        with _retrying_outages():
            reader = self._handle.backend.reader([source._replace(ranges=ranges)], follow=False, wait=None)

        while True:
            self._handle.check_open()
            try:
                with _retrying_outages():
                    fetched = reader.take(lambda fetched: fetched, None)
            except StopIteration:
                return
            except OffsetOutOfRangeError as error:
                # The next bounds show whether the projection needs the records that were removed.
                raise TryAgainError(f"its topic has changed during the read ({error})") from error

            new_records = position.advance(fetched)
            if new_records.columns.offsets:
                yield new_records

    def _update_group(self) -> None:
        """Commit the position to the group that shows the lag. A failure is logged, because nothing resumes from it."""
        ends = self._ends
        if not self._has_group or ends is None or ends == self._group_ends:
            return

        group_id = PROJECTION_PREFIX + self.name
        offsets = {TopicPartition(self._topic.name, number): end for number, end in enumerate(ends)}
        try:
            show_position(self._new_transaction(), group_id, offsets)
        except KafkaliteError as error:
            self._has_group = not isinstance(error, StorePermissionError)
            rarely.warning("projection %r cannot show its lag in the group %r: %s", self.name, group_id, error)
        else:
            self._group_ends = ends


@contextmanager
def _retrying_outages() -> Iterator[None]:
    """Raise `TryAgainError` if a read from the store has failed for a temporary reason."""
    try:
        yield
    except (KafkaTimeoutError, TransientError) as error:
        raise TryAgainError(f"the store does not respond ({error})") from error


def _ends_of(bounds: Bounds) -> list[int]:
    return [end for _, end in bounds]


def _pauses(max_seconds: float) -> Iterator[float]:
    """Yield times to sleep, which double up to a maximum."""
    seconds = MIN_SLEEP_SECONDS
    while True:
        yield seconds
        seconds = min(2 * seconds, max_seconds)


def _check_name(name: object) -> None:
    if not isinstance(name, str) or not name.isprintable() or not 0 < len(name.encode()) <= MAX_NAME_BYTES:
        raise ConfigError(
            f"name={name!r} is not valid for a projection: pass printable text of 1 to {MAX_NAME_BYTES} bytes, such as "
            "'balances-v1'"
        )


def _check_function(apply: object) -> None:
    """Refuse what would count records as applied without running."""
    lazy_kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    if not callable(apply) or any(is_kind(apply) or is_kind(type(apply).__call__) for is_kind in lazy_kinds):
        raise ConfigError(f"apply={apply!r} is not valid: pass a plain function of a record and a cursor")


def _check_result(result: object) -> None:
    """Refuse work that the function has only returned, as a lambda around an `async def` does."""
    if inspect.iscoroutine(result):
        result.close()  # Otherwise Python would add a warning to the error.
    elif not (inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result)):
        return
    raise ConfigError(f"apply= has returned {result!r}, which nothing would run: pass a function that does its work")
