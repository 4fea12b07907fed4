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
member has just been given before those that the member had. Topics with the same subscribers form one *bundle*: paths
are searched over the few bundles, not over the many partitions.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import heapify, heapreplace
from itertools import chain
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
            end = start + share
            if number < extra:
                end += 1
            assigned[member_id] += topics[topic][start:end]
            start = end
    return _frozen(assigned)


def round_robin_assignor(subscriptions: Mapping[str, MemberSubscription], topics: Topics) -> Assignments:
    """Assign like Kafka's RoundRobinAssignor. Members that do not subscribe to a topic are skipped."""
    assigned: dict[str, list[int]] = {member_id: [] for member_id in subscriptions}
    subscribers = {topic: frozenset(members) for topic, members in _subscribers(subscriptions, topics).items()}
    members = _ordered_members(subscriptions)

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
    balance = _Balance(_ordered_members(subscriptions), subscriptions)
    for subscribers, partitions in _bundles(subscriptions, topics).items():
        balance.add_bundle(subscribers, partitions)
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
    if isinstance(strategy, str):
        check_assignor(strategy)
        return strategy, ASSIGNORS[strategy]

    if not callable(strategy):
        raise ConfigError(f"partition_assignment_strategy={strategy!r} is not valid: pass a name or a function")
    # A callable object, such as a `functools.partial`, has no name of its own.
    qualified_name = getattr(strategy, "__qualname__", type(strategy).__qualname__)
    return f"{strategy.__module__}.{qualified_name}", strategy


def assign(strategy: "str | Assignor", subscriptions: Mapping[str, MemberSubscription], topics: Topics) -> Assignments:
    """Run `strategy`, and verify that it assigns each subscribed partition to exactly one subscriber.

    Raises `ConfigError` for an unknown name or an invalid assignment. Without this check, a partition that no member
    reads could go unnoticed for weeks.
    """
    name, assignor = resolve_assignor(strategy)
    result = assignor(subscriptions, topics)
    if not isinstance(result, Mapping):
        raise ConfigError(
            f"assignor {name} returned {type(result).__name__}: return a dict that maps each member id to the log ids "
            "of its partitions"
        )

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
    """Yield a message for each problem of an assignor's `result`. `assignment` has its entries for actual members."""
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

    # The loop above has removed all subscribed partitions from `owners`.
    for partition, owner in owners.items():
        yield f"gave log {partition} to {owner}, but no member subscribes to its topic: omit it"


# The sticky assignor


Bundle = int
"""The index of a set of topics with the same subscribers. A tuple of them as a key would be hashed at each access."""


