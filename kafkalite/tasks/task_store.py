"""The topics of one application's tasks, and the changes of a task's state. Each change is one atomic commit.

    PREFIX.queue.NAME.high, .normal, .low    a record for each task to run; `delete_finished` removes it
    PREFIX.unfinished                        the state of each READY or RUNNING task; compacted, so it never expires
    PREFIX.successful, PREFIX.failed         the final states, until retention removes them
    PREFIX.arguments                         those too large to copy with a state, until a scheduled tombstone
    PREFIX.keys                              the holders of unique keys, the progress of cron, and killed workers

Except in the last topic, the key is the task's id. The partition is always 0, so adding partitions does no harm.

    add      -> READY                        with a record in its queue
    save     READY <-> RUNNING
    save     either -> SUCCESSFUL, FAILED    moves the state out of `unfinished`
    retry    FAILED -> READY                 with a record of the next generation, which supersedes any earlier one

`save` is a compare-and-set on the task's record in `unfinished`. So a task is either canceled or started, and only its
current attempt can finish it. A queue may deliver a record again, but without a state in `unfinished` nothing runs.
"""

import hashlib
import heapq
import os
import re
import secrets
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, suppress
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import Any, Final, NamedTuple, TypeVar, get_args

import msgspec
from msgspec.structs import replace

from kafkalite import KafkaliteError, OffsetConflictError, Record, Store, Topic, Transaction, aio, connect, interrupts
from kafkalite.config import ConfigMapping
from kafkalite.errors import (
    ConfigError,
    NotScheduledError,
    OffsetOutOfRangeError,
    TaskCanceledError,
    TopicSettingsError,
)
from kafkalite.system.clock import Deadline, now_ms
from kafkalite.system.loop.threads import Threads
from kafkalite.tasks.state import EPOCH, NULL, Status, TaskState, decode, encode, failed, limited, now

T = TypeVar("T")

LEVELS: Final = ("high", "normal", "low")
UNFINISHED: Final[tuple[Status, ...]] = ("READY", "RUNNING")
RESULT_TTL: Final = timedelta(days=7)
MAX_TTL: Final = timedelta(days=3650)
PREFIX: Final = re.compile(r"[\w.-]{1,115}", re.ASCII)
MAX_QUEUE_NAME: Final = 100
MAX_STATE_BYTES: Final = 32 << 20
"""Enough for the largest return value and errors together, so that a task can always be finished."""
MAX_INLINE_BYTES: Final = 512
"""Smaller arguments are part of the state: a record of their own, its lookup and its deletion would cost more."""
COMPACTIONS_PER_TTL, MIN_COMPACTION_PERIOD_MS = 4, 10_000
"""Arguments are also compacted by time, because their small tombstones may never reach the dirty ratio."""
DELETE_RETENTION_MS: Final = 1000
"""Whoever waits for a task has this long to read its tombstone."""
COMPACTION_LAG_MS: Final = 60_000
"""Most tasks are finished by then. Earlier compaction slows lookups, but a bounded store needs the space."""
FREE_SPACE: Final = 0.5
"""The fraction of a bounded store that enqueuing leaves free, so that the backlog can drain."""
RESPONSE_SECONDS: Final = 1.0
PAGE_RECORDS: Final = 200


class Unfinished(NamedTuple):
    """A task's state, and the offset of the record that it was read from."""

    state: TaskState
    offset: int


def topic_part(name: str) -> str:
    """Return a name as part of a topic's name. One that is not valid there gets a hash, so that it remains unique."""
    valid = re.sub(r"[^A-Za-z0-9_-]", "-", name)[:MAX_QUEUE_NAME]
    return name if valid == name else f"{valid}.{hashlib.sha256(name.encode()).hexdigest()[:16]}"


