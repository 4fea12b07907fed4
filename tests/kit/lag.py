"""A stricter measure than `GroupInfo.lag`, which is also 0 for a group that has committed nothing."""

import kafkalite


def backlog(group: kafkalite.GroupInfo) -> int:
    """Return a group's lag, plus all offsets of the partitions without a committed offset."""
    uncommitted = [partition for partition in group.partitions if partition.lag is None]
    return group.lag + sum(partition.end - partition.start for partition in uncommitted)
