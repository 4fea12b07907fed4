"""Unique keys: a waiting task stands in for new ones with its key, and the tasks of a key run one at a time.

A key's bookkeeping entry lists the ids of its holders, in the order in which they run. Usually these are
one that has started, and one that waits for it.

A task that workers cannot run must neither stand in for others nor delay them. So a new task removes it from the list.
If it can run after all, it is listed again when it starts.
"""

from collections.abc import Callable
from contextlib import suppress

from msgspec import Raw
from msgspec.structs import replace

from kafkalite import KafkaliteError, OffsetConflictError, Transaction
from kafkalite.tasks.state import TaskState
from kafkalite.tasks.topics import TaskTopics


def claim(
    topics: TaskTopics, tx: Transaction, new: TaskState, can_run: Callable[[TaskState], bool]
) -> TaskState | None:
    """Add a task to the holders of its key, or return the one that stands in for it.

    `can_run` tells whether the caller's code could run a holder, which no worker may have tried yet.
    """
    if new.unique is None:
        return None

    def is_stuck(holder: TaskState) -> bool:
        if holder.status != "READY":
            return False
        # The holder may be new in this transaction, whose large arguments nothing else can read yet.
        arguments = topics.arguments_of(holder, tx)
        if arguments is None:
            return True

        # If a holder is the same call as the new task, the new one would be blocked too.
        if holder.queue_name == new.queue_name and arguments == topics.arguments_of(new):
            return False
        return holder.is_blocked or not can_run(replace(holder, arguments=Raw(arguments)))

    holders = [holder for holder in _holders(topics, new, tx) if not is_stuck(holder)]
    if holders and holders[-1].started_at is None:
        return holders[-1]

    topics.set_entry(tx, _entry_key(new), [state.id for state in (*holders, new)])
    return None


def awaited_task(topics: TaskTopics, state: TaskState) -> TaskState | None:
    """Return the task with the same key that a READY task must wait for, if any."""
    if state.unique is None:
        return None
    return _awaited_holder(_holders(topics, state), state)


def acquire(topics: TaskTopics, tx: Transaction, state: TaskState) -> None:
    """Make it a precondition of a task's start that it need not wait. Raises `OffsetConflictError`."""
    if state.unique is None:
        return

    holders = _holders(topics, state, tx)
    awaited = _awaited_holder(holders, state)
    if awaited is not None:
        raise OffsetConflictError(f"{state} must wait for {awaited}, which has its unique key")

    holder_ids = [holder.id for holder in holders]
    if state.id not in holder_ids:
        topics.set_entry(tx, _entry_key(state), [state.id, *holder_ids])


def _awaited_holder(holders: list[TaskState], state: TaskState) -> TaskState | None:
    """Return another holder that is running, or that precedes this task and is not blocked."""
    holder_ids = [holder.id for holder in holders]
    # A task that was removed from the list counts as the first, so it waits only for a running one.
    own_position = holder_ids.index(state.id) if state.id in holder_ids else 0

    for position, holder in enumerate(holders):
        is_running = holder.status == "RUNNING" and holder.id != state.id
        has_precedence = position < own_position and not holder.is_blocked
        if is_running or has_precedence:
            return holder
    return None


def release(topics: TaskTopics, state: TaskState) -> None:
    """Delete a finished task's key if it has no other holder. This only saves space, so it may fail."""
    if state.unique is not None:
        with suppress(KafkaliteError), topics.store.transaction() as tx:
            if not _holders(topics, state, tx):
                topics.delete_entry(tx, _entry_key(state))


def _holders(topics: TaskTopics, state: TaskState, tx: Transaction | None = None) -> list[TaskState]:
    holder_ids = topics.entry(_entry_key(state), list[str], tx) or []
    tasks = [topics.unfinished(task_id, tx) for task_id in holder_ids]
    return [task.state for task in tasks if task is not None and not task.state.is_finished]


def _entry_key(state: TaskState) -> tuple[str, ...]:
    assert state.unique is not None
    return "unique", state.name, state.unique