def new_state(name: str, arguments: bytes, **options: Any) -> TaskState:
    """Return a task for `TaskStore.add`. `arguments` is `[args, kwargs]` as JSON. Raises `RecordTooLargeError`."""
    if due := options.get("run_after"):
        options["run_after"] = EPOCH + timedelta(seconds=due.timestamp())
    return TaskState(secrets.token_hex(16), name, now(), arguments=limited(arguments, "the arguments"), **options)


def value_of(record: Record[Any, Any] | None, kind: type[T]) -> T | None:
    """Decode a record of the topic `keys`. One that is not valid counts as absent."""
    with suppress(ValueError, msgspec.MsgspecError):
        return None if record is None else msgspec.json.decode(record.value, type=kind)
    return None


def _unique_key(state: TaskState) -> bytes:
    return encode(["unique", state.name, state.unique])


def _key(task_id: object) -> bytes:
    return str(task_id).encode(errors="replace")


class TaskStore:
    """The stored tasks of one application. It needs none of the application's code, and threads may share it.

    Without `result_ttl`, the retention of the existing topics applies.
    """

    def __init__(self, store: Store, prefix: str = "tasks", result_ttl: timedelta | None = None) -> None:
        self.store = store
        self.threads = Threads()
        self.prefix = prefix
        self.free_space = FREE_SPACE
        self._queues: dict[tuple[str, str], Topic[Any, Any]] = {}
        indexed = {"key_index": True, "max_message_bytes": MAX_STATE_BYTES}
        compacted = indexed | {"cleanup_policy": "compact", "delete_retention_ms": DELETE_RETENTION_MS}
        expiring = indexed | {"retention_ms": (result_ttl or RESULT_TTL) // timedelta(milliseconds=1)}
        self.results: dict[Status, Topic[bytes, Any]] = {
            "SUCCESSFUL": self._topic("successful", **expiring),
            "FAILED": self._topic("failed", **expiring),
        }
        lag_ms = max(MIN_COMPACTION_PERIOD_MS, expiring["retention_ms"] // COMPACTIONS_PER_TTL)
        self._arguments = self._topic("arguments", **compacted, max_compaction_lag_ms=lag_ms)
        self.keys = self._topic("keys", **compacted)
        self.states = self._topic("unfinished", **compacted, min_compaction_lag_ms=self._compaction_lag_ms())
        self.result_ttl = result_ttl or _ttl(self.results["SUCCESSFUL"].settings["retention_ms"])

    @staticmethod
    def prefixes(store: Store) -> list[str]:
        """Return the prefix of each application that has tasks in a store."""
        names, parts = store.topics(), (".unfinished", ".successful", ".failed", ".arguments", ".keys")
        found = Counter(name.removesuffix(part) for name in names for part in parts if name.endswith(part))
        return sorted(prefix for prefix, count in found.items() if count == len(parts))

    def _topic(self, name: str, **settings: Any) -> Topic[bytes, Any]:
        with suppress(TopicSettingsError):  # an operator may have changed them
            return self.store.topic(f"{self.prefix}.{name}", **settings)
        return self.store.topic(f"{self.prefix}.{name}", create=False)

    def _compaction_lag_ms(self) -> int:
        with interrupts.suppress(PermissionError):
            return 0 if self.store.settings["max_store_bytes"] > 0 else COMPACTION_LAG_MS
        return 0

    def apply_settings(self) -> None:
        """Adjust the topics to `result_ttl` and to the store's bound. A pool does this when it starts."""
        wanted = dict.fromkeys(self.results.values(), ("retention_ms", self.result_ttl // timedelta(milliseconds=1)))
        if self.results["FAILED"].settings["retention_ms"] != wanted[self.results["FAILED"]][1]:
            for one in list(self._arguments.scheduled()):  # first, so that the next pool resumes after a crash
                with suppress(NotScheduledError, KeyError, ValueError, OverflowError), self.store.transaction() as tx:
                    tx.cancel(self._arguments, one.schedule_id)
                    self._expire_arguments(tx, one.key, int(dict(one.headers)["finished_ms"] or b""))
        wanted[self.states] = "min_compaction_lag_ms", self._compaction_lag_ms()
        for topic, (name, value) in wanted.items():
            if topic.settings[name] != value:
                topic.alter(config={name.replace("_", "."): value})

    def queue(self, name: str, level: str) -> Topic[bytes, Any]:
        """Return the topic for one priority level of a queue, creating it if necessary."""
        if (name, level) not in self._queues:
            topic = self._topic(f"queue.{topic_part(name)}.{level}", delete_finished=[self.prefix], retention_ms=-1)
            self._queues[name, level] = topic
        return self._queues[name, level]

    def other_queues(self, known: Collection[str]) -> list[str]:
        """Return the other queues that have unfinished tasks, as after a deploy that has moved a task."""
        start = f"{self.prefix}.queue."
        parts = {name[len(start) :].rpartition(".")[0] for name in self.store.topics() if name.startswith(start)}
        states = self._unfinished() if parts - set(map(topic_part, known)) else ()
        return sorted({one.queue_name for one in states}.difference(known))

    def _queue_of(self, state: TaskState) -> Topic[bytes, Any]:
        return self.queue(state.queue_name, "high" if state.priority > 0 else "low" if state.priority < 0 else "normal")

    # Reading

    def unfinished(self, task_id: str, tx: Transaction | None = None) -> Unfinished | None:
        """Look up a task that is READY or RUNNING, as a precondition of a transaction if one is passed."""
        key = _key(task_id)
        record = tx.get(self.states, key, partition=0) if tx else self.states.get(key, partition=0)
        return None if record is None else Unfinished(decode(task_id, record.value, UNFINISHED), record.offset)

    def get(self, task_id: str) -> TaskState | None:
        """Look up any task, unless it has expired."""
        for _ in range(2):  # `retry` moves a state against the order of these lookups
            if found := self.unfinished(task_id):
                return found.state
            for status, topic in self.results.items():
                if record := topic.get(_key(task_id), partition=0):
                    state = decode(task_id, record.value, (status,))
                    return state if state.time > now() - self.result_ttl else None
        return None

    def outcome(self, new: TaskState) -> TaskState:
        """Return a new task's final state, still with its arguments, or the same state if it is unfinished."""
        state = self.get(new.id)
        return replace(state, arguments=new.arguments) if state and state.is_finished else new

    def arguments(self, state: TaskState) -> bytes | None:
        """Return `[args, kwargs]` as JSON, or None if they have expired."""
        if state.arguments != NULL:
            return bytes(state.arguments)
        record = self._arguments.get(_key(state.id), partition=0)
        return None if record is None else bytes(record.value)

    def describe(self, state: TaskState) -> dict[str, Any]:
        """Return a task for display, as JSON values. The arguments and the return value are JSON text."""
        fields = {"prefix": self.prefix, "status": state.status, "queue_name": state.queue_name}
        fields |= msgspec.to_builtins(replace(state, arguments=NULL, return_value=NULL, schedule_id=None))
        if state.status == "SUCCESSFUL":
            fields["return_value"] = bytes(state.return_value).decode(errors="replace")
        return fields | {"arguments": (self.arguments(state) or b"").decode(errors="replace")}

    def find(
        self, *statuses: Status, name: str | None = None, since: datetime | None = None, until: datetime | None = None
    ) -> Iterator[TaskState]:
        """Implement `Tasks.find`."""
        wanted = set(statuses or get_args(Status))
        if not wanted <= set(get_args(Status)):
            raise ConfigError(f"statuses={statuses!r} is not valid: pass some of {get_args(Status)}")
        parts = [self._finished(status, since) for status in self.results if status in wanted]
        if wanted.intersection(UNFINISHED):
            parts.append(reversed(sorted(self._unfinished(), key=lambda one: one.time)))  # noqa: C413  (ties too)
        return (
            one
            for one in heapq.merge(*parts, key=lambda one: one.time, reverse=True)
            if one.status in wanted and (name is None or f".{one.name}".endswith(f".{name}"))
            if (since is None or one.time >= since) and (until is None or one.time < until)
        )

    def counts(self) -> dict[Status, int]:
        """Count the tasks of each status, without reading the successful ones."""
        counts = Counter(one.status for part in (self._unfinished(), self._finished("FAILED", None)) for one in part)
        counts["SUCCESSFUL"] = len(self._offsets("SUCCESSFUL", None))
        return {status: counts[status] for status in get_args(Status)}

    def _unfinished(self) -> Iterator[TaskState]:
        return (decode(id_of(record), record.value, UNFINISHED) for record in self.states.items())

    def _offsets(self, status: Status, since: datetime | None) -> range:
        topic, oldest = self.results[status], now() - self.result_ttl
        return range(
            topic.offsets_for_time(max(oldest, since or oldest) - timedelta(milliseconds=1))[0], topic.end_offsets()[0]
        )

    def _finished(self, status: Status, since: datetime | None) -> Iterator[TaskState]:
        """Read a topic of results backward. A tombstone there means that the task was retried."""
        offsets, retried = self._offsets(status, since), set()
        with suppress(OffsetOutOfRangeError):  # the others have just expired
            for end in range(offsets.stop, offsets.start, -PAGE_RECORDS):
                page = self.results[status].read(0, start=max(offsets.start, end - PAGE_RECORDS), until=end)
                for record in reversed(list(page)):
                    if record.value is None:
                        retried.add(record.key)
                    elif record.key not in retried:
                        yield decode(id_of(record), record.value, (status,))

    def is_responsive(self) -> bool:
        """Return whether a lookup succeeds at once. If not, the store may be why a task has exceeded its timeout."""
        deadline = Deadline(RESPONSE_SECONDS)
        with suppress(KafkaliteError):
            return not (self.unfinished("") or deadline.passed())
        return False

    def is_waiting_for_key(self, state: TaskState) -> bool:
        """Return whether an earlier task with the same unique key is unfinished."""
        if state.unique is None:
            return False
        ids = value_of(self.keys.get(_unique_key(state), partition=0), list[str]) or []
        return state.id in ids and any(map(self.unfinished, ids[: ids.index(state.id)]))

    def wait(self, found: Unfinished, seconds: float) -> None:
        """Sleep until a task's state has changed, or the time is up."""
        with suppress(OffsetOutOfRangeError):
            next(
                self.states.read(0, key=_key(found.state.id), start=found.offset + 1, until=None, timeout=seconds), None
            )

    async def wait_async(self, found: Unfinished, seconds: float) -> None:
        """Sleep until a task's state has changed, or the time is up."""
        read = aio.Topic(self.astore, self.states).read
        with suppress(OffsetOutOfRangeError):
            await anext(read(0, key=_key(found.state.id), start=found.offset + 1, until=None, timeout=seconds), None)

    @cached_property
    def astore(self) -> aio.Store:
        """The store, for asyncio."""
        return aio.Store(self.store, self.threads)

    # Writing

    def atomically(self, change: Callable[[Transaction], T]) -> T:
        """Make a change in a transaction of its own, again if a key that it has read has changed."""
        while True:
            with suppress(OffsetConflictError), self.store.transaction() as tx:
                return change(tx)

    def add(self, state: TaskState, tx: Transaction | None = None, *, is_exempt: bool = False) -> str:
        """Store a new task, and put it in its queue. Return its id, or that of the unique task that replaces it."""
        if tx is None:
            return self.atomically(lambda own: self.add(state, own))
        if existing := self._claim_key(tx, state):
            return existing
        if not is_exempt:
            tx.require_free_space(self.free_space)
        if len(state.arguments) > MAX_INLINE_BYTES:
            tx.send(self._arguments, bytes(state.arguments), key=_key(state.id), partition=0)
            state = replace(state, arguments=NULL)
        return self._enqueue(tx, state)

    def _enqueue(self, tx: Transaction, state: TaskState) -> str:
        key, value = _key(state.id), f"{state.generation} {state.name}".encode()
        sent = tx.send(self._queue_of(state), value, key=key, partition=0, deliver_at=state.run_after)
        tx.send(self.states, encode(replace(state, schedule_id=sent.schedule_id or None)), key=key, partition=0)
        return state.id

    def _holders(self, tx: Transaction, state: TaskState) -> list[str]:
        return value_of(tx.get(self.keys, _unique_key(state), partition=0), list[str]) or []

    def _claim_key(self, tx: Transaction, state: TaskState) -> str | None:
        """Add a task to the holders of its unique key, or return the id of one that has not started."""
        if state.unique is None:
            return None
        holders = self._holders(tx, state)
        if holders and (last := self.unfinished(holders[-1], tx)) and not last.state.started_at:
            return holders[-1]
        tx.send(self.keys, encode([*filter(self.unfinished, holders), state.id]), key=_unique_key(state), partition=0)
        return None

    def release_key(self, state: TaskState) -> None:
        """Delete a finished task's unique key if it has no other holder. This only saves space.

        It is a commit of its own, because a conflict would otherwise make the task run again.
        """
        if state.unique is not None:
            with suppress(KafkaliteError), self.store.transaction() as tx:
                if not any(map(self.unfinished, self._holders(tx, state))):
                    tx.send(self.keys, None, key=_unique_key(state), partition=0)

    def save(self, state: TaskState, offset: int) -> int:
        """Replace the state that was read at an offset, and return the new offset. Raises `OffsetConflictError`."""
        if not state.is_finished:
            return self.states.append(encode(state), key=_key(state.id), partition=0, expected_key_offset=offset).offset
        with self.store.transaction() as tx:
            self.finish(tx, state, offset)
        return -1

    def finish(self, tx: Transaction, state: TaskState, offset: int) -> None:
        """Add to a transaction the final state of the task that was read at an offset."""
        key, deletion = _key(state.id), None
        tx.send(self.states, None, key=key, partition=0, expected_key_offset=offset)
        if state.schedule_id and not state.started_at:
            tx.cancel(self._queue_of(state), state.schedule_id, missing_ok=True)
        if state.arguments == NULL:
            deletion = self._expire_arguments(tx, key, now_ms())
        tx.send(self.results[state.status], encode(replace(state, schedule_id=deletion)), key=key, partition=0)

    def _expire_arguments(self, tx: Transaction, key: Any, since_ms: int) -> str | None:
        due = EPOCH + timedelta(milliseconds=since_ms) + self.result_ttl
        headers = {"finished_ms": b"%d" % since_ms}  # as its timestamp, this would cause a compaction at once
        return tx.send(self._arguments, None, key=key, partition=0, headers=headers, deliver_at=due).schedule_id

    def mark_timed_out(self, running: Unfinished, stack: str) -> None:
        """Record that a task's worker is being killed for it, and so not for its other tasks."""
        state = replace(running.state, is_timed_out=True)
        with self.store.transaction() as tx:
            tx.send(self.states, encode(state), key=_key(state.id), partition=0, expected_key_offset=running.offset)
            self._send_note(tx, ["killed", state.worker_ids[-1]], b"true")
            self._send_note(tx, ["stack", state.id, state.worker_ids[-1]], encode(stack))

    def stack_at_timeout(self, state: TaskState) -> str:
        """Return where a task hung before its worker was killed. It is empty if that is unknown."""
        note = self.keys.get(encode(["stack", state.id, state.worker_ids[-1]]), partition=0)
        return value_of(note, str) or ""

    def excuse(self, worker_id: str) -> None:
        """Record that a worker is stopping, so that its tasks are not at fault if it is killed."""
        with self.store.transaction() as tx:
            self._send_note(tx, ["killed", worker_id], b"true")

    def is_excused(self, worker_id: str) -> bool:
        """Return whether a worker was stopping, or was killed for a timeout, in the last day."""
        return self.keys.get(encode(["killed", worker_id]), partition=0) is not None

    def _send_note(self, tx: Transaction, key_parts: list[str], value: bytes) -> None:
        """Store a value for one day."""
        key = encode(key_parts)
        tx.send(self.keys, value, key=key, partition=0)
        tx.send(self.keys, None, key=key, partition=0, delay=timedelta(days=1))

    def cancel(self, task_id: str) -> bool:
        """Cancel a task that is READY. Return whether this call did."""
        while (found := self.unfinished(task_id)) and found.state.status == "READY":
            with suppress(OffsetConflictError):
                self.save(failed(found.state, TaskCanceledError("the task was canceled")), found.offset)
                self.release_key(found.state)
                return True
        return False

    def retry(self, task_id: str) -> str | None:
        """Make a FAILED task READY. Return its id, that of the unique task that replaces it, or else None."""
        for is_rescheduled in (False, True):  # by `apply_settings`; otherwise its arguments have expired
            with suppress(NotScheduledError):
                return self.atomically(partial(self._retry, task_id, is_rescheduled))
        return None

    def _retry(self, task_id: str, is_rescheduled: bool, tx: Transaction) -> str | None:
        old = self.get(task_id) if tx.get(self.results["FAILED"], _key(task_id), partition=0) else None
        if not old or not self.arguments(old):
            return None
        state = replace(
            old, status="READY", run_after=None, started_at=None, finished_at=None, failures=0, lost_workers=0,
            generation=old.generation + 1,
        )  # fmt: skip
        if existing := self._claim_key(tx, state):
            return existing
        if old.schedule_id:
            ids = (one.schedule_id for one in self._arguments.scheduled() if one.key == _key(task_id))
            tx.cancel(self._arguments, next(ids, old.schedule_id) if is_rescheduled else old.schedule_id)
        tx.send(self.results["FAILED"], None, key=_key(task_id), partition=0)
        return self._enqueue(tx, state)


class Connection:
    """Opens a `TaskStore` on first use, without a lock, which a fork could leave held. It can be pickled."""

    def __init__(self, location: str, config: ConfigMapping | None, prefix: str, result_ttl: timedelta) -> None:
        is_path = not location.startswith("kafka://") and location != ":memory:"
        self.location = os.path.join(os.path.abspath(""), location) if is_path else location  # noqa: PTH100, PTH118
        self.config, self.prefix, self.result_ttl = config, prefix, result_ttl
        self.is_pinned = False
        self._opened: dict[None, TaskStore] = {}
        self._threads = defaultdict[int, Threads](Threads)

    @property
    def threads(self) -> Threads:
        """This process's threads for asyncio. In the loop's executor, an outage would also block name lookups."""
        return self._threads[os.getpid()]

    @property
    def is_open(self) -> bool:
        """Whether the store has been opened."""
        return bool(self._opened)

    def __reduce__(self) -> tuple[Any, ...]:
        location = str(self.open().store.path) if self.location == ":memory:" else self.location
        return Connection, (location, self.config, self.prefix, self.result_ttl)

    def open(self) -> TaskStore:
        """Return the open store."""
        if not self._opened:
            with ExitStack() as unused:
                store = unused.enter_context(connect(self.location, config=self.config))
                if self._opened.setdefault(None, TaskStore(store, self.prefix, self.result_ttl)).store is store:
                    unused.pop_all()
        return self._opened[None]

    def close(self) -> None:
        """Close the store if it is open."""
        self._threads.pop(os.getpid(), Threads()).close()
        if opened := self._opened.pop(None, None):
            opened.threads.close()
            opened.store.close()


def id_of(record: Record[Any, Any]) -> str:
    """Return the task id in the key of a record."""
    return record.key.decode(errors="replace") if isinstance(record.key, bytes) else str(record.key)


def _ttl(retention_ms: int) -> timedelta:
    return timedelta(milliseconds=retention_ms) if 0 <= retention_ms < MAX_TTL.total_seconds() * 1000 else MAX_TTL
