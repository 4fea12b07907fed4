"""The records that a member of a share group has acquired, from their arrival to their written acknowledgement.

    ready  --take-->  in flight  --accept, release, reject-->  pending  --exchange-->  written

The next acquisition writes the pending acknowledgements; without one, the background thread does so within 100 ms. A
member acquires as many records as it processes in about `BATCH_SECONDS`, so slow work is shared evenly and fast work
needs few commits. Ready records that were never delivered return to the group, and that delivery does not count.

An acknowledgement that finishes a record waits for the earlier sends of this process (`common.unstored_sends`). The
member acquires no records meanwhile.

`_exchanging` lets one thread at a time exchange with the backend: an application thread or the background thread.
`_lock` briefly guards the collections above, and is acquired second.
"""

import math
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import repeat
from typing import Any, Final, NamedTuple

from kafkalite.backend import (
    Acknowledgement,
    AcknowledgeType,
    AcquiredBatch,
    Backend,
    Exchange,
    ShareConfig,
    ShareEnds,
    Source,
)
from kafkalite.common import calls
from kafkalite.common.unstored_sends import POLL_SECONDS, SendBarrier, unstored_sends
from kafkalite.errors import (
    ClosedError,
    DeserializationError,
    InvalidRecordStateError,
    KafkaliteError,
    KafkaTimeoutError,
    text_of,
)
from kafkalite.formats.records.dead_letter import undecodable
from kafkalite.log import Outage, rarely
from kafkalite.model import Record, ShareRecord, TopicPartition
from kafkalite.noop import never
from kafkalite.system import background, clock, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Wait

MAX_ACQUIRED: Final = 4096
MAX_ACQUIRED_BYTES: Final = 4 << 20
BATCH_SECONDS: Final = 0.1
PREFETCH_SECONDS: Final = 0.5
"""How long a pool's worker keeps records that it has not started. After that, other workers may acquire them."""
PRIORITY_PREFETCH_SECONDS: Final = 0.08
"""The same for any member with priorities. With the next exchange, an urgent record then waits at most 100 ms."""
WRITE_SECONDS: Final = 0.1
RETRY_SECONDS: Final = 1.0
SEND_WAIT_SECONDS: Final = 1.0
"""The longest single wait for earlier sends. After it, `stop` and a canceled task are noticed."""
_FINISHING: Final = AcknowledgeType.ACCEPT, AcknowledgeType.REJECT

_new = tuple.__new__


class AcquiredRecord(NamedTuple):
    """An acquired record. If it cannot be deserialized, `error` is raised in its place."""

    partition: TopicPartition
    record: ShareRecord[Any, Any]
    error: DeserializationError | None
    until_ms: int
    was_delivered: bool = False


class Unacknowledged:
    """The in-flight records of one iterator, or of the last `poll`."""

    __slots__ = ("is_poll", "items")

    def __init__(self, *, is_poll: bool = False) -> None:
        self.items: dict[tuple[str, int, int], AcquiredRecord] = {}
        self.is_poll = is_poll


