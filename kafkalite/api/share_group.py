"""ShareGroup: a work queue over topics (KIP-932). This is the public class; `member` does the work.

Members take records from the same partitions. A record is *acquired*: locked for one member, for `acquire_timeout_ms`.
The member accepts it, releases it for another delivery, or rejects it. A record is also free again when its lock
expires or the member's process ends. Records have no order: a partition is not processed from front to back.
"""

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Generic, Literal, Self, TypeVar

from kafkalite.api.acquisitions import Acquisitions, Unacknowledged
from kafkalite.api.handle import Owner
from kafkalite.api.topic import Topic
from kafkalite.backend import (
    MAX_ACQUIRE_TIMEOUT_MS,
    MAX_DELAY_MS,
    MAX_DELIVERY_COUNT,
    AcknowledgeType,
    ShareConfig,
    ShareEnds,
    Source,
)
from kafkalite.errors import ClosedError, ConcurrentUseError, ConfigError, ForkedError, noted_on
from kafkalite.formats.schemas.internal_records import check_group_id
from kafkalite.model import Record, ShareRecord, TopicPartition
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline, check_timeout

K = TypeVar("K")
V = TypeVar("V")

MAX_POLL_RECORDS: Final = 2**31 - 1
MAX_DELAY: Final = MAX_DELAY_MS // 1000
"""Seconds."""


