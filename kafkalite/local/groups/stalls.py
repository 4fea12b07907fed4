"""When a group is stalled. The command line, the console and the metrics all show the result of this one rule.

A *reader* is a member of a consumer group, or all members of a share group together. It is *active* when it moves an
offset or acknowledges a record, in any of its partitions, and when it gets its assignment. A partition is *stalled* if
a record has waited there for `STALL_MS`, and its reader has not been active for as long.

Repetition is no activity. A commit of the same offset, such as a pool's note about a retry, keeps the earlier commit's
time. Of a *series* of assignments, each within `STALL_MS` of the last, only the first counts: a consumer that keeps
crashing causes one.

So these are not stalled: a reader with an old backlog that it is working through, one that has just started, and one
that was idle until a record arrived just now. Nor is a partition without a reader. One hung member of a consumer group
is found although the others continue. One hung partition of a member is not, because it looks like a partition that
waits for its turn.

The store does not keep the time of an append, so a record waits from its own timestamp on.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from kafkalite.model import GroupPartition
from kafkalite.system import clock

STALL_MS: Final = 60_000
"""Well above the default interval of automatic commits, and below `max_poll_interval_ms`, which removes a member."""


class Activity(NamedTuple):
    """A partition, with what the rule needs to know about it. Times are in ms since the Unix epoch."""

    partition: GroupPartition
    reader: str | None
    waiting_since_ms: int | None
    """None if no record is ready to be processed."""
    committed_at_ms: int
    """When this partition's offset last moved, or a record was acknowledged there, or 0."""


def mark_stalled(activities: Sequence[Activity], assigned_at_ms: int) -> tuple[GroupPartition, ...]:
    """Return the partitions, with `stalled_since_ms` set in those that are stalled."""
    active_at_ms: dict[str | None, int] = {}
    for activity in activities:
        latest_ms = active_at_ms.get(activity.reader, assigned_at_ms)
        active_at_ms[activity.reader] = max(latest_ms, activity.committed_at_ms)

    now_ms = clock.now_ms()
    partitions = []
    for activity in activities:
        partition = activity.partition
        if activity.reader is not None and activity.waiting_since_ms is not None:
            since_ms = max(activity.waiting_since_ms, active_at_ms[activity.reader])
            if now_ms - since_ms >= STALL_MS:
                partition = partition._replace(stalled_since_ms=since_ms)
        partitions.append(partition)
    return tuple(partitions)
