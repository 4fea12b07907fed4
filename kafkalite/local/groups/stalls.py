"""When a group is stalled. The command line, the console and the metrics all show the result of this one rule.

The rule treats each member of a consumer group as one reader, and likewise all members of a share group together. A
reader shows activity in a partition when it moves the offset or acknowledges a record there, and when it gets its
assignment. A partition is stalled if a record has waited there for `STALL_MS`, without such activity for as long.

In a share group, other members continue beside one that hangs. So a partition is also stalled if one member has held
a record of it for `STALL_MS`, whatever the others do.

Two waits do not count, which the offset's metadata helps to recognize (`wait_notes`, `retry_note`):

- A batch fills for `max_wait`.
- A partition waits for its turn while its reader works off a backlog in another one, whose records have themselves
  waited for half of `STALL_MS`. It has had its turn if its record has failed, or is in a slow call.

Repetition is no activity. A commit of the same offset, such as a pool's note about a retry, keeps the earlier commit's
time. Of a series of assignments, each within `STALL_MS` of the last, only the first counts: a consumer that keeps
crashing causes one.

So these are not stalled: a reader with an old backlog that it is working through, one that has just started, and one
that was idle until a record arrived just now. Nor is a partition without a reader.

The store does not keep the time of an append, so a record waits from its own timestamp on.
"""

from collections.abc import Callable, Sequence
from functools import cache
from typing import Final, NamedTuple

from kafkalite.backend import wait_notes
from kafkalite.model import GroupPartition
from kafkalite.system import clock

STALL_MS: Final = 60_000
"""Well above the default interval of automatic commits."""


class Activity(NamedTuple):
    """A partition, with what the rule needs to know about it. Times are in ms since the Unix epoch."""

    partition: GroupPartition
    reader: str | None
    waiting_since_ms: int | None
    """None if no record is ready to be processed."""
    committed_at_ms: int
    """When this partition's offset last moved, or a record was acknowledged there, or 0."""
    holder: str | None = None
    """In a share group, the member that has held a record of the partition for longest."""
    held_since_ms: int = 0


FinishedTimestamp = Callable[[GroupPartition], int | None]
"""Reads the timestamp of the last record before a partition's committed offset, or of the next one if that is gone."""


def mark_stalled(
    activities: Sequence[Activity], assigned_at_ms: int, finished_timestamp: FinishedTimestamp
) -> tuple[GroupPartition, ...]:
    """Return the partitions, with `stalled_since_ms` set in those that are stalled.

    If the cause is a record that a member of a share group holds, that member becomes the partition's `owner`.
    """
    latest_start_ms = clock.now_ms() - STALL_MS

    @cache
    def busy_at_ms(reader: str) -> int:
        """Return when a reader last made progress in a backlog, or 0."""
        own_activities = [activity for activity in activities if activity.reader == reader and activity.committed_at_ms]
        for activity in sorted(own_activities, key=lambda activity: activity.committed_at_ms, reverse=True):
            timestamp_ms = finished_timestamp(activity.partition)
            if timestamp_ms is not None and activity.committed_at_ms - timestamp_ms >= STALL_MS / 2:
                return activity.committed_at_ms
        return 0

    def stalled_since_ms(activity: Activity) -> int | None:
        if activity.reader is None or activity.waiting_since_ms is None:
            return None
        partition = activity.partition
        since_ms = max(activity.waiting_since_ms, activity.committed_at_ms, assigned_at_ms)
        since_ms += wait_notes.fill_ms(partition.metadata)

        if since_ms <= latest_start_ms and partition.error is None:
            turn_at_ms = busy_at_ms(activity.reader)
            running_since_ms = wait_notes.running_since_ms(partition.metadata)
            if running_since_ms is not None:
                turn_at_ms = min(turn_at_ms, running_since_ms)
            since_ms = max(since_ms, turn_at_ms)
        return since_ms if since_ms <= latest_start_ms else None

    def marked(activity: Activity) -> GroupPartition:
        since_ms = stalled_since_ms(activity)
        if activity.holder is None or activity.held_since_ms > latest_start_ms:
            if since_ms is None:
                return activity.partition
            return activity.partition._replace(stalled_since_ms=since_ms)
        if since_ms is None or activity.held_since_ms < since_ms:
            since_ms = activity.held_since_ms
        return activity.partition._replace(stalled_since_ms=since_ms, owner=activity.holder)

    return tuple(map(marked, activities))
