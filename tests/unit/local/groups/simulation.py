"""A seeded simulation of a consumer group and its clients, with events in random order.

Each client consumes the partitions that it was assigned. It may receive the group's responses late or never, revoke
partitions slowly, crash, pause, and return. Target assignments are computed, and then installed late or lost.

After every event, the invariants that `World.judge` checks must hold. Once the faults stop, the group must converge,
with an owner for every partition of every subscribed topic.
"""

import random
from dataclasses import dataclass, field, replace

from kafkalite.local.groups.assignors import assign
from kafkalite.local.groups.events import (
    NONE,
    TRANSITIONS,
    ConsumerGroupMember,
    Event,
    Fence,
    Gone,
    GroupError,
    GroupState,
    Install,
    Join,
    Leave,
    MemberPhase,
    MemberState,
    Owns,
    Partitions,
    Tick,
    TopicsChanged,
)
from kafkalite.local.groups.state_machine import GroupStateMachine
from tests.unit.local.groups.effects import Effect, NeedsTarget, effects_of
from tests.unit.local.groups.invariants import description, violations

REBALANCE_TIMEOUT_MS = 500
SESSION_TIMEOUT_MS = 1_000
CALM_ROUNDS = 60


class ViolationError(AssertionError):
    """Something happened that must never happen; the message is the seed's story up to there."""


@dataclass
class Client:
    """What runs in the member's process: `knows` is the epoch it was last told; a stubborn one gives nothing up."""

    member_id: str
    instance_id: str | None
    topics: tuple[str, ...]
    pattern: str
    knows: int = 0
    in_hand: set[int] = field(default_factory=set)
    is_stopped: bool = False
    is_stubborn: bool = False


