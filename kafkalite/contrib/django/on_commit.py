"""Enqueuing on commit: a new task is stored once every database transaction that was open has committed.

Only this process knows a pending task. Django reports no rollback, but it drops the
`on_commit` hooks, and a finalizer notices that.
"""

import weakref
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final

from django import db

from kafkalite.api.framework import may_be_enclosed, refuse_inside_transaction
from kafkalite.contrib.django import compat
from kafkalite.contrib.django.stores import SharedStore
from kafkalite.runtime import mutex
from kafkalite.tasks import TaskState
from kafkalite.tasks.state import canceled
from kafkalite.tasks.task_store import TaskStore

_pending: Final[dict[str, "PendingTask"]] = {}


class PendingTask:
    """A new task on its way to the store. `result` and `sender` are for the signal `task_enqueued`."""

    def __init__(self, store: SharedStore, state: TaskState, result: Any, sender: type) -> None:
        self.store = store
        self.state = state
        self.stored_in: TaskStore | None = None
        """A task of `setUpTestData` outlives a test, and is stored again in the temporary store of the next one."""

        self._result = result
        self._sender = sender
        self._lock = mutex.Lock()
        self._awaited_databases: set[Any] = set()

    @property
    def is_stored(self) -> bool:
        """Whether the task was passed to the current store."""
        return self.stored_in is self.store.open()

    def store_after(self, databases: Collection[Any]) -> None:
        """Store the task once these databases have committed, or at once if there are none."""
        # The first test keeps an ordinary call inside `atomic()` from opening the store.
        if may_be_enclosed():
            refuse_inside_transaction(self.store.open().store, "enqueuing a Django task")

        if not databases:
            self._write()
            self._signal().send(self._sender, task_result=self._result)
            return

        _pending[self.state.id] = self
        self._awaited_databases.update(databases)
        for database in databases:
            hook = CommitHook(self, database)
            database.on_commit(hook)
            weakref.finalize(hook, self._on_hook_dropped, database)

    def on_commit(self, database: Any) -> bool:
        """Store the task if it has waited only for this database. Return whether this call did."""
        with self._lock:
            self._awaited_databases.discard(database)
            if self._awaited_databases or self.is_stored:
                return False
            self._write()

        # A receiver's exception would make Django drop the later hooks, with their tasks.
        self._signal().send_robust(self._sender, task_result=self._result)
        return True

    def cancel(self) -> bool:
        """Make the task FAILED, unless it has been stored or canceled. Return whether this call did."""
        with self._lock:
            if self.is_stored or self.state.is_finished:
                return False
            self.state = canceled(self.state)
            return True

    def _write(self) -> None:
        task_store = self.store.open()
        try:
            # What counts is whether a transaction of the store has enclosed the call of `enqueue`.
            with task_store.store.autocommit():
                if self.state.is_finished:
                    # The task was canceled while it was pending.
                    task_store.add_finished(self.state)
                else:
                    task_store.add(self.state)
        finally:
            # After an error too, only the store can say whether the task exists.
            self.stored_in = task_store

    def _signal(self) -> Any:
        return compat.api_of(self._result.task).signals.task_enqueued

    def _on_hook_dropped(self, database: Any) -> None:
        is_rolled_back = database in self._awaited_databases
        if is_rolled_back or not self._awaited_databases:
            _pending.pop(self.state.id, None)


@dataclass(eq=False)
class CommitHook:
    """The `on_commit` hook of one task on one database."""

    task: PendingTask
    database: Any

    def __call__(self) -> bool:
        """Report the commit, and return whether that has stored the task."""
        return self.task.on_commit(self.database)


def find_pending(store: SharedStore, task_id: str) -> PendingTask | None:
    """Return the task with this id if it still waits to be added to this store."""
    task = _pending.get(task_id)
    if task is None or task.store.key != store.key or task.is_stored:
        return None
    return task


def databases_in_atomic() -> list[Any]:
    """Return the databases that will run hooks on commit. Without `AUTOCOMMIT`, Django never does."""
    databases = db.connections.all(initialized_only=True)
    return [database for database in databases if database.atomic_blocks and database.settings_dict["AUTOCOMMIT"]]
