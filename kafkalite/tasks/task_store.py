"""Finds the stored tasks of one application, and changes their states. Each change is one atomic commit.

    add      -> READY                        with a record in its queue
    save     READY <-> RUNNING
    save     either -> SUCCESSFUL, FAILED    moves the state out of `unfinished`
    cancel   READY -> FAILED
    cancel   RUNNING -> RUNNING              with `canceled_at`; it becomes FAILED once its code has stopped
    retry    FAILED -> READY                 with a record of the next generation, which supersedes any earlier one

`save` is a compare-and-set on the task's record in `unfinished`. So only a task's current attempt can finish it, and
not after it was canceled. A queue may deliver a record again, but without a state in `unfinished` nothing runs.

On a local store, a plain task's enqueue, its start and its success
are two records each, which need no `Transaction`.

If a holder takes the place of a new task, an *alias* leads from the new task's id to the holder's. It is a bookkeeping
entry.
"""

import heapq
import secrets
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cached_property, partial
from operator import attrgetter
from typing import Final, TypeVar, get_args

from msgspec.structs import replace

import kafkalite
from kafkalite import Delivery, KafkaliteError, OffsetConflictError, RecordMetadata, Store, Transaction
from kafkalite.api.framework import Write, append_atomically, join, new_transaction, refuse_inside_transaction
from kafkalite.errors import ConfigError, StoreFullError
from kafkalite.runtime.noop import always, never
from kafkalite.system.clock import Deadline, now_ms
from kafkalite.system.loop.threads import Threads
from kafkalite.tasks import counting, retention, unique_keys
from kafkalite.tasks.participant import TaskParticipant
from kafkalite.tasks.running import RunningKeys, running_tasks
from kafkalite.tasks.state import NULL, Status, TaskState, canceled, decode, encode, now, seconds_until_due
from kafkalite.tasks.topics import TaskTopics, Unfinished, key_of
from kafkalite.tasks.waiting import Waiters

T = TypeVar("T")

MAX_INLINE_BYTES: Final = 512
"""Smaller arguments are part of the state: a record of their own, its lookup and its deletion would cost more."""
FREE_SPACE: Final = 0.5
"""The fraction of a bounded store that enqueuing leaves free, so that the backlog can drain."""
BRIEF_MS: Final = 8000
RESPONSE_SECONDS: Final = 1.0
ENQUEUE_ADVICE: Final = "add the task to the transaction with task.using(transaction=tx)"
INTERRUPTIONS: Final = ("interruptions",)
"""This entry changes whenever a task is taken from a worker, so that pools need not poll each of their tasks."""


def _queue_value(state: TaskState) -> bytes:
    return f"{state.generation} {state.name}".encode()


def has_name(state: TaskState, name: str | None) -> bool:
    """Return whether a task has a name, which may lack its module. None matches every task."""
    return name is None or f".{state.name}".endswith(f".{name}")


class TaskId:
    """The id of an enqueued task. With a unique key, its transaction may replace it by that of a waiting task."""

    def __init__(self, value: str) -> None:
        self.value = value
        self.is_read = False
        """Whether the application has seen the value, and may have stored it somewhere."""

    def read(self) -> str:
        """Return the id, which then remains valid even if it is replaced."""
        self.is_read = True
        return self.value