@dataclass
class World:
    """One group and all that befalls it; `seen` are the table's entries that were taken."""

    seed: int
    group: GroupStateMachine = field(default_factory=lambda: GroupStateMachine("g"))
    now_ms: int = 0
    clients: dict[str, Client] = field(default_factory=dict)
    dead: list[str] = field(default_factory=list)
    topics: dict[str, list[int]] = field(default_factory=dict)
    computed: list[Install] = field(default_factory=list)
    story: list[str] = field(default_factory=list)
    seen: set[tuple[MemberPhase, type[Event] | None, MemberPhase]] = field(default_factory=set)
    made: int = 0
    refused: int = 0

    def __post_init__(self) -> None:
        self.rng = random.Random(self.seed)
        self.topics = {"orders-0": [self.number() for _ in range(self.rng.randrange(1, 9))]}

    # The storm

    def run(self, count: int) -> None:
        """So many random events, then calm."""
        actions, weights = zip(*ACTIONS.items(), strict=True)
        for action in self.rng.choices(actions, weights, k=count):
            getattr(self, action)()
        self.calm_down()

    def number(self) -> int:
        self.made += 1
        return self.made

    def some(self, among: list[str] | None = None) -> Client | None:
        names = sorted(self.clients) if among is None else among
        return self.clients[self.rng.choice(names)] if names else None

    def join(self) -> None:
        instance = f"i{self.rng.randrange(3)}" if self.rng.random() < 0.4 else None
        client = Client(f"m{self.number()}", instance, *self.wishes())
        try:
            self.step(self.join_of(client))
        except GroupError as error:
            self.expect("unreleased_instance_id", error)
            return
        self.clients[client.member_id] = client
        client.is_stubborn = self.rng.random() < 0.1

    def wishes(self) -> tuple[tuple[str, ...], str]:
        pattern = self.rng.choice(["", "", "orders", "bills"])
        names = [*self.topics, "later-0"]
        return tuple(self.rng.sample(names, self.rng.randrange(0 if pattern else 1, len(names) + 1))), pattern

    def wanted(self, client: Client) -> tuple[str, ...]:
        matched = [name for name in self.topics if client.pattern and name.startswith(client.pattern)]
        return tuple(dict.fromkeys([*client.topics, *matched]))

    def join_of(self, client: Client) -> Join:
        return Join(
            client.member_id, self.wanted(client), (client.pattern,) if client.pattern else (), client.instance_id,
            self.rng.choice([(), ("sticky",), ("sticky", "range"), ("range", "sticky")]),
            SESSION_TIMEOUT_MS, REBALANCE_TIMEOUT_MS,
        )  # fmt: skip

    def resubscribe(self) -> None:
        client = self.some()
        if client is None or client.member_id not in self.group.members:
            return
        if self.rng.random() < 0.5:
            client.topics, client.pattern = self.wishes()
        self.step(self.join_of(client))

    def poll(self) -> None:
        """A client is told what there is, gives up what it has to (or only some of it), and says so."""
        client = self.some()
        if client is None or client.is_stopped:
            return
        self.hear(client, how_much=self.rng.choice([0.0, 0.5, 1.0, 1.0]))

    def hear(self, client: Client, how_much: float) -> None:
        member = self.group.members.get(client.member_id)
        if member is None:
            del self.clients[client.member_id]
            return
        how_much *= not client.is_stubborn
        going = sorted(member.revoking & client.in_hand)
        kept = self.rng.sample(going, len(going) - round(how_much * len(going)))
        client.in_hand = {*member.assigned, *kept}
        client.knows = member.epoch
        self.step(Owns(client.member_id, client.knows, frozenset(client.in_hand)))

    def heartbeat_of_old(self) -> None:
        """A heartbeat of what the client last knew: it crossed with what the group did since."""
        client = self.some()
        if client is None or client.is_stopped:
            return
        owned = None if self.rng.random() < 0.5 else frozenset(client.in_hand)
        try:
            self.step(Owns(client.member_id, client.knows, owned))
        except GroupError as error:
            is_unknown = client.member_id not in self.group.members
            self.expect("unknown_member_id" if is_unknown else "fenced_member_epoch", error)
            if not is_unknown and self.is_up_to_date(client):
                raise self.violation(f"{client.member_id} was fenced and has done nothing wrong") from error

    def is_up_to_date(self, client: Client) -> bool:
        return client.knows == self.group.members[client.member_id].epoch

    def expect(self, reason: str, error: GroupError) -> None:
        if error.reason != reason:
            raise self.violation(f"refused with {error.reason}, not {reason}") from error

    def leave(self) -> None:
        client = self.some()
        if client is not None and client.member_id in self.group.members:
            del self.clients[client.member_id]
            self.step(Leave(client.member_id, is_final=self.rng.random() < 0.5))

    def die(self) -> None:
        client = self.some()
        if client is not None:
            self.dead.append(self.clients.pop(client.member_id).member_id)

    def notice_death(self) -> None:
        if self.dead:
            member_id = self.dead[0] if self.rng.random() < 0.2 else self.dead.pop(0)
            if member_id in self.group.members:
                self.step(Gone(member_id))

    def come_back(self) -> None:
        """A static member that is away returns, under its own id or under another."""
        away = [candidate for candidate in self.group.members.values() if candidate.is_away]
        if away:
            member = self.rng.choice(away)
            member_id = member.member_id if self.rng.random() < 0.3 else f"m{self.number()}"
            wishes = (member.topics, "".join(member.patterns)) if self.rng.random() < 0.7 else self.wishes()
            client = Client(member_id, member.instance_id, *wishes)
            self.dead = [dead_id for dead_id in self.dead if dead_id != member.member_id]
            self.clients[member_id] = client
            self.step(self.join_of(client))

    def say_again_of_the_away(self) -> None:
        """Leaving and dying twice, and being fenced while away."""
        away = [member.member_id for member in self.group.members.values() if member.is_away]
        if away:
            name = self.rng.choice(away)
            events = [Leave(name, is_final=False), Leave(name), Gone(name), Fence(name)]
            self.step(self.rng.choices(events, [4, 1, 4, 1])[0])

    def stop(self) -> None:
        client = self.some()
        if client is not None:
            client.is_stopped = not client.is_stopped

    def fence(self) -> None:
        client = self.some(sorted(name for name, candidate in self.clients.items() if candidate.is_stopped))
        if client is not None and client.member_id in self.group.members:
            self.step(Fence(client.member_id))

    def stranger(self) -> None:
        event = self.rng.choice([Leave("x"), Gone("x"), Fence("x"), Owns("x", 0)])
        try:
            self.step(event)
        except GroupError as error:
            self.expect("unknown_member_id", error)

    def compute(self) -> None:
        if self.group.members:
            target = assign(self.group.assignor("cooperative-sticky"), self.group.subscriptions(), self.topics)
            self.computed.append(Install(self.group.epoch, target))

    def install(self) -> None:
        if self.computed:
            self.step(self.computed.pop(self.rng.randrange(len(self.computed))))

    def assign(self) -> None:
        self.compute()
        if self.computed:
            self.step(self.computed.pop())

    def create_topic(self) -> None:
        name = f"{self.rng.choice(['orders', 'bills', 'later'])}-{self.rng.randrange(3)}"
        ids = self.topics.setdefault(name, [])
        ids += [self.number() for _ in range(self.rng.randrange(1, 4))]
        self.tell_topics()

    def delete_topic(self) -> None:
        if len(self.topics) > 1:
            gone = self.topics.pop(self.rng.choice(sorted(self.topics)))
            for client in self.clients.values():
                client.in_hand -= {*gone}
            self.tell_topics()

    def delete_unheard(self) -> None:
        """A topic goes while nobody has the group loaded: its partitions are missing when it comes back."""
        if len(self.topics) > 1:
            gone = frozenset(self.topics.pop(self.rng.choice(sorted(self.topics))))
            for client in self.clients.values():
                client.in_hand -= gone
            for member in self.group.members.values():
                member.assigned = member.assigned - gone
                member.revoking = member.revoking - gone
                if member.state is MemberState.UNREVOKED_PARTITIONS and not member.revoking:
                    member.state = MemberState.STABLE
            self.group.target = {name: target - gone for name, target in self.group.target.items()}
            self.computed = [  # `group_log.load` also drops deleted partitions from a target that is installed later
                Install(install.epoch, {name: target - gone for name, target in install.target.items()})
                for install in self.computed
            ]
            self.reload()

    def existing(self) -> Partitions:
        return frozenset(log_id for ids in self.topics.values() for log_id in ids)

    def tell_topics(self) -> None:
        subscriptions = {
            name: self.wanted(client) for name, client in self.clients.items() if name in self.group.members
        }
        self.step(TopicsChanged(self.existing(), subscriptions))

    def wait(self) -> None:
        self.now_ms += self.rng.choice([1, 50, 200, 700])
        self.step(Tick(is_late=self.rng.random() < 0.1))

    def reload(self) -> None:
        """The group goes through its records; deadlines may be lost."""
        old = self.group
        members = [replace(member) for member in old.members.values()]
        for member in members:
            member.deadline_ms = None if self.rng.random() < 0.5 else member.deadline_ms
        self.group = type(old).load("g", old.epoch, old.target_epoch, members, old.target, self.now_ms)

    # What must hold

    def step(self, event: Event) -> list[Effect]:
        before = {name: replace(member) for name, member in self.group.members.items()}
        described = description(self.group)
        effects = list[Effect]()
        is_first = not self.group._has_reconciled
        self.story.append(f"{self.now_ms} {event}")
        try:
            effects = effects_of(self.group, event, self.now_ms)
        except GroupError:
            self.refused += 1
            if description(self.group) != described and not is_first:
                raise self.violation("a refused event changed the group") from None
            raise
        except AssertionError as error:
            raise self.violation(str(error)) from None
        self.judge(event, before)
        if not is_first:
            self.note(event, before)
        return effects

    def violation(self, what: str) -> ViolationError:
        return ViolationError("\n".join([f"seed {self.seed}: {what}", *self.story[-12:], str(description(self.group))]))

    def judge(self, event: Event, before: dict[str, ConsumerGroupMember]) -> None:
        problems = violations(self.group)
        problems += self.in_hand_problems()
        for name in before.keys() & self.group.members.keys():
            problems += self.leaving_problems(event, before[name], self.group.members[name])
        if problems:
            raise self.violation("; ".join(problems))

    def in_hand_problems(self) -> list[str]:
        """A client's hand holds what the group says, and no two hold the same. A fenced one has not heard yet."""
        problems = []
        holders = dict[int, str]()
        for name, client in self.clients.items():
            if name not in self.group.members:
                continue
            if client.in_hand - self.group.members[name].owned:
                problems.append(
                    f"{name} has {client.in_hand - self.group.members[name].owned} in flight without owning them"
                )
            problems += [
                f"{log_id} is in the hands of {name} and {holders[log_id]}"
                for log_id in client.in_hand & holders.keys()
            ]
            holders |= dict.fromkeys(client.in_hand, name)
        return problems

    def leaving_problems(self, event: Event, before: ConsumerGroupMember, after: ConsumerGroupMember) -> list[str]:
        """What stays in the target never leaves; what is to be given up leaves by the member's own word."""
        name = after.member_id
        existing = self.existing()
        target = self.group.target.get(name, NONE)
        problems = [
            f"{name} lost {log_id}, which is its target" for log_id in (before.assigned - after.assigned) & target
        ]
        is_own_word = isinstance(event, Owns | Leave | Gone) and event.member_id == name
        if not is_own_word and not before.revoking & existing <= after.revoking:
            problems.append(f"{name} has not given up {before.revoking - after.revoking}")
        away = after.is_away or before.is_away
        if not is_own_word and not away and not before.owned & existing <= after.owned:
            problems.append(f"{before.owned - after.owned} were taken from {name}")
        return problems

    def note(self, event: Event, before: dict[str, ConsumerGroupMember]) -> None:
        subject = getattr(event, "member_id", None)
        for name in before.keys() | self.group.members.keys():
            was = before[name].phase if name in before else MemberPhase.ABSENT
            member = self.group.members.get(name)
            after = MemberPhase.ABSENT if member is None else member.phase
            self.seen.add((was, type(event) if subject in (None, name) else None, after))

    # Calm

    def calm_down(self) -> None:
        """Nothing new happens: the group comes to rest, and then stays as it is."""
        self.computed.clear()
        self.tell_topics()
        for _ in range(CALM_ROUNDS):
            self.calm_round()
        if self.group.state not in (GroupState.STABLE, GroupState.EMPTY) or self.group.next_deadline() is not None:
            raise self.violation(f"no rest: {self.group.state}")
        owners = {log_id: name for name, client in self.clients.items() for log_id in client.in_hand}
        for client in self.clients.values():
            for topic in self.wanted(client):
                if missing := {*self.topics.get(topic, ())} - owners.keys():
                    raise self.violation(f"nobody has {missing} of {topic}")
        for owned_id, name in owners.items():
            subscribed = self.group.members[name].subscribed_topics
            if not any(owned_id in ids for topic, ids in self.topics.items() if topic in subscribed):
                raise self.violation(f"{name} has {owned_id}, which it does not want")

    def calm_round(self) -> None:
        while self.dead:
            self.notice_death()
        self.now_ms += 100
        if any(isinstance(effect, NeedsTarget) for effect in self.step(Tick())):
            self.assign()
        for client in list(self.clients.values()):
            if client.is_stopped:
                if client.member_id in self.group.members:
                    self.step(Fence(client.member_id))
                del self.clients[client.member_id]
            else:
                self.hear(client, how_much=1.0)


ACTIONS = {
    "join": 8, "poll": 30, "heartbeat_of_old": 10, "resubscribe": 3, "leave": 3, "die": 3, "notice_death": 5,
    "come_back": 4, "say_again_of_the_away": 2, "stop": 2, "fence": 2, "stranger": 1, "compute": 4, "install": 4,
    "assign": 12, "create_topic": 2, "delete_topic": 3, "delete_unheard": 2, "wait": 6, "reload": 4,
}  # fmt: skip

EVERY_ENTRY = {(phase, event, after) for (phase, event), following in TRANSITIONS.items() for after in following}
