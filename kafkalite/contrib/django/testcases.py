"""Tasks under Django's `TestCase`, whose transactions never commit. Outside of one, nothing here has any effect."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from msgspec.structs import replace

from kafkalite.contrib.django.on_commit import CommitHook, PendingTask, databases_in_atomic


def store_pending_tasks() -> int:
    """Store the tasks that wait only for the transactions of a `TestCase`. Return their number."""
    hooks = [
        hook
        for database in _databases_in_test_case()
        for _savepoints, hook, _is_robust in database.run_on_commit
        if isinstance(hook, CommitHook)
    ]

    stored_count = 0
    for hook in hooks:
        if hook():
            stored_count += 1

        # A task that has finished during `setUpTestData` must be finished in the store of every test.
        is_in_class_setup = len(hook.database.atomic_blocks) == 1
        if is_in_class_setup:
            _keep_outcome(hook.task)
    return stored_count


def _keep_outcome(task: PendingTask) -> None:
    if task.stored_in is None or task.state.is_finished:
        return

    state = task.stored_in.get(task.state.id)
    if state is not None and state.is_finished:
        # Large arguments are not part of a stored state, and the next store will not have their record.
        task.state = replace(state, arguments=task.state.arguments)


@contextmanager
def containing_database_errors() -> Iterator[None]:
    """Keep a task's database error from breaking the transaction of the `TestCase` that runs it."""
    savepoints = {database: database.savepoint() for database in _databases_in_test_case()}
    try:
        yield
    except Exception:
        for database, savepoint in savepoints.items():
            if database.needs_rollback:
                database.set_rollback(False)
                database.savepoint_rollback(savepoint)
        raise


def _databases_in_test_case() -> list[Any]:
    return [database for database in databases_in_atomic() if database.atomic_blocks[-1]._from_testcase]
