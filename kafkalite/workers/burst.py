"""Where a worker of a consumer group stops, with until="end".

It stays until the whole group has committed the pool's end offsets. Until then it may inherit partitions: from other
workers, from another pool, or from dead members whose sessions have yet to expire.
"""

import logging
from typing import Any, Final

from kafkalite.backend.protocols import Backend, Member
from kafkalite.model import TopicPartition
from kafkalite.runtime.log import plural
from kafkalite.system import clock
from kafkalite.system.backoff import Backoff
from kafkalite.workers.supervisor_link import SupervisorLink

CHECK_BACKOFF: Final = Backoff(initial=0.01, factor=1.5, maximum=0.5, jitter=0)
"""How often a worker that has reached its ends checks whether the other members have."""
PATIENT_CHECKS: Final = 20
"""After this many checks, the wait is unusually long."""


class Burst:
    """The ends of the pool's current lap, as one worker sees them."""

    def __init__(self, backend: Backend, link: SupervisorLink, pool_ends: dict[TopicPartition, int]) -> None:
        self._backend = backend
        self._link = link
        self._begin_lap(pool_ends)

    def _begin_lap(self, pool_ends: dict[TopicPartition, int]) -> None:
        self._pool_ends = pool_ends
        self._limits = dict(pool_ends)
        """How far this worker may read."""
        self._member_ends: dict[Any, int] | None = None
        """The ends when this worker looked them up, by the member's keys. They may be later than the pool's."""
        self._check_count = 0

    def ends(self, member: Member[Any]) -> dict[Any, int]:
        """Return the offsets at which the member stops reading. `limit` changes them in place."""
        if self._member_ends is None:
            self._member_ends = member.end_offsets()
        return self._member_ends

    def limit(self, member: Member[Any], partition: Any) -> bool:
        """Lower the end of a partition that has records to the pool's. Return whether it has changed."""
        ends = self._member_ends
        assert ends is not None
        topic, number = member.owned[partition]
        limit = self._limits.get(TopicPartition(topic.name, number), 0)
        if limit >= ends[partition]:
            return False
        ends[partition] = limit
        return True

    def is_over(self, member: Member[Any]) -> bool:
        """Return whether a worker that has reached its ends may exit. While others have not, this sleeps briefly."""
        unfinished = self._unfinished_partitions(member)
        if unfinished:
            self._check_count += 1
            if self._check_count == PATIENT_CHECKS:
                text = f"waiting for the other members of the group: {plural(len(unfinished), 'partition')} left"
                self._link.log(logging.INFO, text)
            clock.sleep(CHECK_BACKOFF.delay(self._check_count))
            self._member_ends = None
            return False

        # Compaction may have replaced unread records with later ones.
        next_ends = self._link.next_ends(self._pool_ends)
        if next_ends is None:
            return True
        self._begin_lap(next_ends)
        return False

    def _unfinished_partitions(self, member: Member[Any]) -> list[TopicPartition]:
        """Return the partitions in which the group has not committed the pool's end."""
        unfinished = set(self._pool_ends)
        if not unfinished:
            return []

        (group,) = self._backend.admin.groups([member.group_id])
        for info in group.partitions:
            name = TopicPartition(info.topic, info.partition)
            position = max(info.start, info.committed or 0)
            if info.lag == 0 or position >= min(info.end, self._pool_ends.get(name, 0)):
                unfinished.discard(name)
            elif info.owner == member.member_id and self._check_count >= PATIENT_CHECKS:
                # Only a later record can take the member's offset past a transaction's marker.
                self._limits[name] = info.end
        if not unfinished:
            return []

        existing_topics = self._backend.topics.names()
        return [name for name in unfinished if name.topic in existing_topics]
