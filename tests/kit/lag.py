"""A stricter measure than `GroupInfo.lag`, which is also 0 for a group that has committed nothing."""

import kafkalite


def backlog(group: kafkalite.GroupInfo) -> int:
    """Return a group's lag, plus all offsets of the partitions without a committed offset."""
    return group.lag + sum(one.end - one.start for one in group.partitions if one.lag is None)
