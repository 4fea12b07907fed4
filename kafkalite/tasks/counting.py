"""Counts the tasks of each status, and lists the running ones, at a cost that does not depend on the others.

A shared counter would make all commits conflict. So the counts come from numbers that the store maintains anyway:

    SUCCESSFUL    the offsets of that topic
    RUNNING       the tasks that `running` finds
    FAILED        the number of *markers* in the schedule of `failed`, without those of expired tasks
    READY         the end offset of `unfinished`, without the records that the other tasks have written there

A marker is a scheduled record that is due a century after its task has failed, and is canceled if that is retried.
Unlike a compacted topic, a schedule knows its size, is sorted by time, and keeps nothing of a removed record.

A task that succeeds at once writes three records to `unfinished`: READY, RUNNING and a tombstone. For each record that
deviates from this, as after a failure, the same commit appends one to the topic `tally`. So at all times:

    end of `unfinished` = READY + 2 * RUNNING + 3 * end of `successful` + end of `tally` + correction

`recount` finds the correction, which accounts for what others have written, such as an operator.
Until it has, the functions here read all tasks.
"""

from collections import Counter
from collections.abc import Iterator
from datetime import timedelta
from itertools import islice, takewhile
from typing import Any, Final, get_args

import msgspec

from kafkalite import ScheduledRecord, Transaction
from kafkalite.tasks.running import running_tasks
from kafkalite.tasks.state import EPOCH, MILLISECOND, Status, TaskState, now
from kafkalite.tasks.topics import TaskTopics

MARKER_DELAY: Final = timedelta(days=36_500)
MARKER_KEY: Final = b"marker"
RECORDS_BY_STATUS: Final[dict[Status, int]] = {"READY": 1, "RUNNING": 2, "SUCCESSFUL": 3, "FAILED": 0}
"""How many records of `unfinished` a task accounts for."""
BASELINE: Final = ("baseline",)
MAX_READS: Final = 3
"""How often `counts` tries to read its numbers between two commits."""
MARKERS_PER_COMMIT: Final = 1000


class Baseline(msgspec.Struct):
    """The result of `recount`. It is void once one of the topics has been deleted and created again."""

    correction: int
    topic_ids: list[str]


def record_change(topics: TaskTopics, tx: Transaction, previous: TaskState | None, state: TaskState) -> str | None:
    """Account for the record of `unfinished` with which a task gets a state. Return the id of its new marker."""
    written_count = 1
    if previous is not None:
        written_count += RECORDS_BY_STATUS[previous.status]
    for _ in range(written_count - RECORDS_BY_STATUS[state.status]):
        tx.send(topics.tally, b"", partition=0)

    if previous is not None and previous.marker_id is not None:
        tx.cancel(topics.results["FAILED"], previous.marker_id, missing_ok=True)
    if state.status != "FAILED":
        return None

    due = state.time + MARKER_DELAY
    return tx.send(topics.results["FAILED"], None, key=MARKER_KEY, partition=0, deliver_at=due).schedule_id


# Reading


def counts(topics: TaskTopics) -> dict[Status, int]:
    """Count the tasks of each status. While they change, the numbers can be off by a few."""
    correction = stored_correction(topics)
    if correction is None:
        return _count_by_reading(topics)

    for _ in range(MAX_READS):
        end_offsets = topics.states.end_offsets()
        running_count = len(running_tasks(topics))
        ready_count = _uncorrected_ready_count(topics, running_count) - correction
        if topics.states.end_offsets() == end_offsets:
            break

    return {
        "READY": max(0, ready_count),
        "RUNNING": running_count,
        "SUCCESSFUL": len(topics.result_offsets("SUCCESSFUL")),
        "FAILED": failed_count(topics),
    }


def running(topics: TaskTopics) -> list[TaskState]:
    """Return the RUNNING tasks."""
    if stored_correction(topics) is None:
        return [state for state in topics.all_unfinished() if state.status == "RUNNING"]
    return [task.state for task in running_tasks(topics)]


def stored_correction(topics: TaskTopics) -> int | None:
    """Return the correction that `recount` has found, or None if that must run first."""
    baseline = topics.entry(BASELINE, Baseline)
    if baseline is None or baseline.topic_ids != _topic_ids(topics):
        return None
    return baseline.correction


def _topic_ids(topics: TaskTopics) -> list[str]:
    return [topic.topic_id for topic in (topics.states, topics.running, topics.tally, *topics.results.values())]


def _uncorrected_ready_count(topics: TaskTopics, running_count: int) -> int:
    other_records = RECORDS_BY_STATUS["RUNNING"] * running_count
    other_records += RECORDS_BY_STATUS["SUCCESSFUL"] * topics.results["SUCCESSFUL"].end_offsets()[0]
    other_records += topics.tally.end_offsets()[0]
    return topics.states.end_offsets()[0] - other_records


def failed_count(topics: TaskTopics) -> int:
    """Count the FAILED tasks by their markers."""
    record_count = len(topics.result_offsets("FAILED"))
    if record_count == 0:
        return 0
    expired_count = sum(1 for _ in _expired_markers(topics, topics.result_ttl))
    marked_count = topics.results["FAILED"].scheduled_count() - expired_count
    # An operator may have deleted records.
    return max(0, min(marked_count, record_count))


def _expired_markers(topics: TaskTopics, ttl: timedelta) -> Iterator[ScheduledRecord[bytes, Any]]:
    last_due_ms = (now() - ttl + MARKER_DELAY - EPOCH) // MILLISECOND
    return takewhile(lambda marker: marker.deliver_at_ms <= last_due_ms, topics.results["FAILED"].scheduled())


def _count_by_reading(topics: TaskTopics) -> dict[Status, int]:
    totals = Counter(state.status for state in topics.all_unfinished())
    totals.update(state.status for state in topics.finished("FAILED"))
    totals["SUCCESSFUL"] = len(topics.result_offsets("SUCCESSFUL"))
    return {status: totals[status] for status in get_args(Status)}


# Maintenance


def recount(topics: TaskTopics) -> None:
    """Read all tasks, and update the correction, unless a task changes meanwhile. Each needs its slot or marker."""
    end_offsets = topics.states.end_offsets()
    totals = _count_by_reading(topics)
    running_count = len(running_tasks(topics))
    correction = _uncorrected_ready_count(topics, running_count) - totals["READY"]

    are_all_indexed = running_count == totals["RUNNING"] and failed_count(topics) >= totals["FAILED"]
    if topics.states.end_offsets() != end_offsets:
        return

    previous_correction = stored_correction(topics)
    with topics.store.transaction() as tx:
        if are_all_indexed and correction != previous_correction:
            topics.set_entry(tx, BASELINE, Baseline(correction, _topic_ids(topics)))
        elif not are_all_indexed and previous_correction is not None:
            topics.delete_entry(tx, BASELINE)


def remove_expired_markers(topics: TaskTopics) -> None:
    """Cancel the markers of the FAILED tasks that retention has removed."""
    markers = _expired_markers(topics, topics.retention())
    while page := list(islice(markers, MARKERS_PER_COMMIT)):
        with topics.store.transaction() as tx:
            for marker in page:
                tx.cancel(topics.results["FAILED"], marker.schedule_id, missing_ok=True)