@lifecycle.guarded(exempt=("archived_count", "run"))
class ShareGroup(Generic[K, V]):
    """A member of a share group, from `Store.share_group`; a context manager, which is entered once.

    Asking for the next record accepts the one before. The end of the block, with or without an error, releases the
    records in hand. Take records in one thread at a time; any thread may call `accept`, `release`, `reject`, `commit`
    and `stop`.
    """

    def __init__(self, store: Owner, config: ShareConfig, *, is_worker: bool = False) -> None:
        self._closed = True
        self._store = store
        """Keeps the store open as long as this group is in use."""
        self._backend = store._handle.backend
        self._config = config
        self.group_id = config.group_id
        self._acquisitions = Acquisitions(self._backend, config, is_worker=is_worker)
        self._busy = threading.Lock()
        self._is_entered = False
        self._closed = False

    def __repr__(self) -> str:
        return f"<ShareGroup {self.group_id!r} of {self._backend.location!r}{', closed' if self._closed else ''}>"

    @property
    def archived_count(self) -> int:
        """Records that this member archived: rejected, or delivered too often."""
        return self._acquisitions.archived_count

    # Being a member

    def __enter__(self) -> Self:
        self._check_open()
        if not self._is_entered:
            self._acquisitions.member.join()
            self._is_entered = True
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "leaving the share group"):
            self.close()

    def __del__(self) -> None:
        if not getattr(self, "_closed", True) and self._is_entered and self._acquisitions.is_usable:
            lifecycle.leaked(self, self.close)

    def close(self) -> None:
        """Leave: write the acknowledgements, release all other records. Idempotent. Raises as any commit."""
        if not self._closed:
            self._closed = True
            if self._is_entered and self._acquisitions.is_usable:
                self._acquisitions.leave()

    def stop(self) -> None:
        """End the running iteration, or else the next one, as if there were no more records.

        Asking for the next record still accepts the one in hand. Any thread or signal handler may call this.
        """
        if self._acquisitions.is_usable:
            self._acquisitions.stop()

    @property
    def _stops(self) -> bool:
        """Whether `stop` was called, which also ends the workers of `run`."""
        return self._acquisitions.is_stopped

    @_stops.setter
    def _stops(self, value: bool) -> None:
        self._acquisitions.is_stopped = value

    def _check_open(self) -> None:
        if self._acquisitions.forks != lifecycle.forks:
            raise ForkedError(
                f"the share group {self.group_id!r} belongs to the parent process: make another in the child"
            )
        if self._closed or not self._backend.is_open:
            raise ClosedError(f"the share group {self.group_id!r} is closed: get another with store.share_group()")

    def _use(self) -> Acquisitions:
        self._check_open()
        if not self._is_entered:
            raise ClosedError(f"the share group {self.group_id!r} is used outside of its block: enter it with `with`")
        return self._acquisitions

    # Taking records

    def __iter__(self) -> Iterator[ShareRecord[K, V]]:
        """Records as they become available, waiting for more; `stop()` ends it. See `records`."""
        return self.records(until=None)

    def records(
        self, until: Literal["end"] | None = "end", *, max_records: int | None = None, timeout: float | None = None
    ) -> Iterator[ShareRecord[K, V]]:
        """Records as they become available; asking for the next one accepts the one before.

        `until="end"` ends when all records that exist at the call are finished, by any member: it waits for those that
        others have in hand, since they may be delivered again. `timeout`: seconds without a record after which it ends.
        What a former iterator left in hand comes first. While iterating raises `DeserializationError` in place of a
        record (asking for the next one rejects it), `UnknownTopicError`, `CorruptRecordError`, `ClosedError`,
        `ForkedError`, `ConcurrentUseError`, and what a commit raises.
        """
        check_reading(until, max_records, timeout)
        return _Records(self, self._reading(until, max_records), timeout)

    def _reading(self, until: Literal["end"] | None, max_records: int | None) -> "Reading":
        ends = self._use().member.end_offsets() if until == "end" else None
        return Reading(ends, max_records)

    @lifecycle.resumable
    def poll(self, max_records: int = 500, timeout: float | None = 1.0) -> list[ShareRecord[K, V]]:
        """Return up to `max_records`; wait up to `timeout` seconds for the first. The next `poll` accepts them.

        They are locked from now on: process them within `acquire_timeout_ms`. A record that was delivered before comes
        alone. Raises as iterating does.
        """
        _check_number("max_records", max_records, MAX_POLL_RECORDS)
        check_timeout(timeout)
        deadline = Deadline(timeout)
        acquisitions = self._use()
        with self._alone():
            acquisitions.confirm(is_poll=True)
            acquisitions.switch_to(Unacknowledged(is_poll=True))
            found: list[ShareRecord[K, V]] = []
            while not acquisitions.is_stopped and len(found) < max_records:
                item = acquisitions.take()
                if item is None:
                    if found or not acquisitions.fetch(max_records, None, deadline):
                        break
                    self._use()
                elif item.error is None:
                    found.append(item.record)
                elif found:
                    acquisitions.put_back(item)
                    break
                else:
                    raise item.error
            acquisitions.is_stopped = acquisitions.is_stopped and bool(found)
            return found

    @lifecycle.resumable
    def _next(self, reading: "Reading", timeout: float | None) -> ShareRecord[K, V]:
        """The next record; raises StopIteration at the end."""
        self._use()
        with self._alone():
            deadline = Deadline(timeout)
            while (record := self._next_ready(reading)) is None:
                if not self._fetch(reading, deadline):
                    reading.is_over = True
                    self._acquisitions.is_stopped = False
                    self._acquisitions.return_ready()
                    raise StopIteration
            return record

    def _next_ready(self, reading: "Reading") -> ShareRecord[K, V] | None:
        """The next record, if it is acquired already. Takes no lock of the store."""
        acquisitions = self._use()
        if acquisitions.in_flight is not reading.in_flight:
            acquisitions.switch_to(reading.in_flight)
        acquisitions.confirm(is_poll=False)
        item = acquisitions.take() if not acquisitions.is_stopped and reading.left else None
        if item is None:
            return None
        reading.left -= 1
        if item.error is not None:
            raise item.error
        record: ShareRecord[K, V] = item.record
        return record

    def _fetch(self, reading: "Reading", deadline: Deadline) -> bool:
        """Acquire more, or wait for more; False at the end."""
        acquisitions = self._acquisitions
        if acquisitions.is_stopped or not reading.left:
            return False
        want = acquisitions.next_count() if reading.left < 0 else min(acquisitions.next_count(), reading.left)
        return acquisitions.fetch(want, reading.ends, deadline)

    def _alone(self) -> threading.Lock:
        """The lock to hold while taking records; raises `ConcurrentUseError` when another thread holds it.

        `with` takes it in C code, so Ctrl-C cannot leave it held.
        """
        if self._busy.locked():
            raise ConcurrentUseError(
                f"another thread is taking records as this member of share group {self.group_id!r}: give each its own"
            )
        return self._busy

    # Acknowledging

    def accept(self, record: Record[K, V]) -> None:
        """Accept a record: it is processed. Raises `InvalidRecordStateError` unless this member holds it and its lock
        is valid.

        The acceptance is written within 100 ms, or by `commit`. If the member is killed before, the record is delivered
        again.
        """
        self._use().acknowledge(_checked(record), AcknowledgeType.ACCEPT)

    def release(self, record: Record[K, V], delay: float = 0.0) -> None:
        """Release a record: it is delivered again, after `delay` seconds. At the delivery limit it is archived. Raises
        as `accept`.

        A power cut ends the delay.
        """
        if isinstance(delay, bool) or not isinstance(delay, int | float) or not 0 <= delay <= MAX_DELAY:
            raise ConfigError(f"delay={delay!r} is not valid: give seconds, 0 to {MAX_DELAY}")
        self._use().acknowledge(_checked(record), AcknowledgeType.RELEASE, delay)

    def reject(self, record: Record[K, V]) -> None:
        """Reject a record: it cannot be processed. It goes to the dead letter topic if there is one. Raises as
        `accept`.
        """
        self._use().acknowledge(_checked(record), AcknowledgeType.REJECT)

    def commit(self) -> None:
        """Write all acknowledgements now; they are as durable on return as the store promises.

        Raises `InvalidRecordStateError` for those that came too late since the last call; the others are written.
        """
        self._use().commit()

    # Workers

    def run(
        self,
        handler: Callable[[ShareRecord[K, V]], object],
        *,
        workers: int = 1,
        job_timeout: float | None = None,
        until: Literal["end"] | None = None,
    ) -> None:
        """Handle the group's records in `workers` spawned processes, until SIGTERM, Ctrl-C or `stop()`. The group must
        not be entered.

        `handler` is importable (defined at the top of a module) and takes a record; returning accepts it. If it raises,
        the record is released and delivered again, to any worker: after 0.1 s, then after twice as long each time, up
        to 10 s. A record whose worker was killed is delivered again as well. After `max_delivery_count` deliveries, or
        when it cannot be decoded, a record is archived: logged, and sent to the group's dead letter topic if there is
        one. Crashed workers are replaced. A signal lets workers finish the records in hand; a second one ends them at
        once. `until="end"` ends when all records that existed at the call are finished.

        The pool renews a record's lock for as long as its handler runs. With `job_timeout` (seconds), a worker whose
        handler takes longer is killed: that is logged, and counts as a failed delivery.

        Raises `ConfigError`, `ConcurrentUseError`, `WorkerError` when no worker can start.
        """
        from kafkalite.api.workers import pool  # noqa: PLC0415  (multiprocessing is slow to import)

        pool.run_share_group(self, handler, workers=workers, job_timeout=job_timeout, until=until)

    # Looking

    def lag(self) -> dict[TopicPartition, int]:
        """How many records of each partition are not finished: not delivered yet, in hand, or to be delivered again."""
        return dict(sorted(self._use().member.lag().items()))

    def describe(self) -> list[dict[str, object]]:
        """Each partition's state, as plain data: start offset, end offset, and the runs of records between."""
        return self._use().member.describe()


