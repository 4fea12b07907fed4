"""The types of a consumer group: members and their phases, events, and the transition table.

`state_machine` follows this table. An event concerns either one member (it has a `member_id`) or the group. Both kinds
may change a member's phase, and so may an event about another member.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from kafkalite.formats.codec.group_records import LOCAL_HOST, ClassicMemberMetadata

Partitions = frozenset[int]
NONE: Final[Partitions] = frozenset()
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2


class MemberState(StrEnum):
    """A member's state, as stored in its record."""

    STABLE = "stable"
    UNREVOKED_PARTITIONS = "unrevoked partitions"
    UNRELEASED_PARTITIONS = "unreleased partitions"


class MemberPhase(StrEnum):
    """A member's phase: its state, or why it has none. These are the states of the table."""

    ABSENT = "absent"
    STABLE = "stable"
    UNREVOKED = "unrevoked partitions"
    UNRELEASED = "unreleased partitions"
    AWAY = "away"


_PHASES: Final = {state: MemberPhase(state) for state in MemberState}


class GroupState(StrEnum):
    """A group's state, with Kafka's names. It is derived from the members' states."""

    EMPTY = "empty"
    ASSIGNING = "assigning"
    RECONCILING = "reconciling"
    STABLE = "stable"


class GroupError(Exception):
    """An event was refused. `reason` is a machine-readable code:

    unknown_member_id, fenced_member_epoch, stale_member_epoch, unreleased_instance_id, inconsistent_protocol,
    invalid_assignment (a target assigns a partition twice).
    """

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


# Events


@dataclass(frozen=True, slots=True)
class Join:
    """A member joins, or changes its subscription.

    `topics` are the names that it listed and those that its `patterns` match now. The caller resolves the patterns, and
    sends `TopicsChanged` when they match other topics. `assignors` are the strategies that the member supports, the
    preferred one first; if empty, it accepts any. `classic` is set for a Kafka client with the classic protocol.
    """

    member_id: str
    topics: tuple[str, ...]
    patterns: tuple[str, ...] = ()
    instance_id: str | None = None
    assignors: tuple[str, ...] = ()
    session_timeout_ms: int = 45_000
    rebalance_timeout_ms: int = 300_000
    client_id: str = ""
    client_host: str = ""
    rack_id: str | None = None
    classic: ClassicMemberMetadata | None = None


@dataclass(frozen=True, slots=True)
class Leave:
    """A member leaves. Unless `is_final`, a static member keeps its partitions until its session expires."""

    member_id: str
    is_final: bool = True


@dataclass(frozen=True, slots=True)
class Gone:
    """A member's process has exited. A dynamic member is removed immediately, a static one when its session expires."""

    member_id: str


@dataclass(frozen=True, slots=True)
class Fence:
    """A member has not sent a heartbeat, or not polled, for too long. It is removed even if it is static."""

    member_id: str


@dataclass(frozen=True, slots=True)
class Owns:
    """A heartbeat: the member is at `epoch` and owns exactly `owned`. None means its last assignment."""

    member_id: str
    epoch: int
    owned: Partitions | None = None


@dataclass(frozen=True, slots=True)
class Install:
    """A target assignment, computed for `epoch`. Ignored if the group has a newer epoch, or a target already."""

    epoch: int
    target: Mapping[str, Partitions]


@dataclass(frozen=True, slots=True)
class TopicsChanged:
    """A subscribed topic was created, deleted or expanded. `existing` contains all partitions that exist.

    `topics` has the new subscription of each member with patterns: the names that it listed, which stay subscribed even
    if the topic does not exist, and the topics that its patterns match.
    """

    existing: Partitions
    topics: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Tick:
    """Time has passed: check the deadlines.

    `is_late`: the caller itself was delayed, and could not notice members. Expired deadlines are extended once.
    """

    is_late: bool = False


Event = Join | Leave | Gone | Fence | Owns | Install | TopicsChanged | Tick


# The table

_X, _S, _V, _L, _W = MemberPhase  # absent, stable, unrevoked, unreleased, away
_LIVE: Final = (_S, _V, _L)

Row = tuple[MemberPhase, type[Event] | None]

TRANSITIONS: Final[Mapping[Row, set[MemberPhase]]] = {
    # Events about the member itself.
    (_X, Join): {_S, _L},
    (_S, Join): {_S},
    (_V, Join): {_V},
    (_L, Join): {_L},
    (_W, Join): {_S, _L},
    **{(phase, event): {_X, _W} for phase in _LIVE for event in (Leave, Gone)},
    (_W, Leave): {_X, _W},
    (_W, Gone): {_W},
    **{(phase, Fence): {_X} for phase in (*_LIVE, _W)},
    (_S, Owns): {_S},
    (_V, Owns): {_V, _S, _L},
    (_L, Owns): {_L},
    # Events about the group.
    (_S, Install): {_S, _V, _L},
    (_V, Install): {_V},
    (_L, Install): {_S, _V, _L},
    (_W, Install): {_W},
    (_S, TopicsChanged): {_S},
    (_V, TopicsChanged): {_V, _S, _L},
    (_L, TopicsChanged): {_L, _S},
    (_W, TopicsChanged): {_W},
    (_S, Tick): {_S},
    (_V, Tick): {_V, _X},
    (_L, Tick): {_L, _S},
    (_W, Tick): {_W, _X},
    # Events about another member: it may free partitions that this one waits for, or replace a static one that is away.
    (_S, None): {_S},
    (_V, None): {_V},
    (_L, None): {_L, _S},
    (_W, None): {_W, _X},
}
"""The transition table: maps (phase, event) to the possible next phases. None is any event about another member.

An event without a row is refused: one from a non-member, or a heartbeat from a member that is away.
"""


@dataclass(slots=True)
class ConsumerGroupMember:
    """A member of the group. It owns `assigned` and `revoking`; `epoch` is -2 while a static member is away."""

    member_id: str
    topics: tuple[str, ...]
    patterns: tuple[str, ...] = ()
    instance_id: str | None = None
    assignors: tuple[str, ...] = ()
    session_timeout_ms: int = 45_000
    rebalance_timeout_ms: int = 300_000
    client_id: str = ""
    client_host: str = ""
    rack_id: str | None = None
    epoch: int = 0
    previous_epoch: int = 0
    """The last epoch that the member itself has sent: it may be behind."""
    state: MemberState = MemberState.STABLE
    assigned: Partitions = NONE
    revoking: Partitions = NONE
    deadline_ms: int | None = None
    """When the member is fenced, unless it has released `revoking` by then, or has returned if it is away."""
    classic: ClassicMemberMetadata | None = None
    """Set for a Kafka client with the classic protocol. Only its server reads this."""

    @property
    def owned(self) -> Partitions:
        """The partitions that no other member may have."""
        return self.assigned | self.revoking

    @property
    def subscribed_topics(self) -> frozenset[str]:
        """The names of its subscribed topics."""
        return frozenset(self.topics)

    @property
    def is_away(self) -> bool:
        """Whether it is a static member whose process has exited."""
        return self.epoch == STATIC_LEAVE_EPOCH

    @property
    def is_client(self) -> bool:
        """Whether it is a Kafka client, on whose behalf a server acts."""
        return self.client_host != LOCAL_HOST

    @property
    def phase(self) -> MemberPhase:
        """Its phase in the table."""
        return MemberPhase.AWAY if self.is_away else _PHASES[self.state]

    @property
    def allowed_ms(self) -> int | None:
        """The time allowed for revoking partitions or for returning, or None if it has to do neither."""
        if self.is_away:
            return self.session_timeout_ms
        return self.rebalance_timeout_ms if self.revoking else None
