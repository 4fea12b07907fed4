"""The types of a classic group: its states, its members' requests, the responses, and the transition table.

`classic_group` follows this table. The sender of an event puts any object into `request`, and gets it back in the
response, which a later event may produce.
"""

from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

from kafkalite.protocol.error_codes import ErrorCode


class State(StrEnum):
    """The states of a group, with Kafka's names."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"


class Protocol(NamedTuple):
    """An assignment protocol that a member supports, with the member's metadata for the leader, as bytes."""

    name: str
    metadata: bytes


# Events


@dataclass(frozen=True, slots=True)
class Join:
    """JoinGroup. A member without an id gets `new_member_id`, which no member had before.

    `must_know_id`: the member must join again with its id (KIP-394), as in version 4 and later. `can_skip_assignment`:
    a static leader that returns can be told to assign nothing, as in version 9 and later.
    """

    request: Hashable
    member_id: str
    new_member_id: str
    protocol_type: str
    protocols: tuple[Protocol, ...]
    session_timeout_ms: int = 45_000
    rebalance_timeout_ms: int = 300_000
    instance_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    must_know_id: bool = True
    can_skip_assignment: bool = True


@dataclass(frozen=True, slots=True)
class Sync:
    """SyncGroup: a member asks for its assignment. The leader's request has all assignments, by member id."""

    request: Hashable
    member_id: str
    generation: int
    assignments: Mapping[str, bytes] = field(default_factory=dict)
    instance_id: str | None = None
    protocol_type: str | None = None
    protocol: str | None = None


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """A member is alive."""

    request: Hashable
    member_id: str
    generation: int
    instance_id: str | None = None


class Leaving(NamedTuple):
    """A member by its id, or a static one by its instance id alone, with "" for the other field."""

    member_id: str
    instance_id: str | None = None


@dataclass(frozen=True, slots=True)
class Leave:
    """LeaveGroup: members leave, or an administrator removes them."""

    request: Hashable
    members: tuple[Leaving, ...]


@dataclass(frozen=True, slots=True)
class Tick:
    """Time has passed: check the deadlines."""


@dataclass(frozen=True, slots=True)
class Rebalance:
    """A test asks for a rebalance."""


Event = Join | Sync | Heartbeat | Leave | Tick | Rebalance


# Responses


class JoinedMember(NamedTuple):
    """A member, as described to the leader."""

    member_id: str
    instance_id: str | None
    metadata: bytes


@dataclass(frozen=True, slots=True)
class Joined:
    """The response to `Join`. Only the leader gets the `members`."""

    request: Hashable
    code: ErrorCode
    member_id: str = ""
    generation: int = -1
    protocol_type: str | None = None
    protocol: str | None = None
    leader: str = ""
    members: tuple[JoinedMember, ...] = ()
    skips_assignment: bool = False


@dataclass(frozen=True, slots=True)
class Synced:
    """The response to `Sync`: the member's assignment."""

    request: Hashable
    code: ErrorCode
    protocol_type: str | None = None
    protocol: str | None = None
    assignment: bytes = b""


@dataclass(frozen=True, slots=True)
class HeartbeatResult:
    """The response to `Heartbeat`."""

    request: Hashable
    code: ErrorCode


@dataclass(frozen=True, slots=True)
class Left:
    """The response to `Leave`: a code for each member, in order."""

    request: Hashable
    codes: tuple[ErrorCode, ...]


Answer = Joined | Synced | HeartbeatResult | Left


def refused(answer: Answer, code: ErrorCode) -> Answer:
    """Return the error response to the same request."""
    if isinstance(answer, Left):
        return Left(answer.request, (code,) * len(answer.codes))
    return type(answer)(answer.request, code)


# The table

_E, _P, _C, _S = State
_FOLLOWING: Final[dict[tuple[State, type[Event]], tuple[State, ...]]] = {
    (_E, Join): (_E, _P, _C),
    (_P, Join): (_P, _C),
    (_C, Join): (_C, _P),
    (_S, Join): (_S, _P, _C),
    (_C, Sync): (_C, _S),
    (_P, Leave): (_P, _C, _E),
    (_C, Leave): (_C, _P, _E),
    (_S, Leave): (_S, _P, _E),
    (_E, Tick): (_E,),
    (_P, Tick): (_P, _C, _E),
    (_C, Tick): (_C, _P, _E),
    (_S, Tick): (_S, _P, _E),
    **{(state, Sync): (state,) for state in (_E, _P, _S)},
    **{(state, Heartbeat): (state,) for state in State},
    (_E, Leave): (_E,),
    **{(state, Rebalance): (_E,) if state is _E else (_P,) for state in State},
}

TRANSITIONS: Final[Mapping[tuple[State, type[Event]], frozenset[State]]] = {
    row: frozenset(states) for row, states in _FOLLOWING.items()
}
"""The transition table: maps (group state, event) to the possible next states. A refused event changes nothing."""
