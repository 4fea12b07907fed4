"""The rules of the in-sync replicas: who may lead, what is published, and when a leader may answer a read.

They use no clock, thread or connection. `Leader` and `ReplicationNode` call them, and so does the simulation in
`tests/default/replication/model.py`. The in-sync replicas change in this order:

- A replica that has caught up is first waited for, then added in etcd, and only once it has everything that the leader
  had when it took over.
- A lagging replica is first removed in etcd, and only then no longer waited for.

So the leader waits for every replica that could take over. A replica stops answering before it takes over, which makes
an answer from all of them a proof that nobody has.
"""

from collections.abc import Collection, Hashable, Sequence
from typing import NamedTuple

from kafkalite.replication.record import MIN_IN_SYNC
from kafkalite.storage.journal.segment import JournalEnd


class FollowerProgress(NamedTuple):
    """A follower's last answer: where its journal ends, and the leader's `round` when it sent the message."""

    copy: str
    position: int
    round: int = 0


class InSync:
    """What one leader knows in one epoch. Not thread-safe."""

    def __init__(self, me: str, in_sync: Sequence[str], end: JournalEnd, published: JournalEnd) -> None:
        self.me = me
        self.in_sync = in_sync
        """As in etcd's record."""
        self.waits_for = set(in_sync)
        self.end = end
        self.initial_end = end
        """The journal end that must be published before this leader accepts appends."""
        self.published = published
        self.followers: dict[Hashable, FollowerProgress] = {}
        """By address: a host that returns as another replica replaces the old one."""
        self.round = 0
        """Raised by each read that needs a proof of leadership."""
        self.round_in_etcd = 0
        """The round in which the last request began that found this leader in etcd."""

    def missing(self, position: int, since_round: int = 0) -> list[str]:
        """Return the replicas that are waited for, and have not acknowledged a position in this round or later."""
        done = {one.copy for one in self.followers.values() if one.position >= position and one.round >= since_round}
        return sorted(self.waits_for - done - {self.me})

    def _is_confirmed(self, position: int, since_round: int = 0) -> bool:
        return len(self.in_sync) >= MIN_IN_SYNC and not self.missing(position, since_round)

    def publish(self, end: JournalEnd) -> bool:
        """Publish up to `end`, which is on the leader's disk, if all required replicas have it; return whether so."""
        is_confirmed = self._is_confirmed(end.position)
        if is_confirmed:
            self.published = end
        return is_confirmed

    def is_leadership_verified(self, since_round: int) -> bool:
        """Return whether this leader has everything that any leader had published when a round began."""
        is_leader = self.round_in_etcd >= since_round or self._is_confirmed(0, since_round)
        return is_leader and self.published.position >= self.initial_end.position

    def has_lost_data(self, copy: str, position: int) -> bool:
        """Return whether a replica whose journal ends here lacks what it has acknowledged, and needs a new id."""
        return copy in self.in_sync and position < self.published.position

    def propose(self, caught_up: Collection[str], late: Collection[str]) -> list[str] | None:
        """Return the in-sync replicas to write to etcd; None if nothing has to be written."""
        wanted = list(self.in_sync)
        for copy, position, _ in self.followers.values():
            if copy in caught_up and copy not in wanted:
                self.waits_for.add(copy)
                if position >= max(self.published.position, self.initial_end.position):
                    wanted.append(copy)
        for copy in [copy for copy in wanted if copy in late]:
            if len(wanted) > MIN_IN_SYNC:
                wanted.remove(copy)
        is_held_up = any(copy in late for copy in self.waits_for - set(wanted))  # only a write ends that wait
        return wanted if is_held_up or wanted != list(self.in_sync) else None

    def adopt(self, in_sync: Sequence[str], addresses: Collection[Hashable], *, is_written: bool) -> None:
        """Continue with the record that etcd has. `is_written` says that it is the one that was just requested."""
        self.in_sync = in_sync
        self.followers = {address: one for address, one in self.followers.items() if address in addresses}
        if is_written:
            self.waits_for = set(in_sync)
        else:  # an earlier request of ours succeeded, or a host was replaced: wait for both sets
            self.waits_for |= set(in_sync)


def after_takeover(copy: str, leader: str, in_sync: Sequence[str]) -> Sequence[str] | None:
    """Return the in-sync replicas if a replica takes over from `leader`; None if it may not."""
    if copy not in in_sync:
        return None
    rest = [name for name in in_sync if name != leader or name == copy]
    return rest if len(rest) >= MIN_IN_SYNC else in_sync
