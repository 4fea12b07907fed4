"""The topics of one application's tasks.

    PREFIX.queue.NAME.high, .normal, .low    a record for each task to run; `delete_finished` removes it
    PREFIX.unfinished                        the state of each READY or RUNNING task; compacted, so it never expires
    PREFIX.successful                        the final states of successful tasks, for `result_ttl`
    PREFIX.failed                            those of failed tasks, forever unless a user sets a retention
    PREFIX.arguments                         those too large to copy with a state, as long as their task exists
    PREFIX.keys                              the bookkeeping entries
    PREFIX.running                           the ids of the tasks that may be `running`

The key of a bookkeeping entry is a JSON array whose first element is its kind. In the topics above it, the key is the
task's id. The partition is always 0, so adding partitions does no harm.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from kafkalite import Record, Store, Topic, Transaction
from kafkalite.api.topic import with_unchecked_reads, without_interceptors
from kafkalite.errors import OffsetOutOfRangeError, TopicSettingsError, UnsupportedError
from kafkalite.tasks.state import EPOCH, MILLISECOND, NULL, UNFINISHED, Status, TaskState, decode, encode, now

T = TypeVar("T")

LEVELS: Final = ("high", "normal", "low")
RESULT_TTL: Final = timedelta(days=7)
MAX_TTL: Final = timedelta(days=3650)
PREFIX: Final = re.compile(r"[\w.-]{1,115}", re.ASCII)
MAX_QUEUE_NAME: Final = 100
MAX_STATE_BYTES: Final = 32 << 20
"""Enough for the largest return value and errors together, so that a task can always be finished."""
COMPACTIONS_PER_TTL: Final = 4
"""Arguments are also compacted by time, because their small tombstones may never reach the dirty ratio."""
MIN_COMPACTION_PERIOD_MS: Final = 10_000
DELETE_RETENTION_MS: Final = 1000
"""Whoever waits for a task has this long to read its tombstone."""
COMPACTION_LAG_MS: Final = 60_000
"""Most tasks are finished by then. Earlier compaction slows lookups, but a bounded store needs the space."""
PAGE_RECORDS: Final = 200


class Unfinished(NamedTuple):
    """A task's state, and the offset of the record that it was read from."""

    state: TaskState
    offset: int


