"""Counts tasks by reading them. Metrics and the console, which ask repeatedly, read a limited number of records."""

from collections import Counter
from contextlib import suppress
from operator import attrgetter
from typing import Final, get_args

from kafkalite.errors import GroupNotFoundError, OffsetOutOfRangeError, StorePermissionError
from kafkalite.tasks.state import UNFINISHED, Status, TaskState, decode
from kafkalite.tasks.topics import TaskTopics, id_of

MAX_COUNTED: Final = 10_000
MAX_STATES_READ: Final = 30_000
"""Until compaction, a task leaves three records: its READY state, its RUNNING state and a tombstone."""


def counts(topics: TaskTopics) -> dict[Status, int]:
    """Count the tasks of each status. A successful task is exactly one record, so those need not be read."""
    totals = Counter(state.status for state in topics.all_unfinished())
    totals["FAILED"] += sum(1 for _ in topics.result_records("FAILED"))
    totals["SUCCESSFUL"] = len(topics.result_offsets("SUCCESSFUL"))
    return {status: totals[status] for status in get_args(Status)}


def capped_failed_count(topics: TaskTopics) -> tuple[int, bool]:
    """Count the FAILED tasks in the newest `MAX_COUNTED` failures and retries. Also return whether there are more.

    If there are, the count is a lower bound: a retry follows its failure, so no retried task is counted.
    """
    count = sum(1 for _ in topics.result_records("FAILED", max_records=MAX_COUNTED))
    is_capped = len(topics.result_offsets("FAILED")) > MAX_COUNTED
    return count, is_capped


def ready_tasks(topics: TaskTopics) -> list[TaskState] | None:
    """Return the READY tasks, newest first, or None if that takes more than `MAX_STATES_READ` records.

    `Topic.items` has no such limit, and also visits the finished tasks that compaction has not removed yet.
    """
    values = {}
    try:
        for read_count, record in enumerate(topics.states.read(0), 1):
            if read_count > MAX_STATES_READ:
                return None
            values[id_of(record)] = record.value
    except OffsetOutOfRangeError:  # The read cannot catch up with compaction.
        return None

    states = [decode(task_id, value, UNFINISHED) for task_id, value in values.items() if value is not None]
    ready = [state for state in states if state.status == "READY"]
    ready.sort(key=attrgetter("time"))
    return ready[::-1]


def estimated_backlog(topics: TaskTopics) -> int:
    """Estimate the unfinished tasks from the lengths of the queues, where a canceled task stays until its turn."""
    queues = topics.existing_queues()
    lengths = {queue.name: queue.end_offsets()[0] - queue.beginning_offsets()[0] for queue in queues}

    # Finished records are deleted with a delay, so the workers' lag is more accurate.
    with suppress(GroupNotFoundError, StorePermissionError):
        (group,) = topics.store.admin.groups(topics.prefix)
        for progress in group.partitions:
            if progress.partition == 0 and progress.lag is not None:
                lengths[progress.topic] = progress.lag

    return sum(lengths[queue.name] + queue.scheduled_count() for queue in queues)
