"""Counts tasks by reading them. Metrics and the console, which ask repeatedly, stop at `MAX_COUNTED`."""

from collections import Counter
from contextlib import suppress
from itertools import islice
from typing import Final, get_args

from kafkalite.errors import GroupNotFoundError, StorePermissionError
from kafkalite.tasks.state import Status
from kafkalite.tasks.topics import TaskTopics

MAX_COUNTED: Final = 10_000


def counts(topics: TaskTopics) -> dict[Status, int]:
    """Count the tasks of each status. A successful task is exactly one record, so those need not be read."""
    totals = Counter(state.status for state in topics.all_unfinished())
    totals.update(state.status for state in topics.finished("FAILED"))
    totals["SUCCESSFUL"] = len(topics.result_offsets("SUCCESSFUL"))
    return {status: totals[status] for status in get_args(Status)}


def capped_failed_count(topics: TaskTopics) -> tuple[int, bool]:
    """Count the FAILED tasks up to `MAX_COUNTED`. Also return whether there are more."""
    states = topics.finished("FAILED")
    count = sum(1 for _ in islice(states, MAX_COUNTED))
    has_more = next(states, None) is not None
    return count, has_more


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
