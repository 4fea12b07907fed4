"""The rules of the in-sync replicas: who may lead and when, what is published, and when a leader may answer a read.

They use no clock, thread or connection. `Leader` and `ReplicationNode` call them, and so does the simulation in
`tests/unit/network/replication/model.py`. The in-sync replicas change in this order:

- A replica that has caught up is first waited for, then added in etcd, and only once it has everything that the leader
  had when it took over.
- A lagging replica is first removed in etcd, and only then no longer waited for.

So the leader waits for every replica that could take over. A replica stops answering before it takes over, which makes
an answer from all of them a proof that nobody has.

A read that needs proof of leadership begins a new proof round.
"""

import math
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import NamedTuple

from kafkalite.network.replication.record import MIN_IN_SYNC, LeadershipRecord, host_of
from kafkalite.storage.journal.segment import JournalEnd


class FollowerProgress(NamedTuple):
    """A follower's last answer: where its journal ends, and the leader's `round` when it sent the message."""

    replica_id: str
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
        done = {
            follower.replica_id
            for follower in self.followers.values()
            if follower.position >= position and follower.round >= since_round
        }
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

    def has_lost_data(self, replica_id: str, position: int) -> bool:
        """Return whether a replica whose journal ends here lacks what it has acknowledged, and needs a new id."""
        return replica_id in self.in_sync and position < self.published.position

    def may_discard(self, host: str, intact: Collection[str]) -> bool:
        """Return whether a host may delete its store before it has a copy. `intact` are the undamaged hosts online."""
        if host in map(host_of, self.waits_for):
            return False
        intact_in_sync = [replica_id for replica_id in self.in_sync if host_of(replica_id) in intact]
        return len(intact_in_sync) >= MIN_IN_SYNC

    def propose(self, caught_up: Collection[str], late: Collection[str]) -> list[str] | None:
        """Return the in-sync replicas to write to etcd; None if nothing has to be written."""
        proposed = list(self.in_sync)
        for replica_id, position, _ in self.followers.values():
            if replica_id in caught_up and replica_id not in proposed:
                self.waits_for.add(replica_id)
                if position >= max(self.published.position, self.initial_end.position):
                    proposed.append(replica_id)

        # If too few would remain, this leader may be the one that is cut off, and all should be able to take over.
        punctual = [replica_id for replica_id in proposed if replica_id not in late]
        if len(punctual) >= MIN_IN_SYNC:
            proposed = punctual

        # Only a write ends the wait for a late replica, even if that replica never got into the record.
        is_held_up = any(replica_id in late for replica_id in self.waits_for - set(proposed))
        if is_held_up or proposed != list(self.in_sync):
            return proposed
        return None

    def adopt(self, in_sync: Sequence[str], addresses: Collection[Hashable], *, is_written: bool) -> None:
        """Continue with the record that etcd has. `is_written` says that it is the one that was just requested."""
        self.in_sync = in_sync
        self.followers = {address: progress for address, progress in self.followers.items() if address in addresses}
        if is_written:
            self.waits_for = set(in_sync)
        else:  # an earlier request of ours succeeded, or a host was replaced: wait for both sets
            self.waits_for |= set(in_sync)


class LeaderWatch:
    """What a host hears from its leader, and when it tries to take over. Times are seconds on its own clock.

    A replica that misses its leader first asks the other hosts, as in Raft's pre-vote. Otherwise two replicas with a
    broken link between them would depose each other forever.

    Several threads share a watch without a lock. No method makes a call between the assignments of one update, so that
    the interpreter does not switch threads there.
    """

    def __init__(self) -> None:
        self.epoch = 0
        self.dead_epoch = 0
        """The epoch whose leader's port refuses connections."""
        self._bytes_at = -math.inf
        """When bytes last arrived from the leader."""
        self._counts_from = -math.inf
        """From when such bytes count as hearing the leader; see `hear`."""
        self._heard_at = -math.inf
        self._silent_since = -math.inf
        self._is_postponed = False
        """Whether the leader has been given one more timeout; see `wins`."""

    def expect(self, epoch: int, now: float) -> None:
        """Begin to wait for the leader of an epoch."""
        self.epoch = epoch
        self._heard_at = -math.inf
        self._silent_since = now
        self._is_postponed = False

    def hear(self, epoch: int, now: float, timeout: float = math.inf) -> None:
        """Record bytes from a leader, unless it says that it needs etcd and cannot reach it.

        After a gap of half the timeout, they count only once they have kept arriving for as long. A leader whose link
        flaps is heard now and then, but commits nothing.
        """
        if epoch < self.epoch:
            return
        if epoch > self.epoch or self._heard_at == -math.inf:
            self._counts_from = now
        elif now - self._bytes_at > timeout / 2:
            self._counts_from = now + timeout / 2

        self.epoch = epoch
        self.dead_epoch = 0
        self._bytes_at = now
        if now >= self._counts_from:
            self._heard_at = now
            self._silent_since = now
            self._is_postponed = False

    def heard_epoch(self, now: float, timeout: float) -> int:
        """Return the answer to a pre-vote: the epoch whose leader this host hears, or 0."""
        return self.epoch if now - self._heard_at < timeout and self.epoch != self.dead_epoch else 0

    def is_silent(self, now: float, timeout: float) -> bool:
        """Return whether this host has waited for its leader for longer than the timeout."""
        return now - self._silent_since > timeout

    def is_due(self, replica_id: str, record: LeadershipRecord, now: float, timeout: float) -> bool:
        """Return whether a replica should begin a pre-vote."""
        if record.epoch > self.epoch:
            self.expect(record.epoch, now)
        is_dead = self.dead_epoch == record.epoch and not self._is_postponed
        return replica_id in record.in_sync and (
            is_dead or _is_vacant(replica_id, record) or self.is_silent(now, timeout)
        )

    def wins(self, replica_id: str, record: LeadershipRecord, answers: Mapping[str, int], now: float) -> bool:
        """Return whether a replica takes over, given the `heard_epoch` of each other host that answered.

        Without an answer it could replicate to nobody, so it deposes no other host. A leader that answers only for
        itself gets one more timeout: this host may have been paused, but the leader may also be unable to connect.
        """
        hearing = {
            host for host, epoch in answers.items() if epoch >= record.epoch and not _is_vacant(replica_id, record)
        }
        leader_host = host_of(record.leader)
        if hearing == {leader_host} and not self._is_postponed:
            self._silent_since = now
            self._is_postponed = True
            return False

        if not answers and record.leader != replica_id:
            return False
        return hearing <= {leader_host}


def _is_vacant(replica_id: str, record: LeadershipRecord) -> bool:
    """Return whether the record names this follower as the leader, or a host that was replaced."""
    return record.leader == replica_id or record.leader not in record.in_sync


def after_takeover(replica_id: str, leader: str, in_sync: Sequence[str]) -> Sequence[str] | None:
    """Return the in-sync replicas if a replica takes over from `leader`; None if it may not."""
    if replica_id not in in_sync:
        return None
    rest = [name for name in in_sync if name != leader or name == replica_id]
    return rest if len(rest) >= MIN_IN_SYNC else in_sync