class TaskTopics:
    """Opens the topics, and reads their records. Without `result_ttl`, the retention of the existing topics applies."""

    def __init__(self, store: Store, prefix: str, result_ttl: timedelta | None) -> None:
        self.store = store
        self.prefix = prefix
        self._queues: dict[tuple[str, str], Topic[bytes, Any]] = {}

        retention_ms = (result_ttl or RESULT_TTL) // MILLISECOND
        indexed: dict[str, Any] = {"key_index": True, "max_message_bytes": MAX_STATE_BYTES}
        self.results: dict[Status, Topic[bytes, Any]] = {
            "SUCCESSFUL": self._open("successful", **indexed, retention_ms=retention_ms),
            "FAILED": self._open("failed", **indexed, retention_ms=-1),
        }
        self.result_ttl = result_ttl or self.retention()

        compacted = indexed | {"cleanup_policy": "compact", "delete_retention_ms": DELETE_RETENTION_MS}
        compaction_period_ms = max(MIN_COMPACTION_PERIOD_MS, retention_ms // COMPACTIONS_PER_TTL)
        self.arguments = self._open("arguments", **compacted, max_compaction_lag_ms=compaction_period_ms)
        self.keys = self._open("keys", **compacted)
        self.running = self._open(
            "running", key_index=True, cleanup_policy="compact", delete_retention_ms=DELETE_RETENTION_MS
        )
        self.states = self._open("unfinished", **compacted, min_compaction_lag_ms=self.compaction_lag_ms())

    def _open(self, name: str, **settings: Any) -> Topic[bytes, Any]:
        try:
            topic = self.store.topic(f"{self.prefix}.{name}", **settings)
        except TopicSettingsError:  # An operator may have changed them.
            topic = self.store.topic(f"{self.prefix}.{name}", create=False)
        except UnsupportedError as error:
            raise UnsupportedError(
                "background tasks need key lookups and delayed delivery, which the Kafka cluster at "
                f"{self.store.location} lacks: keep the tasks in a file or on a kafkalite server, or use a consumer "
                "group's worker pool"
            ) from error
        return _hidden(topic)

    # Settings

    def retention(self) -> timedelta:
        """Return how long successful tasks are kept. That exceeds `result_ttl` if another application needs it to."""
        retention_ms: int = self.results["SUCCESSFUL"].settings["retention_ms"]
        if 0 <= retention_ms < MAX_TTL // MILLISECOND:
            return retention_ms * MILLISECOND
        return MAX_TTL

    def compaction_lag_ms(self) -> int:
        """Return the `min_compaction_lag_ms` that the unfinished states should have."""
        with suppress(PermissionError):
            if self.store.settings["max_store_bytes"] <= 0:
                return COMPACTION_LAG_MS
        return 0

    def get(self, topic: Topic[bytes, Any], key: bytes, tx: Transaction | None = None) -> Record[bytes, Any] | None:
        """Look up a key in one of these topics. It goes through a transaction only if that is passed."""
        if tx is not None:
            return tx.get(topic, key, partition=0)
        return topic.get(key, partition=0)

    # Queues

    def queue(self, name: str, level: str) -> Topic[bytes, Any]:
        """Return the topic for one priority level of a queue, creating it if necessary."""
        if (name, level) not in self._queues:
            suffix = f"queue.{topic_part(name)}.{level}"
            self._queues[name, level] = self._open(suffix, delete_finished=[self.prefix], retention_ms=-1)
        return self._queues[name, level]

    def queue_of(self, state: TaskState) -> Topic[bytes, Any]:
        """Return the topic that delivers a task to workers, creating it if necessary."""
        return self.queue(state.queue_name, level_of(state))

    def is_queue_open(self, state: TaskState) -> bool:
        """Return whether `queue_of` returns without using the store."""
        return (state.queue_name, level_of(state)) in self._queues

    def queue_topic_name(self, name: str, level: str) -> str:
        """Return the name of the topic for one priority level of a queue."""
        return f"{self.prefix}.queue.{topic_part(name)}.{level}"

    def existing_queue_topics(self) -> set[str]:
        """Return the names of the topics of all queues in the store."""
        return queue_topics(self.prefix, self.store.topics())

    def existing_queues(self) -> list[Topic[bytes, Any]]:
        """Open the topics of all queues in the store."""
        return [_hidden(self.store.topic(name, create=False)) for name in self.existing_queue_topics()]

    # States

    def arguments_of(self, state: TaskState, tx: Transaction | None = None) -> bytes | None:
        """Return a task's `[args, kwargs]` as JSON, or None if they have expired."""
        if state.arguments != NULL:
            return bytes(state.arguments)
        record = self.get(self.arguments, key_of(state.id), tx)
        return None if record is None else bytes(record.value)

    def unfinished(self, task_id: str, tx: Transaction | None = None) -> Unfinished | None:
        """Look up a task that is READY or RUNNING, as a precondition of a transaction if one is passed."""
        record = self.get(self.states, key_of(task_id), tx)
        if record is None:
            return None
        return Unfinished(decode(task_id, record.value, UNFINISHED), record.offset)

    def all_unfinished(self) -> Iterator[TaskState]:
        """Read the whole backlog."""
        for record in self.states.items():
            yield decode(id_of(record), record.value, UNFINISHED)

    def result_offsets(self, status: Status, since: datetime | None = None) -> range:
        """Return the offsets of the results that have not expired."""
        topic = self.results[status]
        if status == "SUCCESSFUL":
            oldest = now() - self.result_ttl
            since = oldest if since is None else max(oldest, since)

        starts = topic.beginning_offsets() if since is None else topic.offsets_for_time(max(EPOCH, since - MILLISECOND))
        return range(starts[0], topic.end_offsets()[0])

    def finished(
        self, status: Status, since: datetime | None = None, max_records: int | None = None
    ) -> Iterator[TaskState]:
        """Yield the states in `result_records`."""
        for record in self.result_records(status, since, max_records):
            yield decode(id_of(record), record.value, (status,))

    def result_records(
        self, status: Status, since: datetime | None = None, max_records: int | None = None
    ) -> Iterator[Record[bytes, Any]]:
        """Read a topic of results backward, and skip the tasks that a tombstone marks as retried.

        `max_records` limits the records that are read, including the skipped ones.
        """
        offsets = self.result_offsets(status, since)
        if max_records is not None:
            offsets = offsets[-max_records:]

        retried_keys = set()
        with suppress(OffsetOutOfRangeError):  # The other results have just expired.
            for end in range(offsets.stop, offsets.start, -PAGE_RECORDS):
                start = max(offsets.start, end - PAGE_RECORDS)
                page = list(self.results[status].read(0, start=start, until=end))
                for record in reversed(page):
                    if record.value is None:
                        retried_keys.add(record.key)
                    elif record.key not in retried_keys:
                        yield record

    # Bookkeeping entries

    def entry(self, key: tuple[str, ...], kind: type[T], tx: Transaction | None = None) -> T | None:
        """Look up an entry, as a precondition of a transaction if one is passed. An invalid one counts as absent."""
        record = self.get(self.keys, encode(key), tx)
        if record is None:
            return None
        try:
            return msgspec.json.decode(record.value, type=kind)
        except ValueError, msgspec.MsgspecError:
            return None

    def set_entry(self, tx: Transaction, key: tuple[str, ...], value: object, ttl: timedelta | None = None) -> None:
        """Store a bookkeeping entry, forever or for a time."""
        tx.send(self.keys, encode(value), key=encode(key), partition=0)
        if ttl is not None:
            tx.send(self.keys, None, key=encode(key), partition=0, delay=ttl)

    def delete_entry(self, tx: Transaction, key: tuple[str, ...]) -> None:
        """Delete a bookkeeping entry."""
        tx.send(self.keys, None, key=encode(key), partition=0)


def _hidden(topic: Topic[bytes, Any]) -> Topic[bytes, Any]:
    """Hide a handle's reads from the program's transactions, and its records from interceptors.

    Interceptors see a task once, in `new_state`.
    """
    return with_unchecked_reads(without_interceptors(topic))


def prefixes(store: Store) -> list[str]:
    """Return the prefix of each application that has tasks in a store."""
    names = set(store.topics())
    candidates = [name.removesuffix(".unfinished") for name in names if name.endswith(".unfinished")]
    suffixes = ("successful", "failed", "arguments", "keys")
    return sorted(prefix for prefix in candidates if all(f"{prefix}.{suffix}" in names for suffix in suffixes))


def queue_topics(prefix: str, names: Iterable[str]) -> set[str]:
    """Return those of these topic names that belong to an application's queues."""
    pattern = re.compile(rf"{re.escape(prefix)}\.queue\.[\w-]+(\.[0-9a-f]{{16}})?\.(high|normal|low)")
    return set(filter(pattern.fullmatch, names))


def level_of(state: TaskState) -> str:
    """Return which of `LEVELS` a task's priority has."""
    if state.priority > 0:
        return "high"
    if state.priority < 0:
        return "low"
    return "normal"


def topic_part(name: str) -> str:
    """Return a name as part of a topic's name. One that is not valid there gets a hash, so that it remains unique."""
    valid_name = re.sub(r"[^A-Za-z0-9_-]", "-", name)[:MAX_QUEUE_NAME]
    if valid_name == name:
        return name
    return f"{valid_name}.{hashlib.sha256(name.encode()).hexdigest()[:16]}"


def key_of(task_id: object) -> bytes:
    """Return the key of a task's records. The id may be anything that a user has passed."""
    return str(task_id).encode(errors="replace")


def id_of(record: Record[Any, Any]) -> str:
    """Return the task id in the key of a record."""
    if isinstance(record.key, bytes):
        return record.key.decode(errors="replace")
    return str(record.key)
