"""Assignors: they compute which member gets which partition from the members' subscriptions.

An assignor is a pure function, `(subscriptions, topics) -> assignment`:

    subscriptions  member id -> `MemberSubscription`: its topics, its current target, its instance id
    topics         topic name -> its partitions' log ids, in order of partition number; a missing topic has none
    assignment     member id -> its partitions; every member of `subscriptions` has an entry

Members are ordered as in Kafka: first those with an instance id, by that id, then the others by member id. So static
members get the same partitions after a restart. All assignors are deterministic: every process computes the same
target.

    range                       per topic: consecutive partitions, the first members get one more; topics with equally
                                many partitions and the same subscribers are co-partitioned
    roundrobin                  all partitions of all topics in turn
    sticky, cooperative-sticky  balanced, with as few moves as possible. Both names mean the same function. In Kafka
                                they differ in what members revoke before a rebalance: everything, or only what moves.
                                Here members always revoke only what moves

*Balanced* means: if a member could take a partition from another, directly or through a third member, the other has at
most one partition more. So among members with equal subscriptions, counts differ by one at most.

The sticky assignor lets members keep their partitions. It gives each free partition to the subscriber with the fewest,
beginning with topics that have few subscribers, since they leave less choice. Then it moves single partitions along the
shortest path from the fullest member to an emptier one, until the assignment is balanced. It moves partitions that a
member has just been given before those that the member had. Topics with the same subscribers form one *pool*: paths are
searched over the few pools, not over the many partitions.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import heapify, heapreplace
from typing import Final

from kafkalite.config import check_assignor
from kafkalite.errors import ConfigError

Partitions = frozenset[int]


@dataclass(frozen=True, slots=True)
class MemberSubscription:
    """An assignor's input for one member: its topic names, the log ids that it owns, and its `group_instance_id`."""

    topics: tuple[str, ...] | frozenset[str]
    owned: Partitions = frozenset()
    instance_id: str | None = None


Topics = Mapping[str, Sequence[int]]
Assignments = dict[str, Partitions]
Assignor = Callable[[Mapping[str, MemberSubscription], Topics], Assignments]


def range_assignor(subscriptions: Mapping[str, MemberSubscription], topics: Topics) -> Assignments:
    """Assign like Kafka's RangeAssignor, without racks."""
    assigned: dict[str, list[int]] = {member_id: [] for member_id in subscriptions}
    for topic, members in _subscribers(subscriptions, topics).items():
        share, extra = divmod(len(topics[topic]), len(members))
        start = 0
        for number, member_id in enumerate(members):
            end = start + share + (number < extra)
            assigned[member_id] += topics[topic][start:end]
            start = end
    return _frozen(assigned)


def round_robin_assignor(subscriptions: Mapping[str, MemberSubscription], topics: Topics) -> Assignments:
    """Assign like Kafka's RoundRobinAssignor. Members that do not subscribe to a topic are skipped."""
    assigned: dict[str, list[int]] = {member_id: [] for member_id in subscriptions}
    subscribers = {topic: frozenset(members) for topic, members in _subscribers(subscriptions, topics).items()}
    members = _in_order(subscriptions)
    turn = 0
    for topic in sorted(subscribers):
        for partition in topics[topic]:
            while members[turn % len(members)] not in subscribers[topic]:
                turn += 1
            assigned[members[turn % len(members)]].append(partition)
            turn += 1
    return _frozen(assigned)


def sticky_assignor(subscriptions: Mapping[str, MemberSubscription], topics: Topics) -> Assignments:
    """Assign like Kafka's StickyAssignor: balanced, with as few moves as possible."""
    balance = _Balance(_in_order(subscriptions), subscriptions)
    for subscribers, partitions in _pools(subscriptions, topics).items():
        balance.keep(subscribers, partitions)
    balance.assign_unassigned()
    balance.rebalance()
    return balance.assignment()


ASSIGNORS: Final[Mapping[str, Assignor]] = {
    "range": range_assignor,
    "roundrobin": round_robin_assignor,
    "sticky": sticky_assignor,
    "cooperative-sticky": sticky_assignor,
}
"""The assignors by their Kafka names, as `partition_assignment_strategy` accepts them."""


def resolve_assignor(strategy: "str | Assignor") -> tuple[str, Assignor]:
    """Return an assignor with the name under which members vote for it. A function's name is `module.qualname`.

    Raises `ConfigError` for an unknown name.
    """
    if not isinstance(strategy, str):
        if not callable(strategy):
            raise ConfigError(f"partition_assignment_strategy={strategy!r} is not valid: pass a name or a function")
        return f"{strategy.__module__}.{getattr(strategy, '__qualname__', type(strategy).__qualname__)}", strategy
    check_assignor(strategy)
    return strategy, ASSIGNORS[strategy]


