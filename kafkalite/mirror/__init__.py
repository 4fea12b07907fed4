"""Mirror: copies topics and groups' offsets from one store or cluster to another, continuously and exactly once.

    from kafkalite.mirror import Mirror

    Mirror("shop.klite", "archive/").run(until="end")

One transaction in the target commits the copied records together with the progress of their partitions, which is stored
in the target's topic `kafkalite-mirror`. A mirror that was killed reads its progress and resumes. The transactional id
identifies the source and the mirror's name, so a second mirror with the same source, name and target fences the first.
"""

from kafkalite.mirror.mirror import Mirror, Status

__all__ = ["Mirror", "Status"]
