"""The rules of the in-sync replicas: who may lead and when, what is published, and when a leader may answer a read.

They use no clock, thread or connection. `Leader` and `ReplicationNode` call them, and so does the simulation in
`tests/unit/network/replication/model.py`. The in-sync replicas change in this order:

- A replica that has caught up is first waited for, then added in etcd, and only once it has everything that the leader
  had when it took over.
- A lagging replica is first removed in etcd, and only then no longer waited for.

So the leader waits for every replica that could take over. A replica stops answering before it takes over, which makes
an answer from all of them a proof that nobody has.
"""

import math
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import NamedTuple

from kafkalite.network.replication.record import MIN_IN_SYNC, LeadershipRecord, host_of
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

    def may_discard(self, host: str, intact: Collection[str]) -> bool:
        """Return whether a host may delete its store before it has a copy. `intact` are the undamaged hosts online."""
        is_needed = host in map(host_of, self.waits_for)
        return not is_needed and sum(host_of(copy) in intact for copy in self.in_sync) >= MIN_IN_SYNC

    def propose(self, caught_up: Collection[str], late: Collection[str]) -> list[str] | None:
        """Return the in-sync replicas to write to etcd; None if nothing has to be written."""
        wanted = list(self.in_sync)
        for copy, position, _ in self.followers.values():
            if copy in caught_up and copy not in wanted:
                self.waits_for.add(copy)
                if position >= max(self.published.position, self.initial_end.position):
                    wanted.append(copy)
        if len(rest := [copy for copy in wanted if copy not in late]) >= MIN_IN_SYNC:
            wanted = rest  # otherwise this leader may be the one that is cut off, and all should be able to take over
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


class LeaderWatch:
    """What a host hears from its leader, and when it tries to take over. Times are seconds on its own clock.

    A replica that misses its leader first asks the other hosts, as in Raft's pre-vote. Otherwise two replicas with a
    broken link between them would depose each other forever.
    """

    def __init__(self) -> None:
        self.epoch = 0
        self.dead_epoch = 0
        """The epoch whose leader's port refuses connections."""
        self._heard_at = self._silent_since = self._bytes_at = self._counts_from = -math.inf
        self._is_postponed = False

    def expect(self, epoch: int, now: float) -> None:
        """Begin to wait for the leader of an epoch."""
        self.epoch, self._heard_at, self._silent_since, self._is_postponed = epoch, -math.inf, now, False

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
        self.epoch, self.dead_epoch, self._bytes_at = epoch, 0, now
        if now >= self._counts_from:
            self._heard_at, self._silent_since, self._is_postponed = now, now, False

    def heard_epoch(self, now: float, timeout: float) -> int:
        """Return the answer to a pre-vote: the epoch whose leader this host hears, or 0."""
        return self.epoch if now - self._heard_at < timeout and self.epoch != self.dead_epoch else 0

    def is_silent(self, now: float, timeout: float) -> bool:
        """Return whether this host has waited for its leader for longer than the timeout."""
        return now - self._silent_since > timeout

    def is_due(self, copy: str, record: LeadershipRecord, now: float, timeout: float) -> bool:
        """Return whether a replica should begin a pre-vote."""
        if record.epoch > self.epoch:
            self.expect(record.epoch, now)
        is_dead = self.dead_epoch == record.epoch and not self._is_postponed
        return copy in record.in_sync and (is_dead or _is_vacant(copy, record) or self.is_silent(now, timeout))

    def wins(self, copy: str, record: LeadershipRecord, answers: Mapping[str, int], now: float) -> bool:
        """Return whether a replica takes over, given the `heard_epoch` of each other host that answered.

        Without an answer it could replicate to nobody, so it deposes no other host. A leader that answers only for
        itself gets one more timeout: this host may have been paused, but the leader may also be unable to connect.
        """
        hearing = {host for host, epoch in answers.items() if epoch >= record.epoch and not _is_vacant(copy, record)}
        if hearing == {host_of(record.leader)} and not self._is_postponed:
            self._silent_since, self._is_postponed = now, True
            return False
        return bool(answers or record.leader == copy) and not hearing - {host_of(record.leader)}


def _is_vacant(copy: str, record: LeadershipRecord) -> bool:
    """Return whether the record names this follower as the leader, or a host that was replaced."""
    return record.leader == copy or record.leader not in record.in_sync


def after_takeover(copy: str, leader: str, in_sync: Sequence[str]) -> Sequence[str] | None:
    """Return the in-sync replicas if a replica takes over from `leader`; None if it may not."""
    if copy not in in_sync:
        return None
    rest = [name for name in in_sync if name != leader or name == copy]
    return rest if len(rest) >= MIN_IN_SYNC else in_sync
