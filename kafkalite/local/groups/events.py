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
"""A set of partitions, each identified by the id of its log."""
NONE: Final[Partitions] = frozenset()
LEAVE_EPOCH: Final = -1
"""Kafka's member epoch for a member that leaves the group."""
STATIC_LEAVE_EPOCH: Final = -2
"""Kafka's member epoch for a static member that leaves and intends to return."""


class MemberState(StrEnum):
    """A member's state, as stored in its record."""

    STABLE = "stable"
    UNREVOKED_PARTITIONS = "unrevoked partitions"
    UNRELEASED_PARTITIONS = "unreleased partitions"


class MemberPhase(StrEnum):
    """A member's phase: its state, or why it has none. These are the states of `TRANSITIONS`."""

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
    process: str = ""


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


# The transition table

_ABSENT = MemberPhase.ABSENT
_STABLE = MemberPhase.STABLE
_UNREVOKED = MemberPhase.UNREVOKED
_UNRELEASED = MemberPhase.UNRELEASED
_AWAY = MemberPhase.AWAY

Row = tuple[MemberPhase, type[Event] | None]

TRANSITIONS: Final[Mapping[Row, set[MemberPhase]]] = {
    # Events about the member itself.
    (_ABSENT, Join): {_STABLE, _UNRELEASED},
    (_STABLE, Join): {_STABLE},
    (_UNREVOKED, Join): {_UNREVOKED},
    (_UNRELEASED, Join): {_UNRELEASED},
    (_AWAY, Join): {_STABLE, _UNRELEASED},
    (_STABLE, Leave): {_ABSENT, _AWAY},
    (_UNREVOKED, Leave): {_ABSENT, _AWAY},
    (_UNRELEASED, Leave): {_ABSENT, _AWAY},
    (_AWAY, Leave): {_ABSENT, _AWAY},
    (_STABLE, Gone): {_ABSENT, _AWAY},
    (_UNREVOKED, Gone): {_ABSENT, _AWAY},
    (_UNRELEASED, Gone): {_ABSENT, _AWAY},
    (_AWAY, Gone): {_AWAY},
    (_STABLE, Fence): {_ABSENT},
    (_UNREVOKED, Fence): {_ABSENT},
    (_UNRELEASED, Fence): {_ABSENT},
    (_AWAY, Fence): {_ABSENT},
    (_STABLE, Owns): {_STABLE},
    (_UNREVOKED, Owns): {_UNREVOKED, _STABLE, _UNRELEASED},
    (_UNRELEASED, Owns): {_UNRELEASED},
    # Events about the group.
    (_STABLE, Install): {_STABLE, _UNREVOKED, _UNRELEASED},
    (_UNREVOKED, Install): {_UNREVOKED},
    (_UNRELEASED, Install): {_STABLE, _UNREVOKED, _UNRELEASED},
    (_AWAY, Install): {_AWAY},
    (_STABLE, TopicsChanged): {_STABLE},
    (_UNREVOKED, TopicsChanged): {_UNREVOKED, _STABLE, _UNRELEASED},
    (_UNRELEASED, TopicsChanged): {_UNRELEASED, _STABLE},
    (_AWAY, TopicsChanged): {_AWAY},
    (_STABLE, Tick): {_STABLE},
    (_UNREVOKED, Tick): {_UNREVOKED, _ABSENT},
    (_UNRELEASED, Tick): {_UNRELEASED, _STABLE},
    (_AWAY, Tick): {_AWAY, _ABSENT},
    # Events about another member: it may free partitions that this one waits for, or replace a static one that is away.
    (_STABLE, None): {_STABLE},
    (_UNREVOKED, None): {_UNREVOKED},
    (_UNRELEASED, None): {_UNRELEASED, _STABLE},
    (_AWAY, None): {_AWAY, _ABSENT},
}
"""The transition table: maps (phase, event) to the possible next phases. None is any event about another member.

An event without a row is refused: one from a non-member, or a heartbeat from a member that is away.
"""


@dataclass(slots=True)
class ConsumerGroupMember:
    """A member of the group. It owns `assigned` and `revoking`. While it is away, `epoch` is `STATIC_LEAVE_EPOCH`."""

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
    """The last epoch that the member itself has sent. It may be older than `epoch`."""
    state: MemberState = MemberState.STABLE
    assigned: Partitions = NONE
    revoking: Partitions = NONE
    deadline_ms: int | None = None
    """When the member is fenced, unless it has released `revoking` by then, or has returned if it is away."""
    classic: ClassicMemberMetadata | None = None
    """Set for a Kafka client with the classic protocol. Only its server reads this."""
    process: str = ""
    """`host:pid`, unless the member is a Kafka client."""

    @property
    def owned(self) -> Partitions:
        """The partitions that no other member may have."""
        return self.assigned | self.revoking

    @property
    def subscribed_topics(self) -> frozenset[str]:
        """The names of the member's subscribed topics."""
        return frozenset(self.topics)

    @property
    def is_away(self) -> bool:
        """Whether this is a static member whose process has exited."""
        return self.epoch == STATIC_LEAVE_EPOCH

    @property
    def is_client(self) -> bool:
        """Whether the member is a Kafka client, on whose behalf a server acts."""
        return self.client_host != LOCAL_HOST

    @property
    def phase(self) -> MemberPhase:
        """The member's phase in `TRANSITIONS`."""
        return MemberPhase.AWAY if self.is_away else _PHASES[self.state]

    @property
    def allowed_ms(self) -> int | None:
        """The time allowed for revoking partitions or for returning, or None if the member has to do neither."""
        if self.is_away:
            return self.session_timeout_ms
        return self.rebalance_timeout_ms if self.revoking else None
