"""A model of the replication rules, run in random order and without time.

Requests to etcd arrive late, twice or never, and their answers are lost. Hosts restart, lose their disks or are set
back to an older copy. etcd loses its data, and `recover` lets the hosts continue. After each step two things must hold:
every replica that etcd names as in sync has all that was published, and what was published never changes.

An operator can break both with `recover --force`. Even then, no host loses what it has published (rule 7). And once an
isolated leader's timeout has passed, it no longer answers as leader (rule 8).

An operator replaces hosts by empty ones at new addresses, while the old ones keep running. After that, too, what is
published is on two of the current hosts, unless they lost their disks: the old machines may be erased (rule 9).

A read that a leader answers has all that was published when it began (rule 10).

`TimedWorld` continues such a world with time, and checks progress instead (rule 12).

Leaders and takeovers run the product's code, `kafkalite.network.replication.in_sync`. `broken` names a rule that the
world breaks, mostly by changing what that code has decided: an invariant must then fail, or the model would prove
nothing.
"""

import itertools
import random
from dataclasses import dataclass, field, replace
from typing import Any

from kafkalite.network.replication.in_sync import FollowerProgress, InSync, LeaderWatch, after_takeover
from kafkalite.network.replication.record import LeadershipRecord
from kafkalite.storage.journal.segment import JournalEnd

MIN_IN_SYNC = 2
MAX_MACHINES = 5
SCENARIOS = ("", "founding", "", "force", "", "isolation", "replacement")
"""What may happen in a world besides the usual failures. Together, these would leave too few commits."""
ReplicaId = str
"""A host's number, a colon, and a random name of its replica."""


@dataclass(frozen=True)
class Record:
    """What etcd holds."""

    epoch: int
    leader: ReplicaId
    term: float
    in_sync: frozenset[ReplicaId]
    nonce: float = 0
    machines: tuple[int, ...] = (0, 1, 2)
    """The numbers of the current hosts: their addresses."""


@dataclass
class Host:
    number: int
    replica_id: ReplicaId
    log: list[Any] = field(default_factory=lambda: ["start"])
    epoch: int = 0
    """The highest that it has promised to take part in."""
    published: int = 1
    has_lost_disk: bool = False
    """Whether it lacks something since then."""
    is_isolated: bool = False
    """Whether it reaches neither etcd nor another host."""
    role: str = "follower"
    term: float = 0
    session: tuple[int, float, float] | None = None
    """As a follower: the leader's number and term, and the connection."""
    asked: float | None = None
    """The nonce of its last request to etcd."""
    record: Record | None = None
    revision: int = 0
    rules: InSync = field(default_factory=lambda: InSync("", (), JournalEnd(0, 0), JournalEnd(0, 0)))
    sessions: dict[int, tuple[float, ReplicaId]] = field(default_factory=dict)
    """As a leader: the connection to each other host, and its replica."""
    reads: list[tuple[int, int]] = field(default_factory=list)
    """As a leader: the round of each unanswered read, and how much was published when it began."""

    def restart(self, draw: random.Random) -> None:
        self.role = "follower"
        self.term = draw.random()
        self.session = None
        self.asked = None