def assign(strategy: "str | Assignor", subscriptions: Mapping[str, MemberSubscription], topics: Topics) -> Assignments:
    """Run `strategy`, and verify that it assigns each subscribed partition to exactly one subscriber.

    Raises `ConfigError` for an unknown name or an invalid assignment. Without this check, a partition that no member
    reads could go unnoticed for weeks.
    """
    name, assignor = resolve_assignor(strategy)
    result = assignor(subscriptions, topics)
    if not isinstance(result, Mapping):
        raise ConfigError(f"assignor {name} returned {type(result).__name__}: return a dict, member id to log ids")
    assignment = {member_id: frozenset(result.get(member_id, ())) for member_id in subscriptions}
    problem = next(iter(_problems(result, assignment, subscriptions, topics)), None)
    if problem is not None:
        raise ConfigError(f"assignor {name} {problem}")
    return assignment


def _problems(
    result: Mapping[str, Iterable[int]],
    assignment: Assignments,
    subscriptions: Mapping[str, MemberSubscription],
    topics: Topics,
) -> Iterable[str]:
    """Yield a message for each problem of an assignment."""
    for member_id in result.keys() - subscriptions.keys():
        yield f"gave partitions to {member_id}, which is not a member: assign them to one of {', '.join(subscriptions)}"
    owners: dict[int, str] = {}
    for member_id, partitions in assignment.items():
        for partition in partitions:
            if partition in owners:
                yield f"gave log {partition} to {owners[partition]} and to {member_id}: assign it to one of them"
            owners[partition] = member_id
    for topic, members in _subscribers(subscriptions, topics).items():
        for number, partition in enumerate(topics[topic]):
            owner = owners.pop(partition, None)
            if owner is None:
                yield f"gave {topic}-{number} (log {partition}) to no member: assign it to one of {', '.join(members)}"
            elif owner not in members:
                yield f"gave {topic}-{number} to {owner}, which is not a subscriber: use one of {', '.join(members)}"
    for partition, owner in owners.items():
        yield f"gave log {partition} to {owner}, but no member subscribes to its topic: omit it"


# The sticky assignor


Pool = int
"""The index of a set of topics with the same subscribers. Tuples as keys would be hashed at each step."""