class Acquisitions:
    """The records of one member. Any thread may call `stop`, `acknowledge` and `commit`."""

    def __init__(self, backend: Backend, config: ShareConfig, *, is_worker: bool) -> None:
        """`is_worker` means that a pool's supervisor renews the locks."""
        self.member = backend.share_member(config)
        self.sends = SendBarrier(f"share group {config.group_id!r}")
        self._last_send = 0
        """The number of the last send that the pending acknowledgements wait for."""
        self.forks = lifecycle.forks
        self.archived_count = 0
        self.is_stopped = False
        self.in_flight = Unacknowledged()
        self.sleep: Wait | None = None
        """Replaces the backend's own way to sleep; asyncio sets one that raises."""
        self.names: dict[tuple[str, int, int], str] = {}
        """What a pool calls the jobs whose acknowledgements are pending, by position."""
        self._backend = backend
        self._group_id = config.group_id
        self._outage = Outage(f"acknowledging records of share group {config.group_id!r}")
        self._is_worker = is_worker
        self._prefetch_seconds = PRIORITY_PREFETCH_SECONDS if config.has_priority else is_worker * PREFETCH_SECONDS
        self._prefetch_end_ms = math.inf
        """When to return the ready records, by `_now_ms`."""
        self._is_closed = False
        self._sizer = AcquisitionSizer()
        self._record_bytes: dict[TopicPartition, int] = {}
        self._exchanging = threading.RLock()
        self._lock = threading.RLock()
        lifecycle.register_lock(self._exchanging)
        lifecycle.register_lock(self._lock)
        self._ready: deque[AcquiredRecord] = deque()
        self._pending: dict[TopicPartition, list[Acknowledgement]] = {}
        self._refused: list[str] = []
        self._is_write_scheduled = False
        self._step = calls.Resumable()

    @property
    def is_usable(self) -> bool:
        """Whether this is the process that created the member, and the store is still open."""
        return self.forks == lifecycle.forks and self._backend.is_open

    def _now_ms(self) -> int:
        """Read the clock of the locks. A server keeps running while this machine is suspended."""
        return clock.boot_ms() if self._backend.is_remote else clock.awake_ms()

    def join(self) -> None:
        """Join the group."""
        self.member.join()
        self.sends.open()

    def leave(self) -> None:
        """Write the acknowledgements, release the in-flight records, return the ready ones, and leave the group."""
        self._is_closed = True
        self.member.wake()
        with self._lock:
            for item in self.in_flight.items.values():
                self._add_pending(item, AcknowledgeType.RELEASE)
            self.in_flight.items.clear()
            self._return_ready()

        try:
            if self.sends.holds_back(self._last_send):
                self.sends.flush_before_leaving()
        finally:
            self.sends.close()
            if self.sends.holds_back(self._last_send):
                self._return_finished()
            self._exchange(is_last=True)

    def _return_finished(self) -> None:
        """Have the finished records delivered again, because their sends were not stored. That counts no delivery."""
        with self._lock:
            for acknowledgements in self._pending.values():
                for index, acknowledgement in enumerate(acknowledgements):
                    if acknowledgement.type in _FINISHING:
                        acknowledgements[index] = acknowledgement._replace(type=AcknowledgeType.RETURN, message=None)
            self._last_send = 0

    def stop(self) -> None:
        """Stop the running loop. This takes no lock, so a signal handler may call it."""
        self.is_stopped = True
        self.member.wake()

    # Delivering

    def switch_to(self, in_flight: Unacknowledged) -> None:
        """Start an iterator or a poll, which first gets the records that the previous one left in flight.

        A record that could not be deserialized is rejected instead, so that the new loop does not raise it again.
        """
        with self._lock:
            for item in reversed(self.in_flight.items.values()):
                if item.error is None:
                    self._ready.appendleft(item._replace(was_delivered=True))
                else:
                    self._add_pending(item, AcknowledgeType.REJECT)
            self.in_flight.items.clear()
            self.in_flight = in_flight
        if self._pending:
            self._schedule_write()

    def confirm(self, *, is_poll: bool) -> None:
        """Accept the in-flight records, and reject those that could not be deserialized."""
        in_flight = self.in_flight
        if in_flight.items and in_flight.is_poll is is_poll:
            with self._lock:
                for item in in_flight.items.values():
                    self._add_pending(item, AcknowledgeType.ACCEPT if item.error is None else AcknowledgeType.REJECT)
                in_flight.items.clear()
            self._schedule_write()

    def take(self) -> AcquiredRecord | None:
        """Put the next ready record in flight. Skips records whose locks have expired."""
        if self.sends.failed:
            self.sends.check()
        now_ms = self._now_ms()
        with self._lock:
            if now_ms >= self._prefetch_end_ms:
                self._end_prefetch()
            while self._ready:
                item = self._ready.popleft()
                if item.until_ms > now_ms:
                    record = item.record
                    self.in_flight.items[record.topic, record.partition, record.offset] = item
                    return item
                if self._is_worker:  # its lock was probably renewed
                    self._add_pending(item, AcknowledgeType.RETURN)
        return None

    def wait_for_write(self) -> None:
        """Wait for the background thread's exchange. A job that holds the GIL would stop it under the store's lock."""
        with self._exchanging:
            pass

    def put_back(self, item: AcquiredRecord) -> None:
        """Make an in-flight record the next ready one."""
        with self._lock:
            del self.in_flight.items[item.record[:3]]
            self._ready.appendleft(item)

    def withdraw(self) -> None:
        """Return all records to the group, even those in flight: the task that they were taken for was canceled."""
        with self._lock:
            self._ready.extendleft(reversed(self.in_flight.items.values()))
            self.in_flight.items.clear()
        self.return_ready()

    def return_ready(self) -> None:
        """Return the ready records to the group, and write the acknowledgements."""
        with self._lock:
            self._return_ready()
        if self._exchange() is None:
            self._schedule_write()

    def _return_ready(self) -> None:
        """The caller holds `_lock`."""
        for item in self._ready:
            self._add_pending(item, AcknowledgeType.RELEASE if item.was_delivered else AcknowledgeType.RETURN)
        self._ready.clear()

    # Acknowledging

    def acknowledge(
        self, record: Record[Any, Any], kind: AcknowledgeType, delay: float = 0.0, message: str | None = None
    ) -> None:
        """Acknowledge an in-flight record whose lock has not expired. `message` goes into its dead letter."""
        if delay:
            self.member.check_delay()
        with self._lock:
            item = self.in_flight.items.pop((record.topic, record.partition, record.offset), None)
            if item is None or (item.until_ms <= self._now_ms() and not self._is_worker):
                why = "is not in flight" if item is None else "was in flight until its lock expired"
                raise InvalidRecordStateError(
                    f"offset {record.offset} of topic {record.topic!r}, partition {record.partition}, {why}: it is "
                    "already finished, or will be delivered again; allow more time with acquire_timeout_ms="
                )
            self._add_pending(item, kind, math.ceil(delay * 1000), message)
        self._schedule_write()

    def commit(self) -> None:
        """Write the acknowledgements now. Raises `InvalidRecordStateError` for those refused since the last call."""
        self.sends.check()
        while self._exchange() is None:
            self.sends.flush()
        with self._lock:
            refused, self._refused = self._refused, []
        if refused:
            raise InvalidRecordStateError(
                f"the share group {self._group_id!r} did not confirm some acknowledgements ({'; '.join(refused)}), so "
                "expect these records again; if their locks expired, allow more time with acquire_timeout_ms="
            )

    def _add_pending(
        self, item: AcquiredRecord, kind: AcknowledgeType, delay_ms: int = 0, message: str | None = None
    ) -> None:
        """Queue an acknowledgement, merged with the previous one if possible. The caller holds `_lock`."""
        if item.error is not None and kind is AcknowledgeType.REJECT:
            message = undecodable(item.error)
        if kind in _FINISHING:
            self._last_send = unstored_sends.last_number
        offset, pending = item.record.offset, self._pending.setdefault(item.partition, [])
        if pending and message is None and pending[-1][1:] == (offset - 1, kind, delay_ms, None):
            pending[-1] = _new(Acknowledgement, (pending[-1].first, offset, kind, delay_ms, None))
        else:
            pending.append(Acknowledgement(offset, offset, kind, delay_ms, message))

    def _schedule_write(self) -> None:
        """Have the background thread write the acknowledgements, unless an exchange does so first."""
        if not self._is_write_scheduled:
            self._is_write_scheduled = True
            background.after(WRITE_SECONDS, _weak_task(self._write))

    def _write(self, *, is_scheduled: bool = True) -> None:
        if is_scheduled:  # otherwise that task is still to come, and a second one would double the commits
            self._is_write_scheduled = False
        if self._is_closed or not self.is_usable or not self._pending:
            return
        try:
            if self._exchange(send_timeout=0) is None:  # the background thread has other tasks, and must not wait
                self._schedule_write()
        except ClosedError:
            return
        except Exception as error:  # noqa: BLE001  (they stay pending; `commit` and `close` raise the error)
            self._outage.fail(error)
            self._is_write_scheduled = True
            background.after(RETRY_SECONDS, _weak_task(self._write))

    # Acquiring

    def next_count(self) -> int:
        """Return how many records to acquire next, based on the member's pace and the size of the records."""
        size = max(self._record_bytes.values(), default=0)
        return max(1, min(self._sizer.next(), MAX_ACQUIRED_BYTES // max(1, size)))

    def fetch(self, max_records: int, ends: ShareEnds, deadline: Deadline) -> bool:
        """Acquire records, or wait until there may be some. Return False if there is nothing more to wait for."""
        if not self._flush_sends(deadline):
            return not deadline.passed()

        found = self.in_time(partial(self._acquire, max_records, ends), deadline)
        if found is None:
            return False
        return found or self.member.wait(ends, deadline, lambda: self.is_stopped or self._is_closed, self.sleep)

    def _flush_sends(self, deadline: Deadline) -> bool:
        """Wait briefly for the sends that hold back the acknowledgements. Return whether they are stored."""
        if not self.sends.holds_back(self._last_send):
            return True
        if self.sends.try_flush(min(SEND_WAIT_SECONDS, deadline.left()), self._last_send):
            return True

        self.sends.check()
        lifecycle.before_waiting()
        clock.sleep(POLL_SECONDS)  # another thread may be about to take the error of its send
        if self.sleep is not None and not deadline.passed():
            self.sleep(NO_LOGS, never, Deadline(0))  # lets asyncio notice a canceled task
        return False

    def in_time(self, exchange: Callable[[], bool | None], deadline: Deadline) -> bool | None:
        """Return an exchange's result, or None if a server is late. Abandoning the request would lose all locks."""
        if not self._backend.is_remote or self._is_worker:
            return exchange()
        with suppress(KafkaTimeoutError):
            return bool(calls.within(deadline, self._step.run, exchange))
        return None if deadline.passed() else False

    def _acquire(self, max_records: int, ends: ShareEnds) -> bool:
        exchange = self._exchange(max_records, ends)
        if exchange is None:  # another thread has just acknowledged a record, so the caller must try again
            return True
        acquired = exchange.acquired
        for topic in {one.fetched.source.topic for one in acquired} if self._backend.is_remote else ():
            with suppress(KafkaliteError):  # a release needs the current retention, and must not block
                self._backend.topics.recent(topic)
        return bool(acquired)

    def _exchange(
        self,
        max_records: int = 0,
        ends: ShareEnds = None,
        *,
        is_last: bool = False,
        send_timeout: float = SEND_WAIT_SECONDS,
    ) -> Exchange | None:
        """Write the acknowledgements, and acquire records. Returns None if earlier sends still prevent that."""
        self.sends.try_flush(send_timeout, self._last_send)
        with self._exchanging:
            if self._is_closed and not is_last:
                raise ClosedError(f"the share group {self._group_id!r} was closed during this call")
            with self._lock:
                if self.sends.holds_back(self._last_send):
                    return None
                exchange, self._pending = Exchange(self._pending, max_records, ends, is_last), {}
            try:
                self.member.exchange(exchange)
            finally:
                self._apply_outcome(exchange)
        self._outage.end()
        return exchange

    def _apply_outcome(self, exchange: Exchange) -> None:
        """Apply the outcome of an exchange, which may have failed partway."""
        self.archived_count += exchange.archived_count
        with self._lock:
            if not exchange.is_acknowledged:
                for partition, earlier in exchange.acknowledgements.items():
                    self._pending[partition] = [*earlier, *self._pending.get(partition, ())]
            if exchange.has_lost_locks:
                self._ready.clear()
        why = "the connection was lost" if exchange.has_lost_locks else "the lock was no longer held"
        for (topic, number), one in exchange.refused:
            if one.type not in (AcknowledgeType.RETURN, AcknowledgeType.SKIP):
                names = filter(None, (self.names.get((topic, number, at)) for at in range(one.first, one.last + 1)))
                place = f"offsets {one.first} to {one.last} of topic {topic!r}, partition {number}"
                what = f"{one.type} {text_of(', '.join(names)) or place}: {why}"
                rarely.warning("share group %r could not %s", self._group_id, what)
                with self._lock:
                    self._refused.append(what)
        if exchange.acquired:
            self._add_ready(exchange.acquired)

    def _add_ready(self, batches: Sequence[AcquiredBatch]) -> None:
        items: list[AcquiredRecord] = []
        for batch in batches:
            partition = TopicPartition(batch.fetched.source.topic.name, batch.fetched.partition)
            self._record_bytes[partition] = batch.record_bytes
            items += _deserialize(partition, batch)
        is_limited = self._prefetch_seconds and len(items) > 1
        with self._lock:
            self._sizer.begin(len(items))
            self._ready.extend(items)
            self._prefetch_end_ms = self._now_ms() + 1000 * self._prefetch_seconds if is_limited else math.inf
        if is_limited:
            background.after(self._prefetch_seconds, _weak_task(self._check_prefetch, self._prefetch_end_ms))

    def _check_prefetch(self, end_ms: float) -> None:
        with self._lock:
            is_ended = end_ms == self._prefetch_end_ms and self._end_prefetch()
        if is_ended:
            self._write(is_scheduled=False)

    def _end_prefetch(self) -> bool:
        """Return the records that are still ready, so that a slow job delays neither them nor more urgent ones.

        At least one record of each acquisition is delivered. The caller holds `_lock`.
        """
        if not self._ready or self._ready[0].was_delivered or not self._sizer.give_up(len(self._ready)):
            return False
        self._return_ready()
        return True


class AcquisitionSizer:
    """How many records to acquire at a time: as many as the member processes in `BATCH_SECONDS`, found by doubling."""

    __slots__ = ("_began", "_count", "_want")

    def __init__(self) -> None:
        self._want = 1
        self._count = 0
        self._began = 0.0

    def begin(self, count: int) -> None:
        """Start timing the records that were just acquired."""
        self._count = count
        self._began = clock.monotonic()

    def give_up(self, unused: int) -> bool:
        """Acquire only as many records next time as were used now. Return False, and change nothing, if none was."""
        if unused >= self._count:
            return False
        self._want, self._count = self._count - unused, 0
        return True

    def next(self) -> int:
        """Return how many records to acquire next, now that the previous ones are processed."""
        if self._count:
            seconds = clock.monotonic() - self._began
            if seconds > 2 * BATCH_SECONDS:
                self._want = max(1, int(self._count * BATCH_SECONDS / seconds))
            elif seconds < BATCH_SECONDS / 2 and self._count >= self._want:
                self._want = min(MAX_ACQUIRED, self._want * 2)
            self._count = 0
        return self._want


def _weak_task(method: Callable[..., None], *arguments: object) -> Callable[[], None]:
    """Return a background task that does not keep the method's object alive."""
    reference = weakref.WeakMethod(method)

    def task() -> None:
        if (alive := reference()) is not None:
            alive(*arguments)

    return task


def _deserialize(partition: TopicPartition, batch: AcquiredBatch) -> list[AcquiredRecord]:
    source, columns = batch.fetched.source, batch.fetched.columns
    try:
        keys = columns.keys if source.key.is_identity else source.key.deserialize_many(columns.keys)
        values = columns.values if source.value.is_identity else source.value.deserialize_many(columns.values)
    except DeserializationError:
        raw = _records(partition, batch, columns.keys, columns.values)
        return [_deserialize_one(source, AcquiredRecord(partition, record, None, batch.until_ms)) for record in raw]
    records = _records(partition, batch, keys, values)
    rows = zip(repeat(partition), records, repeat(None), repeat(batch.until_ms), repeat(False))
    return [_new(AcquiredRecord, row) for row in rows]


def _deserialize_one(source: Source, item: AcquiredRecord) -> AcquiredRecord:
    """Deserialize one record of a batch that cannot be deserialized as a whole."""
    raw = item.record
    try:
        row = (*raw[:4], source.key.deserialize(raw.key), source.value.deserialize(raw.value), raw.headers)
    except DeserializationError as error:
        where = f"topic {raw.topic!r}, partition {raw.partition}, offset {raw.offset}"
        named = DeserializationError(f"{where}: {error}; asking for more rejects it", raw)
        named.__cause__ = error
        return item._replace(error=named)
    return item._replace(record=_share_record(row, raw.delivery_count))


def _records(
    partition: TopicPartition, batch: AcquiredBatch, keys: Sequence[Any], values: Sequence[Any]
) -> Iterator[ShareRecord[Any, Any]]:
    columns = batch.fetched.columns
    rows = zip(
        repeat(partition.topic), repeat(partition.partition),
        columns.offsets, columns.timestamps_ms, keys, values, columns.headers,
    )  # fmt: skip
    return map(_share_record, rows, repeat(batch.delivery_count))


def _share_record(row: tuple[Any, ...], delivery_count: int) -> ShareRecord[Any, Any]:
    record: ShareRecord[Any, Any] = _new(ShareRecord, row)
    record.delivery_count = delivery_count
    return record
