"""`TaskContext`: what a task can know about its attempt, and its transaction."""

import threading
from typing import Final
from weakref import WeakSet

from kafkalite import KafkaliteError, Transaction
from kafkalite.api.framework import begin_without_block
from kafkalite.errors import TransactionStateError
from kafkalite.tasks.state import TaskState
from kafkalite.tasks.task_store import TaskStore

task_transactions: Final["WeakSet[Transaction]"] = WeakSet()
"""The transactions of running tasks, which are exempt from back pressure."""


class TaskContext:
    """The first argument of a task that has `takes_context=True`.

    Attributes:
        id: The task's id. It is the same in every attempt, so it can serve as an idempotency key.
        attempt: The number of this attempt, counted from 1. A run that used up no attempt does not increase it.
        state: The task's `TaskState` at the start of this attempt.
    """

    def __init__(self, tasks: TaskStore, state: TaskState) -> None:
        self.id = state.id
        self.attempt = state.failures + 1
        self.state = state
        self._tasks = tasks
        self._lock = threading.Lock()
        self._transaction: Transaction | None = None
        self._has_ended = False

    @property
    def transaction(self) -> Transaction:
        """An open transaction that commits with the task's result, and is dropped if the task fails or is canceled.

        Do not commit it yourself. If a key that it has read changes, the task runs again without using up an attempt.
        It has no block, so the task can still write directly, for example to report its progress.
        """
        with self._lock:
            if self._has_ended:
                raise TransactionStateError(
                    f"{self.state} has ended: use context.transaction only until the task's function returns"
                )
            if self._transaction is None:
                self._transaction = begin_without_block(self._tasks.transaction())
                task_transactions.add(self._transaction)
            return self._transaction

    def _has_outdated_reads(self) -> bool:
        try:
            return self._transaction is not None and self._transaction.has_outdated_reads()
        except KafkaliteError:
            return False

    def _close(self) -> None:
        self._has_ended = True
        if self._transaction is not None:
            self._transaction.close()
