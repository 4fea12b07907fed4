"""`TaskContext`: what a task can know about its attempt, and its transaction."""

from contextlib import AbstractContextManager, suppress
from typing import Final
from weakref import WeakSet

from kafkalite import KafkaliteError, Transaction
from kafkalite.api.framework import TaskReads, begin_for_task, finish_task_reads, reading_through
from kafkalite.errors import TransactionStateError
from kafkalite.runtime import mutex
from kafkalite.runtime.noop import do_nothing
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
        self._lock = mutex.Lock()
        self._transaction: Transaction | None = None
        self._has_ended = False
        self._reads: TaskReads | None = None

    @property
    def transaction(self) -> Transaction:
        """An open transaction that commits with the task's result, and is dropped if the task fails or is canceled.

        Do not commit it yourself. If a key that it has read changes, the task runs again without using up an attempt.
        It has no block, so the task can still write directly, for example to report its progress. Such writes of its
        own never make a key conflict.

        The task's other reads by key, such as `Topic.get`, also see what it has sent through this transaction. If it
        sends anything, the first read of each key is a precondition too. So is a scan or an SQL query of a topic that
        it sends to, which must come before those sends. The task must then not write to that topic directly.
        """
        with self._lock:
            if self._has_ended:
                raise TransactionStateError(
                    f"{self.state} has ended: use context.transaction only until the task's function returns"
                )
            if self._transaction is None:
                self._transaction = begin_for_task(self._tasks.transaction(), self._task_reads())
                task_transactions.add(self._transaction)
            return self._transaction

    def _task_reads(self) -> TaskReads:
        if self._reads is None:
            self._reads = TaskReads(self._transaction_unless_ended)
        return self._reads

    def _transaction_unless_ended(self) -> Transaction | None:
        with suppress(TransactionStateError):
            return self.transaction
        return None

    def _reading(self) -> AbstractContextManager[None]:
        """Return the block in which reads by key go through the transaction."""
        return reading_through(self._tasks.store, self._task_reads())

    def _has_outdated_reads(self) -> bool:
        if self._transaction is None:
            return False
        try:
            finish_task_reads(self._transaction)
            return self._transaction.has_outdated_reads()
        except KafkaliteError:
            return False

    def _close(self) -> None:
        self._has_ended = True
        if self._reads is not None:
            self._reads.transaction = do_nothing  # It refers to this object, which would be a cycle.
        if self._transaction is not None:
            self._transaction.close()
