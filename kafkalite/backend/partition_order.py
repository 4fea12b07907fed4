"""The order in which a new member of a group first visits its partitions.

A member reads its partitions in rotation, but the next member does not know where it stopped. In a fixed order, a job
that takes a few records and then exits would read only the first partition, for as long as that has a backlog.
"""

from collections.abc import Mapping
from random import Random


def initial_order[P](progress: Mapping[P, int]) -> list[P]:
    """Shuffle partitions, given the offset that the group has reached in each.

    The offsets are the seed. So each member that finishes a record changes its successor's order, no state is stored,
    and a program behaves the same each time it is tested. A group that has read nothing keeps the order of `progress`.
    """
    partitions = list(progress)
    seed = sum(progress.values())
    if seed and len(partitions) > 1:
        Random(seed).shuffle(partitions)  # noqa: S311  (not a secret)
    return partitions
