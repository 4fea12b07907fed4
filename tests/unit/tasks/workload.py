"""Random changes of tasks, with a model of their statuses."""

import random
from collections import Counter
from contextvars import Context
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, get_args

from kafkalite import Defer, DoNotRetry, RetryAfter
from kafkalite.tasks import TaskContext, TaskResult, Tasks, retention, running
from kafkalite.tasks.state import Status, now
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import DAY, LARGE_TEXT, declare, deliver, lose_worker, redeployed


@dataclass
class ModelTask:
    result: TaskResult[Any]
    status: Status
    changed_at: datetime
    is_own: bool = True
    """The tasks that the store had before are only canceled and retried, because their code is missing."""
    is_delayed: bool = False
    is_canceled: bool = False

    def become(self, status: Status) -> None:
        self.status = status
        self.changed_at = now()


class Workload:
    """Changes the tasks of a store, including those that it already has."""

    def __init__(self, app: Tasks, clock: ManualClock, seed: int) -> None:
        limits = {"max_lost_workers": 100, "max_blocked_time": timedelta(days=3000)}
        self.app = redeployed(app, **limits)
        self.old_code = redeployed(app, **limits)
        self.clock = clock
        self.random = random.Random(seed)
        self.ledger = app.store.topic("workload.ledger", key_index=True)
        self.job = declare(self.app, self.work, takes_context=True, retries=99, backoff=0)
        self.outcome = ""
        self.tasks = [
            ModelTask(app.get_result(state.id), state.status, state.time, is_own=False) for state in app.find()
        ]

    def run(self, step_count: int) -> None:
        """Compare the store with the model after each step."""
        weights = {
            self.enqueue: 8,
            self.attempt: 10,
            self.block: 2,
            self.start: 3,
            self.recover: 2,
            self.cancel: 3,
            self.retry: 3,
            self.expire: 1,
            self.evict: 1,
            self.maintain: 1,
        }
        for number, step in enumerate(self.random.choices(list(weights), list(weights.values()), k=step_count)):
            step()

            totals = Counter(task.status for task in self.tasks)
            running_ids = [task.result.id for task in self.tasks if task.status == "RUNNING"]
            label = f"step {number}, {step.__name__}"
            assert self.app.counts() == {status: totals[status] for status in get_args(Status)}, label
            assert sorted(state.id for state in self.app.find("RUNNING")) == sorted(running_ids), label

    def work(self, context: TaskContext, _text: str) -> None:
        errors = {"fail": DoNotRetry(), "retry": RetryAfter(0), "defer": Defer(0)}
        if self.outcome in errors:
            raise errors[self.outcome]

        if self.outcome == "cancel":
            self.app.task_store.cancel(context.id)
        elif self.outcome == "conflict":
            context.transaction.get(self.ledger, b"key")
            Context().run(self.ledger.append, b"changed", key=b"key")  # This stands for another writer.
            self.outcome = "return"

    def choose(self, *statuses: Status, is_runnable: bool = False) -> ModelTask | None:
        candidates = [task for task in self.tasks if task.status in statuses]
        if is_runnable:
            candidates = [task for task in candidates if task.is_own and not task.is_delayed]
        return self.random.choice(candidates) if candidates else None

    def deliver(self, app: Tasks, task: ModelTask) -> None:
        deliver(app, task.result, task.result.state.generation, count=self.random.choice([1, 2]))

    # Steps

    def enqueue(self) -> None:
        delay = self.random.choice([None, None, None, timedelta(days=1)])
        key = self.random.choice([None, None, self.random.randbytes(8).hex()])
        text = self.random.choice(["", LARGE_TEXT])
        job = self.job.using(run_after=delay, unique=key)

        result = job.enqueue(text)
        if key is not None:
            assert job.enqueue(text).id == result.id
        self.tasks.append(ModelTask(result, "READY", now(), is_delayed=delay is not None))

    def attempt(self) -> None:
        statuses: dict[str, Status] = {
            "return": "SUCCESSFUL",
            "conflict": "SUCCESSFUL",
            "fail": "FAILED",
            "cancel": "FAILED",
            "retry": "READY",
            "defer": "READY",
        }
        if task := self.choose("READY", is_runnable=True):
            self.outcome = self.random.choice(list(statuses))
            task.become(statuses[self.outcome])
            self.deliver(self.app, task)

    def block(self) -> None:
        if task := self.choose("READY", is_runnable=True):
            self.deliver(self.old_code, task)

    def start(self) -> None:
        if task := self.choose("READY", is_runnable=True):
            lose_worker(self.app, task.result)
            task.become("RUNNING")

    def recover(self) -> None:
        if task := self.choose("RUNNING"):
            self.deliver(self.app, task)
            task.become("FAILED" if task.is_canceled else "READY")

    def cancel(self) -> None:
        if task := self.choose("READY", "RUNNING"):
            assert task.result.cancel() != task.is_canceled
            task.is_canceled = True
            if task.status == "READY":
                task.become("FAILED")

    def retry(self) -> None:
        if task := self.choose("FAILED"):
            assert task.result.retry()
            task.become("READY")
            task.is_canceled = False
            task.is_delayed = False

    def expire(self) -> None:
        self.clock.suspend(4 * DAY)
        self.clock.advance(self.random.choice([0, 10]))

        oldest = now() - self.app.task_store.topics.result_ttl
        self.tasks = [task for task in self.tasks if task.status != "SUCCESSFUL" or task.changed_at > oldest]
        for task in self.tasks:
            task.is_delayed = False

    def evict(self) -> None:
        retention.make_room(self.app.task_store.topics)
        self.tasks = [task for task in self.tasks if task.status != "SUCCESSFUL"]

    def maintain(self) -> None:
        self.clock.suspend(61)  # This exceeds the compaction lag.
        self.app.store.compact()

        topics = self.app.task_store.topics
        running.remove_idle_keys(topics)