class Reading:
    """The progress of one iterator: its records in hand, how many it may still return (below 0: any number), and its
    ends.
    """

    __slots__ = ("ends", "in_flight", "is_over", "left")

    def __init__(self, ends: ShareEnds, max_records: int | None) -> None:
        self.ends = ends
        self.left = -1 if max_records is None else max_records
        self.in_flight = Unacknowledged()
        self.is_over = False


class _Records(Iterator[ShareRecord[K, V]], Generic[K, V]):
    """The records of a share group, one at a time. It can be used again after an error."""

    def __init__(self, group: ShareGroup[K, V], reading: Reading, timeout: float | None) -> None:
        self._group = group
        self._reading = reading
        self._timeout = timeout

    def __next__(self) -> ShareRecord[K, V]:
        if self._reading.is_over:
            raise StopIteration
        return self._group._next(self._reading, self._timeout)


def check_settings(group_id: str, max_delivery_count: int, acquire_timeout_ms: int) -> None:
    """Raise `InvalidGroupIdError` or `ConfigError` for settings that no share group can have."""
    check_group_id(group_id)
    _check_number("max_delivery_count", max_delivery_count, MAX_DELIVERY_COUNT)
    _check_number("acquire_timeout_ms", acquire_timeout_ms, MAX_ACQUIRE_TIMEOUT_MS)


def check_reading(until: object, max_records: int | None, timeout: float | None) -> None:
    """Raise `ConfigError` for arguments that `records` does not take."""
    if until not in ("end", None):
        raise ConfigError(f"until={until!r} is not valid: give 'end', or None to wait for more")
    if max_records is not None:
        _check_number("max_records", max_records, 2**63 - 1)
    check_timeout(timeout)


def _check_number(name: str, value: Any, most: int) -> None:
    if type(value) is not int or not 1 <= value <= most:
        raise ConfigError(f"{name}={value!r} is not valid: give an int, 1 to {most}")


def _checked(record: Record[K, V]) -> Record[K, V]:
    if not isinstance(record, Record):
        raise ConfigError(f"record={record!r} is not valid: pass a record that this share group delivered")
    return record


def listed(topics: Any) -> list[Any]:
    """Return the `topics` argument of `Store.share_group` as a list."""
    return list(topics) if isinstance(topics, Iterable) and not isinstance(topics, str | bytes | Topic) else [topics]


def share_config(
    group_id: str,
    topics: Sequence[Topic[Any, Any]],
    max_delivery_count: int,
    acquire_timeout_ms: int,
    dead_letter: Topic[Any, Any] | None,
) -> ShareConfig:
    """Return a member's configuration. Raises `ConfigError` for topics that a share group cannot have."""
    names = [topic.name for topic in topics]
    if not names or len(set(names)) < len(names):
        raise ConfigError(f"topics={names!r} is not valid: pass at least one topic, each once")
    if dead_letter is not None and dead_letter.name in names:
        raise ConfigError(f"dead_letter={dead_letter.name!r} is a topic that the group reads: use another topic")
    sources = [Source(topic._state, topic.key_serde, topic.value_serde) for topic in topics]
    letters = None if dead_letter is None else dead_letter._state
    return ShareConfig(group_id, sources, max_delivery_count, acquire_timeout_ms, letters)