class World:
    """Three hosts and etcd. `step` does one thing that may happen."""

    def __init__(self, draw: random.Random, broken: str = "", scenario: str = "") -> None:
        self.draw = draw
        self.broken = broken
        self.scenario = scenario

        self.hosts = [Host(number, f"{number}:0", term=draw.random()) for number in range(3)]
        members = draw.sample([host.replica_id for host in self.hosts], draw.randint(MIN_IN_SYNC, 3))
        self.record = Record(0, "", 0, frozenset(members))

        self.revision = 1
        self.requests: list[tuple[int, Record, int, float]] = []
        self.answers: list[tuple[int, float, float, bool, Record, int]] = []
        self.acks: list[tuple[int, int, float, int, int]] = []
        self.published: list[Any] = ["start"]
        self.appended = 0
        self.tails: dict[int, tuple[int, int, ReplicaId]] = {}
        """While etcd has no data: the epoch and the length of the journal, of each host that knows of the recovery."""

        self.calm = draw.choice((0.04, 0.2, 1))
        """How seldom hosts fail."""
        self.etcd_losses = draw.choice((0, 0, 4))
        """How often etcd loses its data."""
        self.is_forced = False
        """Whether an operator has let a replica lead that may lack records."""
        self.has_lost_disks = False

        if scenario == "replacement":
            self.etcd_losses = 0
        if scenario == "founding":
            self.record = Record(0, "", 0, frozenset())
            self.etcd_losses = 1

    def step(self) -> None:
        """One event, for one host and perhaps another, and what must hold after it."""
        host = self.draw.choice(self.hosts)
        other = self.draw.choice(self.hosts)
        events = (
            (8, self.etcd_takes_a_request), (6, self.an_answer_comes), (4, self.take_over), (11, self.meet),
            (20, self.follow), (18, self.an_ack_comes), (12, self.publish), (10, self.append), (7, self.manage),
            (5, self.read), (2, self.fail), (1, self.lose_disk), (self.etcd_losses, self.etcd_loses_its_data),
            (3 * self.etcd_losses, self.recover), (8 * (self.scenario == "founding"), self.found),
            (0.5 * (self.scenario == "force"), self.force), (2 * (self.scenario == "isolation"), self.isolate),
            (8 * (self.scenario == "isolation"), self.time_out), (2 * (self.scenario == "replacement"), self.replace),
        )  # fmt: skip
        (event,) = self.draw.choices([event for _, event in events], [weight for weight, _ in events])
        event(host, other)
        self.check()

    def check(self) -> None:
        for replica in self.hosts:
            assert len(replica.log) >= replica.published, "a copy lost what it had published"
            if replica.replica_id in self.record.in_sync and not self.is_forced:
                assert replica.log[: len(self.published)] == self.published, "in sync, and lacks what was published"
        if self.scenario == "replacement" and not self.has_lost_disks:
            logs = [self.hosts[number].log[: len(self.published)] for number in self.record.machines]
            assert logs.count(self.published) >= MIN_IN_SYNC, "what was published depends on a replaced host"

    # etcd

    def ask(self, host: Host, record: Record) -> None:
        host.asked = nonce = self.draw.random()
        if not host.is_isolated:
            self.requests.append((host.revision, replace(record, nonce=nonce), host.number, host.term))

    def etcd_takes_a_request(self, *_: Host) -> None:
        if not self.requests:
            return
        number = self.draw.randrange(len(self.requests))
        revision, record, host, term = self.requests[number]
        if self.draw.random() < 0.8:  # else it comes once more
            del self.requests[number]
        if self.draw.random() < 0.1:
            return
        if revision == self.revision:
            self.record = record
            self.revision += 1
        if self.draw.random() < 0.8:
            is_written = self.record.nonce == record.nonce
            self.answers.append((host, term, record.nonce, is_written, self.record, self.revision))

    def an_answer_comes(self, *_: Host) -> None:
        if not self.answers:
            return

        number, term, nonce, is_written, record, revision = self.answers.pop(self.draw.randrange(len(self.answers)))
        host = self.hosts[number]
        if (host.term, host.asked) != (term, nonce):
            return

        host.asked = None
        if host.role == "candidate":
            host.role = "follower"
            if is_written:
                host.role = "leader"
                host.epoch = record.epoch
                host.sessions = {}
                host.reads = []
                host.log.append((record.epoch, "begins"))
                host.rules = InSync(host.replica_id, (), JournalEnd(len(host.log), 0), JournalEnd(host.published, 0))
        elif not is_written and record.term != host.term:
            host.restart(self.draw)

        if host.role == "leader":
            host.record = record
            host.revision = revision
            if self.broken != "adds a replaced host":
                host.sessions = {
                    number: session for number, session in host.sessions.items() if number in record.machines
                }
            addresses = host.sessions if self.broken == "adds a replaced host" else record.machines
            host.rules.adopt(sorted(record.in_sync), addresses, is_written=is_written)

    def etcd_loses_its_data(self, *_: Host) -> None:
        if self.draw.random() < 0.2:
            self.record = Record(0, "", 0, frozenset())
            self.revision += 1
            self.tails = {}
            if self.scenario == "founding" and self.draw.random() < 0.5:  # its data was on the same disk
                self.set_back(self.hosts[0])

    def recover(self, host: Host, missing: Host) -> None:
        """One step of `kafkalite cluster recover`, which does not reach one of the hosts."""
        if self.record.in_sync:
            return

        if not self.record.epoch or self.draw.random() < 0.05:
            epoch = max(replica.epoch for replica in self.hosts if replica is not missing)
            record = Record(max(epoch, self.record.epoch) + 1000, "", 0, frozenset())
            self.tails = {}
        elif host.epoch <= self.record.epoch and host is not missing:
            if self.broken != "hosts continue with an old leader during a recovery":
                host.restart(self.draw)
                host.epoch = self.record.epoch
            self.tails[host.number] = host.log[-1][0] if len(host.log) > 1 else 0, len(host.log), host.replica_id
            return
        else:
            needed = 1 if self.broken == "recovers without two hosts" else len(self.hosts) - MIN_IN_SYNC + 1
            if sum(not self.hosts[number].has_lost_disk for number in self.tails) < needed:
                return
            is_longest = self.broken == "recovers the longest journal"
            replica_id = max(self.tails.values(), key=lambda tail: tail[1] if is_longest else tail[:2])[2]
            record = replace(self.record, in_sync=frozenset([replica_id]))

        self.record = record
        self.revision += 1

    def force(self, host: Host, _: Host) -> None:
        """`recover --force`, or an etcd that is restored from a backup: any replica may be the next leader."""
        epoch = max(self.record.epoch, *(replica.epoch for replica in self.hosts)) + 1000
        self.record = Record(epoch, "", 0, frozenset([host.replica_id]))
        self.revision += 1
        self.is_forced = True

    def replace(self, old: Host, _: Host) -> None:
        """`kafkalite cluster replace`. The old host knows nothing of it."""
        record = self.record
        new = len(self.hosts)
        rest = frozenset(replica_id for replica_id in record.in_sync if not replica_id.startswith(f"{old.number}:"))
        is_needed = len(rest) < MIN_IN_SYNC and self.broken != "replaces a host that is needed"
        if old.number not in record.machines or is_needed or new > MAX_MACHINES - 1:
            return
        self.hosts.append(Host(new, f"{new}:0", term=self.draw.random()))
        machines = tuple(new if number == old.number else number for number in record.machines)
        in_sync = record.in_sync if self.broken == "a replaced host stays in sync" else rest
        self.record = replace(record, in_sync=in_sync, machines=machines, nonce=self.draw.random())
        self.revision += 1

    # Leading

    def found(self, *_: Host) -> None:
        """The first host founds a cluster if etcd has none, and no host has an epoch."""
        host = self.hosts[0]
        has_epochs = any(replica.epoch for replica in self.hosts)
        if self.record.epoch or self.record.in_sync or host.epoch or host.role != "follower":
            return
        if not has_epochs and len(self.published) > 1:  # all disks were lost: no rule can help
            return
        if not has_epochs or self.broken == "founds a cluster without asking its peers":
            host.role = "candidate"
            host.revision = self.revision
            self.ask(host, Record(1, host.replica_id, host.term, frozenset([host.replica_id])))

    def time_out(self, host: Host, _: Host) -> None:
        """A few seconds pass, in which a leader tries to reach etcd and its followers."""
        stays = self.broken == "an idle leader stays" and host.published == len(host.log)
        steps_down = not stays if host.is_isolated else self.record.epoch > host.epoch
        if host.role == "leader" and steps_down:
            host.restart(self.draw)
        assert host.role != "leader" or host.epoch >= self.record.epoch, "a deposed leader keeps its clients"

    def take_over(self, host: Host, _: Host) -> None:
        """Whenever a replica thinks so: no rule depends on time."""
        if self.draw.random() < self.calm or all(replica.role != "leader" for replica in self.hosts):
            self.stand(host)

    def stand(self, host: Host) -> None:
        record = self.record
        allowed = record.in_sync | {host.replica_id} if self.broken == "anybody may lead" else record.in_sync
        rest = after_takeover(host.replica_id, record.leader, sorted(allowed))
        if host.role == "follower" and rest is not None and record.epoch >= host.epoch:
            in_sync = frozenset(rest)
            host.session = None
            host.role = "candidate"
            host.revision = self.revision
            self.ask(
                host, replace(record, epoch=record.epoch + 1, leader=host.replica_id, term=host.term, in_sync=in_sync)
            )

    def meet(self, host: Host, other: Host) -> None:
        """A leader connects to another host, which cuts its journal where they differ."""
        if host.role != "leader" or host is other or other.role == "candidate" or host.record is None:
            return
        if host.is_isolated or other.is_isolated or other.number not in host.record.machines:
            return
        if host.record.epoch < other.epoch:
            host.role = "follower" if self.draw.random() < 0.5 else host.role
            return

        other.role = "follower"
        other.epoch = host.record.epoch

        # The journals agree up to the first entry in which they differ.
        pairs = zip(host.log, other.log, strict=False)
        common = next(
            (at for at, (first_entry, second_entry) in enumerate(pairs) if first_entry != second_entry),
            min(len(host.log), len(other.log)),
        )
        if self.broken == "a follower cuts to what it knows as published":
            common = min(common, other.published)
        if common < other.published and self.broken != "replaces a copy that is ahead":
            assert self.is_forced, "a leader lacks what was published"
            other.restart(self.draw)
            return
        if host.rules.has_lost_data(other.replica_id, common):
            other.replica_id = f"{other.number}:{self.draw.random()}"

        del other.log[common:]
        session = self.draw.random()
        other.session = host.number, host.term, session
        host.sessions[other.number] = session, other.replica_id
        host.rules.followers[other.number] = FollowerProgress(other.replica_id, common)

    def follow(self, host: Host, _: Host) -> None:
        """A follower gets some of the journal. Its answer is on the way."""
        if host.session is None:
            return
        number, term, session = host.session
        leader = self.hosts[number]
        peer = None if host.is_isolated or leader.is_isolated else leader.sessions.get(host.number)
        if leader.role == "leader" and leader.term == term and peer and peer[0] == session:
            host.log += leader.log[len(host.log) :][: self.draw.choice((1, 2, 9))]
            host.published = max(host.published, min(len(host.log), leader.published))
            host.has_lost_disk = host.has_lost_disk and len(host.log) < len(self.published)
            self.acks.append((number, host.number, session, len(host.log), leader.rules.round))

    def an_ack_comes(self, *_: Host) -> None:
        if self.acks:
            number, other, session, end, began = self.acks.pop(self.draw.randrange(len(self.acks)))
            leader = self.hosts[number]
            current, replica_id = leader.sessions.get(other, (None, ""))
            if leader.role == "leader" and current == session:
                leader.rules.followers[other] = max(
                    leader.rules.followers[other], FollowerProgress(replica_id, end, began)
                )

    def append(self, host: Host, _: Host) -> None:
        if host.role == "leader" and host.published >= host.rules.initial_end.position:
            self.appended += 1
            host.log.append((host.epoch, self.appended))

    def publish(self, host: Host, _: Host) -> None:
        first = max(host.published + 1, host.rules.initial_end.position)
        ends = range(len(host.log), first - 1, -1) if host.role == "leader" else ()
        if end := next((end for end in ends if host.rules.publish(JournalEnd(end, 0))), 0):
            is_same = self.published[:end] == host.log[: min(end, len(self.published))]
            assert is_same or self.is_forced, "published bytes changed"
            host.published = end
            self.published += host.log[len(self.published) : end]
            if not self.has_lost_disks:
                assert sum(replica.log[:end] == host.log[:end] for replica in self.hosts) >= MIN_IN_SYNC, (
                    "on one host only"
                )

    def read(self, host: Host, _: Host) -> None:
        """The leader answers the reads that it may, and gets another one. Sometimes it also asks etcd."""
        if host.role != "leader":
            return
        rules = host.rules
        for began, published in host.reads:
            if (
                rules.is_leadership_verified(0 if self.broken == "reads without a proof" else began)
                and not self.is_forced
            ):
                assert host.published >= published, "a stale read"
        host.reads = [
            pending_read for pending_read in host.reads[-3:] if not rules.is_leadership_verified(pending_read[0])
        ]
        rules.round += 1
        host.reads.append((rules.round, len(self.published)))
        if self.draw.random() < 0.3 and self.record.term == host.term:
            rules.round_in_etcd = rules.round

    def manage(self, host: Host, _: Host) -> None:
        """Any replica may seem late, or to have caught up."""
        if host.role != "leader" or host.record is None:
            return
        rules = host.rules
        initial_end = host.rules.initial_end
        before = set(host.rules.waits_for)
        late = [replica_id for replica_id in sorted(before - {host.replica_id}) if self.draw.random() < 0.3]
        caught_up = [
            replica_id
            for _, replica_id in host.sessions.values()
            if replica_id not in late and self.draw.random() < 0.6
        ]
        if self.broken == "adds without what it found":
            rules.initial_end = rules.published
        proposal = rules.propose(caught_up, late)
        rules.initial_end = initial_end
        if self.broken == "adds before it waits":
            rules.waits_for = before
        if proposal is not None:
            if self.broken == "stops waiting before etcd knows":
                rules.waits_for &= set(proposal)
            self.ask(host, replace(host.record, in_sync=frozenset(proposal)))

    # Failing

    def fail(self, host: Host, _: Host) -> None:
        if self.draw.random() < self.calm:
            host.restart(self.draw)

    def isolate(self, host: Host, _: Host) -> None:
        host.is_isolated = self.draw.random() < 0.3

    def lose_disk(self, host: Host, _: Host) -> None:
        """The host comes back with an older copy, or an empty one."""
        if self.draw.random() < 0.3 * self.calm:
            self.set_back(host)

    def set_back(self, host: Host) -> None:
        host.restart(self.draw)
        host.has_lost_disk = self.has_lost_disks = True
        self.tails.pop(host.number, None)
        del host.log[self.draw.randrange(1, len(host.log) + 1) :]
        host.epoch = self.draw.choice((0, host.epoch))
        host.published = 1
        if self.broken != "an older copy keeps its name":
            host.replica_id = f"{host.number}:{self.draw.random()}"