@dataclass(slots=True)
class _Balance:
    """An assignment in progress. `held` lists a member's partitions by pool, with previously owned ones first."""

    members: list[str]
    subscriptions: Mapping[str, MemberSubscription]
    load: dict[str, int] = field(default_factory=dict)
    rank: dict[str, int] = field(default_factory=dict)
    held: dict[str, dict[Pool, list[int]]] = field(default_factory=dict)
    pools: list[tuple[str, ...]] = field(default_factory=list)
    unassigned: list[list[int]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.load = dict.fromkeys(self.members, 0)
        self.rank = {member_id: number for number, member_id in enumerate(self.members)}
        self.held = {member_id: defaultdict(list) for member_id in self.members}

    def keep(self, subscribers: tuple[str, ...], partitions: Sequence[tuple[int, int]]) -> None:
        """Add a pool. Each partition stays with its first previous owner, and the others are unassigned.

        Partitions are kept in order of partition number, not topic by topic, and are moved from the end. So a member
        loses partitions of all its topics evenly.
        """
        pool = len(self.pools)
        self.pools.append(subscribers)
        left = {log_id: number for number, log_id in partitions}
        for member_id in subscribers:
            kept = self.subscriptions[member_id].owned & left.keys()
            for log_id in sorted((one for one in left if one in kept), key=left.__getitem__) if kept else ():
                self.held[member_id][pool].append(log_id)
                self.load[member_id] += 1
                del left[log_id]
        self.unassigned.append(list(left))

    def assign_unassigned(self) -> None:
        """Assign each unassigned partition to the subscriber that has the fewest."""
        for pool in sorted(range(len(self.pools)), key=lambda pool: len(self.pools[pool])):
            heap = [(self.load[member_id], self.rank[member_id], member_id) for member_id in self.pools[pool]]
            heapify(heap)
            for partition in self.unassigned[pool]:
                load, rank, member_id = heap[0]
                self._put(member_id, pool, partition)
                heapreplace(heap, (load + 1, rank, member_id))

    def rebalance(self) -> None:
        """Move partitions from the fullest to emptier members until the assignment is balanced.

        A member is finished when no path leads from it to a member with two fewer partitions. Later moves, all between
        members that have no more than it had, never open such a path.
        """
        left = set(self.members)
        while left:
            fullest = max(left, key=lambda member_id: (self.load[member_id], -self.rank[member_id]))
            if not self._move_from(fullest):
                left.remove(fullest)

    def assignment(self) -> Assignments:
        return {
            member_id: frozenset(one for partitions in self.held[member_id].values() for one in partitions)
            for member_id in self.subscriptions
        }

    def _move_from(self, fullest: str) -> bool:
        """Move a partition away from `fullest`; return False if that is impossible."""
        predecessors = self._reachable(fullest)
        emptier = [one for one in predecessors if self.load[one] <= self.load[fullest] - 2]
        if not emptier:
            return False
        paths = {one: _path(one, fullest, predecessors) for one in emptier}
        chosen = min(emptier, key=lambda one: (len(paths[one]), self.load[one], self.rank[one]))
        path = paths[chosen]
        for _ in range(self._move_count(fullest, chosen, predecessors) if len(path) == 1 else 1):
            for source, pool, target in path:
                self._move(source, pool, target)
        return True

    def _move_count(self, source: str, target: str, predecessors: Iterable[str]) -> int:
        """Return how many partitions to move together. Neither member crosses the mean, so none moves twice."""
        share = [self.load[source], *(self.load[one] for one in predecessors)]
        mean, rest = divmod(sum(share), len(share))
        return max(1, min(self.load[source] - mean - bool(rest), mean - self.load[target]))

    def _reachable(self, start: str) -> dict[str, tuple[str, Pool]]:
        """Return the members reachable from `start`, nearest first, each with its predecessor and pool."""
        predecessors: dict[str, tuple[str, Pool]] = {}
        queue, seen_pools = [start], set[Pool]()
        for source in queue:
            for pool in self.held[source]:
                if len(predecessors) == len(self.members) - 1:
                    return predecessors
                if pool in seen_pools:
                    continue
                seen_pools.add(pool)
                unvisited = [one for one in self.pools[pool] if one != start and one not in predecessors]
                predecessors.update(dict.fromkeys(unvisited, (source, pool)))
                queue += unvisited
        return predecessors

    def _move(self, source: str, pool: Pool, target: str) -> None:
        partitions = self.held[source].get(pool)
        if not partitions:  # moving several may empty a pool: the next round finds another
            return
        self.load[source] -= 1
        self._put(target, pool, partitions.pop())
        if not partitions:
            del self.held[source][pool]

    def _put(self, member_id: str, pool: Pool, partition: int) -> None:
        """Insert a partition. Previously owned ones come first, because partitions are moved from the end."""
        held = self.held[member_id][pool]
        held.insert(0 if partition in self.subscriptions[member_id].owned else len(held), partition)
        self.load[member_id] += 1


def _path(end: str, start: str, predecessors: Mapping[str, tuple[str, Pool]]) -> list[tuple[str, Pool, str]]:
    """Return the moves that take one partition from `start` and add one to `end`."""
    moves: list[tuple[str, Pool, str]] = []
    while end != start:
        source, pool = predecessors[end]
        moves.append((source, pool, end))
        end = source
    return moves[::-1]


def _pools(
    subscriptions: Mapping[str, MemberSubscription], topics: Topics
) -> dict[tuple[str, ...], list[tuple[int, int]]]:
    """Return the partitions as (number, log id), grouped by the subscribers of their topics."""
    pools: dict[tuple[str, ...], list[tuple[int, int]]] = defaultdict(list)
    for topic, members in sorted(_subscribers(subscriptions, topics).items()):
        pools[tuple(members)] += enumerate(topics[topic])
    return pools


# Shared helpers


def _in_order(subscriptions: Mapping[str, MemberSubscription]) -> list[str]:
    """Return the members in Kafka's order."""
    return sorted(
        subscriptions,
        key=lambda one: (subscriptions[one].instance_id is None, subscriptions[one].instance_id or "", one),
    )


def _subscribers(subscriptions: Mapping[str, MemberSubscription], topics: Topics) -> dict[str, list[str]]:
    """Return the sorted subscribers of each topic that has both subscribers and partitions."""
    subscribers: dict[str, list[str]] = defaultdict(list)
    for member_id in _in_order(subscriptions):
        for topic in dict.fromkeys(subscriptions[member_id].topics):
            if topics.get(topic):
                subscribers[topic].append(member_id)
    return subscribers


def _frozen(assigned: Mapping[str, Iterable[int]]) -> Assignments:
    return {member_id: frozenset(partitions) for member_id, partitions in assigned.items()}