@dataclass(slots=True)
class _Balance:
    """An assignment in progress."""

    members: list[str]
    subscriptions: Mapping[str, MemberSubscription]
    load: dict[str, int] = field(default_factory=dict)
    """The number of partitions that each member has."""
    rank: dict[str, int] = field(default_factory=dict)
    """Each member's index in `members`. It breaks ties, so that the result is deterministic."""
    partitions: dict[str, dict[Bundle, list[int]]] = field(default_factory=dict)
    """Each member's partitions by bundle, with previously owned ones first."""
    bundles: list[tuple[str, ...]] = field(default_factory=list)
    """The subscribers of each bundle."""
    unassigned: list[list[int]] = field(default_factory=list)
    """The partitions of each bundle that have no previous owner."""

    def __post_init__(self) -> None:
        self.load = dict.fromkeys(self.members, 0)
        self.rank = {member_id: number for number, member_id in enumerate(self.members)}
        self.partitions = {member_id: defaultdict(list) for member_id in self.members}

    def add_bundle(self, subscribers: tuple[str, ...], partitions: Sequence[tuple[int, int]]) -> None:
        """Add a bundle of partitions, as (number, log id). Each stays with its first previous owner, or is unassigned.

        Partitions are kept in order of partition number, not topic by topic, and are moved from the end. So a member
        loses partitions of all its topics evenly.
        """
        bundle = len(self.bundles)
        self.bundles.append(subscribers)

        free_numbers = {log_id: number for number, log_id in partitions}
        for member_id in subscribers:
            retained = self.subscriptions[member_id].owned & free_numbers.keys()
            if not retained:
                continue
            # The sort is stable, so partitions with the same number stay in the order of their topics.
            in_topic_order = [log_id for log_id in free_numbers if log_id in retained]
            for log_id in sorted(in_topic_order, key=free_numbers.__getitem__):
                self.partitions[member_id][bundle].append(log_id)
                self.load[member_id] += 1
                del free_numbers[log_id]
        self.unassigned.append(list(free_numbers))

    def assign_unassigned(self) -> None:
        """Assign each unassigned partition to the subscriber that has the fewest."""
        # Bundles with few subscribers come first, because they leave less choice.
        for bundle in sorted(range(len(self.bundles)), key=lambda bundle: len(self.bundles[bundle])):
            heap = [(self.load[member_id], self.rank[member_id], member_id) for member_id in self.bundles[bundle]]
            heapify(heap)
            for partition in self.unassigned[bundle]:
                load, rank, member_id = heap[0]
                self._put(member_id, bundle, partition)
                heapreplace(heap, (load + 1, rank, member_id))

    def rebalance(self) -> None:
        """Move partitions from the fullest to emptier members until the assignment is balanced.

        A member is finished when no path leads from it to a member with two fewer partitions. Later moves, all between
        members that have no more than it had, never open such a path.
        """
        unfinished = set(self.members)
        while unfinished:
            fullest = max(unfinished, key=lambda member_id: (self.load[member_id], -self.rank[member_id]))
            if not self._move_from(fullest):
                unfinished.remove(fullest)

    def assignment(self) -> Assignments:
        return {
            member_id: frozenset(chain.from_iterable(self.partitions[member_id].values()))
            for member_id in self.subscriptions
        }

    def _move_from(self, fullest: str) -> bool:
        """Move partitions from `fullest` toward the nearest emptier member. Return False if there is none."""
        predecessors = self._reachable(fullest)
        # With a difference of one partition, a move would only swap the two members' loads.
        emptier = [member_id for member_id in predecessors if self.load[member_id] <= self.load[fullest] - 2]
        if not emptier:
            return False

        paths = {member_id: _path(member_id, fullest, predecessors) for member_id in emptier}
        receiver = min(
            emptier, key=lambda member_id: (len(paths[member_id]), self.load[member_id], self.rank[member_id])
        )
        path = paths[receiver]

        is_direct = len(path) == 1
        count = self._move_count(fullest, receiver, predecessors) if is_direct else 1
        for _ in range(count):
            for source, bundle, target in path:
                self._move(source, bundle, target)
        return True

    def _move_count(self, source: str, target: str, reachable: Iterable[str]) -> int:
        """Return how many partitions to move together. Neither member crosses the mean load, so none moves twice."""
        loads = [self.load[member_id] for member_id in (source, *reachable)]
        mean_floor, remainder = divmod(sum(loads), len(loads))
        mean_ceiling = mean_floor + 1 if remainder else mean_floor
        surplus = self.load[source] - mean_ceiling
        deficit = mean_floor - self.load[target]
        return max(1, min(surplus, deficit))

    def _reachable(self, start: str) -> dict[str, tuple[str, Bundle]]:
        """Return the members reachable from `start`, nearest first, each with its predecessor and bundle.

        This is a breadth-first search. A member reaches all subscribers of each bundle in which it has a partition.
        """
        predecessors: dict[str, tuple[str, Bundle]] = {}
        queue = [start]
        seen_bundles: set[Bundle] = set()

        for source in queue:
            for bundle in self.partitions[source]:
                if len(predecessors) == len(self.members) - 1:
                    return predecessors  # all other members were reached
                if bundle in seen_bundles:
                    continue
                seen_bundles.add(bundle)
                unvisited = [peer for peer in self.bundles[bundle] if peer != start and peer not in predecessors]
                predecessors.update(dict.fromkeys(unvisited, (source, bundle)))
                queue += unvisited
        return predecessors

    def _move(self, source: str, bundle: Bundle, target: str) -> None:
        """Move the last partition that `source` has in a bundle to `target`."""
        partitions = self.partitions[source].get(bundle)
        if not partitions:
            # A series of moves has used up this bundle. `rebalance` then searches for another path.
            return
        self.load[source] -= 1
        self._put(target, bundle, partitions.pop())
        if not partitions:
            del self.partitions[source][bundle]

    def _put(self, member_id: str, bundle: Bundle, partition: int) -> None:
        """Insert a partition. Previously owned ones come first, because partitions are moved from the end."""
        partitions = self.partitions[member_id][bundle]
        if partition in self.subscriptions[member_id].owned:
            partitions.insert(0, partition)
        else:
            partitions.append(partition)
        self.load[member_id] += 1


def _path(end: str, start: str, predecessors: Mapping[str, tuple[str, Bundle]]) -> list[tuple[str, Bundle, str]]:
    """Return the moves, as (source, bundle, target), that take one partition from `start` and add one to `end`."""
    moves: list[tuple[str, Bundle, str]] = []
    while end != start:
        source, bundle = predecessors[end]
        moves.append((source, bundle, end))
        end = source
    return moves[::-1]


def _bundles(
    subscriptions: Mapping[str, MemberSubscription], topics: Topics
) -> dict[tuple[str, ...], list[tuple[int, int]]]:
    """Return the partitions as (number, log id), grouped by the subscribers of their topics."""
    bundles: dict[tuple[str, ...], list[tuple[int, int]]] = defaultdict(list)
    for topic, members in sorted(_subscribers(subscriptions, topics).items()):
        bundles[tuple(members)] += enumerate(topics[topic])
    return bundles


# Shared helpers


def _ordered_members(subscriptions: Mapping[str, MemberSubscription]) -> list[str]:
    """Return the member ids in Kafka's order: static members by instance id, and then the others by member id."""

    def sort_key(member_id: str) -> tuple[bool, str, str]:
        instance_id = subscriptions[member_id].instance_id
        return instance_id is None, instance_id or "", member_id

    return sorted(subscriptions, key=sort_key)


def _subscribers(subscriptions: Mapping[str, MemberSubscription], topics: Topics) -> dict[str, list[str]]:
    """Return the sorted subscribers of each topic that has both subscribers and partitions."""
    subscribers: dict[str, list[str]] = defaultdict(list)
    for member_id in _ordered_members(subscriptions):
        for topic in dict.fromkeys(subscriptions[member_id].topics):
            if topics.get(topic):
                subscribers[topic].append(member_id)
    return subscribers


def _frozen(assigned: Mapping[str, Iterable[int]]) -> Assignments:
    return {member_id: frozenset(partitions) for member_id, partitions in assigned.items()}
