"""Describes a task for people: for `kafkalite tasks show`, the console, and a `get` that has timed out."""

from typing import Any

import msgspec
from msgspec.structs import replace

from kafkalite import KafkaliteError
from kafkalite.errors import GroupNotFoundError
from kafkalite.tasks import unique_keys
from kafkalite.tasks.state import NULL, TaskState, seconds_until_due
from kafkalite.tasks.task_store import TaskStore
from kafkalite.tasks.topics import level_of


def describe(tasks: TaskStore, state: TaskState) -> dict[str, Any]:
    """Return a task as JSON values. The arguments and the return value are JSON text."""
    fields: dict[str, Any] = {"prefix": tasks.prefix, "status": state.status, "queue_name": state.queue_name}
    shown_state = replace(state, arguments=NULL, return_value=NULL, schedule_id=None, has_lease=False)
    fields.update(msgspec.to_builtins(shown_state))

    if state.headers:
        fields["headers"] = {name: (value or b"").decode(errors="replace") for name, value in state.headers}
    if state.status == "SUCCESSFUL":
        fields["return_value"] = bytes(state.return_value).decode(errors="replace")
    arguments = tasks.arguments(state) or b""
    fields["arguments"] = arguments.decode(errors="replace")
    return fields


def describe_fully(tasks: TaskStore, state: TaskState) -> dict[str, Any]:
    """Like `describe`, and also say what an unfinished task is waiting for. That is too slow for a long list."""
    fields = describe(tasks, state)
    if not state.is_finished:
        fields["waiting_for"] = waiting_for(tasks, state)
    return fields


def waiting_for(tasks: TaskStore, state: TaskState) -> str:
    """Complete the sentence "The task is waiting for"."""
    if state.status == "RUNNING":
        return _waiting_while_running(tasks, state)
    if state.is_blocked:
        return f"a worker that can run it; the last one could not: {state.reason}"

    if seconds_until_due(state) > 0:
        if state.retry_at is None:
            return f"its run_after time, {state.run_after:%Y-%m-%d %H:%M:%S %Z}"
        return f"its retry at {state.retry_at:%Y-%m-%d %H:%M:%S %Z}, after {state.reason or state.rerun_reason}"

    holder = unique_keys.awaited_task(tasks.topics, state)
    if holder is not None:
        return f"{holder}, which has the same unique key {state.unique!r} and is {holder.status}"

    worker_count = _worker_count(tasks, state)
    if worker_count:
        return (
            f"its turn in the queue {state.queue_name!r}, whose workers ({worker_count}) are busy or wait for the store"
        )
    return f"a worker for the queue {state.queue_name!r}: is a worker running that queue?"


def _waiting_while_running(tasks: TaskStore, state: TaskState) -> str:
    worker = f"worker {state.worker_ids[-1]}"
    if _worker_count(tasks, state) == 0:
        return f"a worker for the queue {state.queue_name!r}, because {worker} has died or lost its connection"
    if state.is_canceled:
        return f"its code to stop in {worker}, because it was canceled"
    return f"its code to return in {worker}, or for the store to accept its outcome"


def _worker_count(tasks: TaskStore, state: TaskState) -> int | None:
    """Return how many workers read a task's queue, or None if that is unknown."""
    try:
        (group,) = tasks.store.admin.groups(tasks.prefix)
    except GroupNotFoundError:
        return 0
    except KafkaliteError:
        return None

    queue = (tasks.topics.queue_topic_name(state.queue_name, level_of(state)), 0)
    return len([member for member in group.members if queue in member.partitions])