class TaskStore:
    """The stored tasks of one application. It needs none of the application's code, and threads may share it.

    Without `result_ttl`, the retention of the existing topics applies.
    """

    def __init__(self, store: Store, prefix: str = "tasks", result_ttl: timedelta | None = None) -> None:
        self.store = store
        self.prefix = prefix
        self.topics = TaskTopics(store, prefix, result_ttl)
        self.threads = Threads()
        self.free_space = FREE_SPACE
        self._running_keys = RunningKeys()
        self._waiters = Waiters(self.topics, is_remote=self.is_remote)

    @cached_property
    def astore(self) -> "kafkalite.aio.Store":
        """The store, for asyncio."""
        return kafkalite.aio.Store(self.store, self.threads)

    @cached_property
    def is_remote(self) -> bool:
        """Whether the store is reached through a server."""
        return self.store.location.startswith("kafka://")

    def apply_settings(self, names: Iterable[str]) -> None:
        """Adjust the topics to the `result_ttl` of the tasks with these names, and to the store's bound."""
        topics = self.topics
        ttls: dict[str, timedelta] = {}
        # In a full store, the request cannot be recorded. A shorter retention must still be able to make room.
        with suppress(StoreFullError):
            self.atomically(lambda tx: ttls.update(retention.request_ttl(topics, tx, names)))
        retention.apply_ttl(topics, ttls)

        lag_ms = topics.compaction_lag_ms()
        if topics.states.settings["min_compaction_lag_ms"] != lag_ms:
            topics.states.alter(min_compaction_lag_ms=lag_ms)

    def reschedule_arguments(self, should_stop: Callable[[], bool] = never) -> None:
        """Apply the retention to the arguments of successful tasks. In a full store, that is left to a later call."""
        with suppress(StoreFullError):
            retention.reschedule_arguments(self.topics, should_stop)

    def delete_orphaned_arguments(self, should_stop: Callable[[], bool] = never) -> None:
        """Delete the arguments of failed tasks that were removed. In a full store, that is left to a later call."""
        with suppress(StoreFullError):
            retention.delete_orphaned_arguments(self.topics, should_stop)

    # Reading

    def unfinished(self, task_id: str) -> Unfinished | None:
        """Look up a task that is READY or RUNNING."""
        return self.topics.unfinished(task_id)

    def get(self, task_id: str) -> TaskState | None:
        """Look up any task, or the one that stands in for it, unless it has expired."""
        state = self._get(task_id)
        if state is not None:
            return state
        # Even without an alias, this looks again: `retry` moves a state against the order of the lookups.
        other_id = self.topics.entry(("alias", key_of(task_id).decode()), str)
        return self._get(other_id or task_id)

    def _get(self, task_id: str) -> TaskState | None:
        """Look up a task by its own id, first among the unfinished ones, and then among the results."""
        task = self.unfinished(task_id)
        if task is not None:
            return task.state

        for status, topic in self.topics.results.items():
            record = self.topics.get(topic, key_of(task_id))
            if record is not None:
                state = decode(task_id, record.value, (status,))
                has_expired = status == "SUCCESSFUL" and state.time <= now() - self.topics.result_ttl
                return None if has_expired else state
        return None

    def arguments(self, state: TaskState) -> bytes | None:
        """Return `[args, kwargs]` as JSON, or None if they have expired."""
        return self.topics.arguments_of(state)

    def find(
        self, *statuses: Status, name: str | None = None, since: datetime | None = None, until: datetime | None = None
    ) -> Iterator[TaskState]:
        """Implement `Tasks.find`."""
        statuses = statuses or get_args(Status)
        if not set(statuses) <= set(get_args(Status)):
            raise ConfigError(f"statuses={statuses!r} is not valid: pass one or more of {get_args(Status)}")

        def is_selected(state: TaskState) -> bool:
            is_too_old = since is not None and state.time < since
            is_too_new = until is not None and state.time >= until
            return state.status in statuses and has_name(state, name) and not is_too_old and not is_too_new

        unfinished: list[TaskState] = []
        if "READY" in statuses:
            unfinished = list(self.topics.all_unfinished())
        elif "RUNNING" in statuses:
            unfinished = [task.state for task in running_tasks(self.topics)]
        unfinished.sort(key=attrgetter("time"))

        finished = [self.topics.finished(status, since) for status in self.topics.results if status in statuses]
        return filter(is_selected, heapq.merge(*finished, reversed(unfinished), key=attrgetter("time"), reverse=True))

    def counts(self) -> dict[Status, int]:
        """Implement `Tasks.counts`."""
        return counting.counts(self.topics)

    def is_responsive(self) -> bool:
        """Return whether a lookup succeeds at once. If not, the store may be why a task has exceeded its timeout."""
        deadline = Deadline(RESPONSE_SECONDS)
        try:
            self.unfinished("")
        except KafkaliteError:
            return False
        return not deadline.passed()

    def wait(self, task: Unfinished, seconds: float) -> None:
        """Sleep until a task is finished, or the time is up. Another change of its state may end the sleep too."""
        self._waiters.wait(task, seconds)

    async def wait_async(self, task: Unfinished, seconds: float) -> None:
        """Like `wait`, without blocking the event loop."""
        await self._waiters.wait_async(self.astore, task, seconds)

    # Transactions

    def transaction(self, *, max_block_ms: int | None = None, uses_reserve: bool = False) -> Transaction:
        """Return a transaction for which old results make room in a full store."""
        participant = TaskParticipant(partial(retention.make_room, self.topics))
        return new_transaction(self.store, participant, max_block_ms=max_block_ms, uses_reserve=uses_reserve)

    def brief_transaction(self, *, uses_reserve: bool = False) -> Transaction:
        """Return a `transaction` for a background thread. In an outage, closing the store waits for its commit."""
        return self.transaction(max_block_ms=BRIEF_MS, uses_reserve=uses_reserve)

    def atomically(self, change: Callable[[Transaction], T]) -> T:
        """Make a change in a transaction of its own, again if a key that it has read has changed."""
        while True:
            with suppress(OffsetConflictError), self.transaction() as tx:
                return change(tx)

    # Enqueuing

    def add(
        self,
        state: TaskState,
        tx: Transaction | None = None,
        *,
        is_exempt: bool = False,
        can_run: Callable[[TaskState], bool] = always,
    ) -> TaskId:
        """Store a new task, and put it in its queue, unless another one with its unique key stands in for it.

        `is_exempt` disables back pressure. `can_run` is for `unique_keys.claim`.
        """
        if tx is None:
            refuse_inside_transaction(self.store, "enqueue()", ENQUEUE_ADVICE)
            if self._is_plain(state) and not is_exempt:
                with suppress(StoreFullError):  # A transaction can make room.
                    append_atomically(self.store, self._plain_enqueue(state), self.free_space)
                    return TaskId(state.id)
            with self.store.transaction() as own_tx:
                return self.add(state, own_tx, is_exempt=is_exempt, can_run=can_run)

        task_id = TaskId(state.id)
        with join(tx, TaskParticipant()) as participant:
            if not is_exempt:
                tx.require_free_space(self.free_space)
                participant.make_room = partial(retention.make_room, self.topics, new_task=state)
            if state.unique is not None:
                # Others use the same key all the time. A conflict on it must not make the caller repeat its own work.
                participant.late_writes.append(partial(self._add_unique, state, task_id, can_run))

        if state.unique is None:
            self._enqueue(tx, state)
        return task_id

    async def try_add_async(self, state: TaskState) -> TaskId | None:
        """Store a new task with one flush for all that are waiting. Return None if `add` must do that in a thread."""
        from kafkalite.aio.framework import append_atomically_async  # noqa: PLC0415  (it imports asyncio)

        refuse_inside_transaction(self.store, "aenqueue()", ENQUEUE_ADVICE)
        if self._is_plain(state):
            with suppress(StoreFullError):
                await append_atomically_async(self.astore, self._plain_enqueue(state), self.free_space)
                return TaskId(state.id)
        return None

    def _is_plain(self, state: TaskState) -> bool:
        """Return whether a new task is just two records in a local store, in topics that are open already."""
        is_small_and_due = state.run_after is None and len(state.arguments) <= MAX_INLINE_BYTES
        return is_small_and_due and state.unique is None and self.topics.is_queue_open(state) and not self.is_remote

    def _plain_enqueue(self, state: TaskState) -> tuple[Write, ...]:
        """Return what `_enqueue` would send for a plain task."""
        key = key_of(state.id)
        queue_record = (self.topics.queue_of(state), key, _queue_value(state), None)
        state_record = (self.topics.states, key, encode(state), None)
        return queue_record, state_record

    def _add_unique(
        self, state: TaskState, task_id: TaskId, can_run: Callable[[TaskState], bool], tx: Transaction
    ) -> None:
        """Enqueue a task, or point `task_id` to the holder that stands in for it. This runs when `tx` commits."""
        holder = unique_keys.claim(self.topics, tx, state, can_run)
        if holder is None:
            task_id.value = state.id
            self._enqueue(tx, state)
            return

        task_id.value = holder.id
        if task_id.is_read:
            # The id lasts as long as the holder's result, unless that task waits for longer than results are kept.
            delay = timedelta(seconds=max(0, seconds_until_due(holder)))
            self.topics.set_entry(tx, ("alias", state.id), holder.id, ttl=delay + 2 * self.topics.result_ttl)

    def add_finished(self, state: TaskState) -> None:
        """Store a task that has got its final state before it was stored."""
        with self.transaction() as tx:
            self._write_result(tx, state)

    def _enqueue(self, tx: Transaction, state: TaskState) -> None:
        """Send a READY task's state and its queue record."""
        key = key_of(state.id)
        if len(state.arguments) > MAX_INLINE_BYTES:
            tx.send(self.topics.arguments, bytes(state.arguments), key=key, partition=0)
            state = replace(state, arguments=NULL)

        value = _queue_value(state)
        delivery = tx.send(self.topics.queue_of(state), value, key=key, partition=0, deliver_at=state.run_after)
        self._write(tx, replace(state, schedule_id=delivery.schedule_id or None), None)

    # Changing states

    def save(self, task: Unfinished, state: TaskState, *, interrupts_worker: bool = False) -> Unfinished:
        """Replace a task's state, unless it has changed since it was read. Raises `OffsetConflictError`."""
        if not interrupts_worker and (writes := self._plain_change(task, state)):
            with suppress(StoreFullError):  # A transaction can make room.
                state_offset, _ = append_atomically(self.store, writes)
                self.clean_up_after(state)
                return Unfinished(state, state_offset)

        with self.transaction(uses_reserve=state.is_canceled) as tx:
            if state.status == "RUNNING" and task.state.status == "READY":
                unique_keys.acquire(self.topics, tx, state)
                tx.send(self.topics.running, key_of(state.id), key=self._running_keys.reserve(state.id), partition=0)
            if interrupts_worker:
                self.topics.set_entry(tx, INTERRUPTIONS, secrets.token_hex(8))
            delivery = self.save_in(tx, task, state)

        self.clean_up_after(state)
        return Unfinished(state, delivery.result().offset)

    def _plain_change(self, task: Unfinished, state: TaskState) -> tuple[Write, Write] | None:
        """Return what `save` would send for the start or the success of a plain task, and otherwise None."""
        if self.is_remote or state.unique is not None or state.schedule_id is not None or state.arguments == NULL:
            return None

        topics = self.topics
        key = key_of(state.id)
        if task.state.status == "READY" and state.status == "RUNNING":
            state_record = (topics.states, key, encode(state), task.offset)
            running_record = (topics.running, self._running_keys.reserve(state.id), key, None)
            return state_record, running_record
        if task.state.status == "RUNNING" and state.status == "SUCCESSFUL":
            tombstone = (topics.states, key, None, task.offset)
            result_record = (topics.results["SUCCESSFUL"], key, encode(state), None)
            return tombstone, result_record
        return None

    def clean_up_after(self, state: TaskState) -> None:
        """Free what a task no longer needs, now that this state is stored."""
        if state.status != "RUNNING":
            self._running_keys.release(state.id)
        if state.is_finished:
            unique_keys.release(self.topics, state)

    def save_in(self, tx: Transaction, task: Unfinished, state: TaskState) -> Delivery[RecordMetadata]:
        """Replace a task's state when a transaction commits, unless it has changed. This ignores its unique key."""
        return self._write(tx, state, task.offset)

    def _write(self, tx: Transaction, state: TaskState, expected_offset: int | None) -> Delivery[RecordMetadata]:
        """Send a task's next record of `unfinished`, and its result if it is finished."""
        value = None if state.is_finished else encode(state)
        key = key_of(state.id)
        delivery = tx.send(self.topics.states, value, key=key, partition=0, expected_key_offset=expected_offset)
        if state.is_finished:
            self._write_result(tx, state)
        return delivery

    def _write_result(self, tx: Transaction, state: TaskState) -> None:
        """Send a final state to the topic of its status. A success schedules the deletion of large arguments."""
        key = key_of(state.id)
        # A task with `run_after` that has never started may still have its queue record in the schedule.
        if state.schedule_id is not None and state.started_at is None:
            tx.cancel(self.topics.queue_of(state), state.schedule_id, missing_ok=True)

        deletion_id = None
        if state.status == "SUCCESSFUL" and state.arguments == NULL:
            # The task may belong to another application, which keeps its results for longer.
            ttl = max(self.topics.result_ttl, self.topics.retention())
            deletion_id = retention.expire_arguments(self.topics, tx, key, now_ms(), ttl)
        value = encode(replace(state, schedule_id=deletion_id))
        tx.send(self.topics.results[state.status], value, key=key, partition=0)

    def cancel(self, task_id: str, *, if_running: bool = True) -> bool:
        """Cancel a task that is READY or RUNNING. Return whether this call did."""
        refuse_inside_transaction(self.store, "canceling a task")
        while True:
            task = self.unfinished(task_id)
            if task is None or task.state.is_finished or task.state.is_canceled:
                return False
            if task.state.status == "RUNNING" and not if_running:
                return False

            with suppress(OffsetConflictError):
                if task.state.status == "READY":
                    self.save(task, canceled(task.state))
                else:
                    self.save(task, replace(task.state, canceled_at=now()), interrupts_worker=True)
                return True

    def retry(self, task_id: str) -> str | None:
        """Make a FAILED task READY. Return its id, that of the unique task that stands in for it, or else None."""
        refuse_inside_transaction(self.store, "retrying a task")
        return self.atomically(partial(self._retry, task_id))

    def _retry(self, task_id: str, tx: Transaction) -> str | None:
        key = key_of(task_id)
        failed_topic = self.topics.results["FAILED"]
        if tx.get(failed_topic, key, partition=0) is None:
            return None
        previous = self.get(task_id)
        if previous is None or self.arguments(previous) is None:
            return None

        state = replace(
            previous,
            status="READY",
            generation=previous.generation + 1,
            run_after=None,
            started_at=None,
            finished_at=None,
            canceled_at=None,
            failures=0,
            lost_workers=0,
        )
        holder = unique_keys.claim(self.topics, tx, state, can_run=always)
        if holder is not None:
            return holder.id

        # A worker of release 0.1.0, which may still be connected to the server, schedules the arguments' deletion.
        if previous.schedule_id is not None:
            tx.cancel(self.topics.arguments, previous.schedule_id, missing_ok=True)

        tx.send(failed_topic, None, key=key, partition=0)
        self._enqueue(tx, state)
        return task_id