TICK_SECONDS = 0.25
REPLICA_TIMEOUT = 2.0
LEADER_TIMEOUT = 3.0
COPY_SECONDS = 8.0
"""How long a replica that is not in sync needs to catch up. It starts again with each new leader."""
MAX_PAUSE_SECONDS = 15.0


class TimedWorld(World):
    """A world whose random faults have ended, except for broken links. Each host's clock has its own offset and rate.

    If two hosts are connected, and one of them is in sync and reaches etcd, appends must resume in a bounded time.
    """

    def settle(self) -> bool:
        """Break some links, and let time pass; return whether progress was required."""
        draw = self.draw
        numbers = range(len(self.hosts))
        pairs = list(itertools.permutations(numbers, 2))
        now = 0.0

        self.connects = {pair for pair in pairs if draw.random() < 0.7}
        """Who can connect to whom: a firewall may allow only one direction."""
        if draw.random() < 0.5:  # one broken link, or one host that is cut off
            broken = draw.sample(numbers, draw.randint(1, 2))
            self.connects = {pair for pair in pairs if not set(broken) <= set(pair)}
        self.reach_etcd = {number for number in numbers if draw.random() < 0.85}

        self.watches = [LeaderWatch() for _ in numbers]
        self.heard_at: dict[tuple[float, int, ReplicaId], float] = {}
        self.copying_since: dict[tuple[int, int], float] = {}
        self.need_copy = {host.number for host in self.hosts if host.replica_id not in self.record.in_sync}
        self.blocked: set[int] = set()
        self.began: dict[tuple[float, int], float] = {}
        rates = [draw.uniform(0.9, 1.1) for _ in numbers]
        self.clock = lambda host: 1000 * host.number + rates[host.number] * now

        self.requests = []
        self.answers = []
        self.acks = []
        for host in self.hosts:
            if host.role == "candidate":
                host.restart(draw)

        # Progress is required only if an in-sync host reaches etcd and has a link to another host in both directions.
        able = {host.number for host in self.hosts if host.replica_id in self.record.in_sync} & self.reach_etcd
        if not any(first in able and (second, first) in self.connects for first, second in self.connects):
            return False

        limit = MAX_PAUSE_SECONDS + COPY_SECONDS * len(self.need_copy)
        last_append = 0.0
        while now < 2 * limit:
            now += TICK_SECONDS
            before = len(self.published)
            for host in draw.sample(self.hosts, len(self.hosts)):
                (self.lead if host.role == "leader" else self.watch)(host, now)
                self.check()
            if len(self.published) > before and self.published[-1][1] != "begins":
                last_append = now
            assert now - last_append < limit, "a connected majority accepts no appends"
        return True

    def call_etcd(self, host: Host) -> None:
        """Answer a host's request, unless it does not reach etcd."""
        while self.requests and host.number in self.reach_etcd:
            revision, record, number, term = self.requests.pop()
            if revision == self.revision:
                self.record = record
                self.revision += 1
            self.answers.append((number, term, record.nonce, self.record is record, self.record, self.revision))
            self.an_answer_comes()
        self.requests.clear()

    def heard_epoch(self, host: Host) -> int:
        if host.role == "leader":
            return 0 if host.number in self.blocked else host.epoch
        return self.watches[host.number].heard_epoch(self.clock(host), LEADER_TIMEOUT)

    def watch(self, host: Host, _: float) -> None:
        watch = self.watches[host.number]
        now = self.clock(host)
        record = LeadershipRecord(self.record.epoch, self.record.leader, sorted(self.record.in_sync), "", "")
        if host.number not in self.reach_etcd or not watch.is_due(host.replica_id, record, now, LEADER_TIMEOUT):
            return
        answers = {
            str(peer.number): self.heard_epoch(peer)
            for peer in self.hosts
            if (host.number, peer.number) in self.connects
        }
        if self.broken == "takes over without an answer":
            answers.setdefault("nobody", 0)
        if self.broken == "ignores a host that hears the leader":
            answers = dict.fromkeys(answers, 0)
        if watch.wins(host.replica_id, record, answers, now):
            self.stand(host)
            self.call_etcd(host)

    def lead(self, host: Host, now: float) -> None:
        began = self.began.setdefault((host.term, host.epoch), now)
        if host.number in self.reach_etcd and self.record.epoch > host.epoch:
            host.restart(self.draw)
            return

        if host.published == len(host.log):
            self.append(host, host)
        for other in self.hosts:
            if (
                (host.number, other.number) in self.connects
                and host.role == "leader"
                and self.replicate(host, other, now)
            ):
                self.heard_at[host.term, host.epoch, other.replica_id] = now

        # Replication may have deposed this leader.
        if host.role != "leader" or host.record is None:
            return
        rules = host.rules
        silence = {
            replica_id: now - self.heard_at.get((host.term, host.epoch, replica_id), began)
            for replica_id in rules.waits_for
        }
        late = [
            replica_id
            for replica_id, seconds in silence.items()
            if seconds > REPLICA_TIMEOUT and replica_id != host.replica_id
        ]
        caught_up = [
            peer.replica_id for peer in self.hosts if self.heard_at.get((host.term, host.epoch, peer.replica_id)) == now
        ]
        proposal = rules.propose(caught_up, late)

        self.blocked.discard(host.number)
        if proposal is not None:
            self.ask(host, replace(host.record, in_sync=frozenset(proposal)))
            self.call_etcd(host)
            if late and host.number not in self.reach_etcd and self.broken != "a blocked leader counts as heard":
                self.blocked.add(host.number)

        self.publish(host, host)

    def replicate(self, host: Host, other: Host, now: float) -> bool:
        """Send a follower the journal, or a part of a copy; return whether it has acknowledged all of it."""
        if other.session is None or other.session[:2] != (host.number, host.term) or other.epoch != host.epoch:
            self.meet(host, other)
        if other.role != "follower" or other.epoch != host.epoch or other.session is None:
            return False
        if host.number not in self.blocked:
            self.watches[other.number].hear(host.epoch, self.clock(other), LEADER_TIMEOUT)
        if other.number in self.need_copy:
            if now - self.copying_since.setdefault((host.epoch, other.number), now) < COPY_SECONDS:
                return False
            self.need_copy.remove(other.number)
        for _ in range(max(1, len(host.log) - len(other.log))):
            self.follow(other, other)
            self.an_ack_comes()
        return True
