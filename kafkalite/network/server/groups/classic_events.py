"""The types of a classic group: its states, its members' requests, the responses, and the transition table.

`classic_state_machine` follows this table. The sender of an event puts any object into `request`, and gets it back in
the response, which a later event may produce.
"""

from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

from kafkalite.network.protocol.error_codes import ErrorCode


class ClassicGroupState(StrEnum):
    """The states of a group, with Kafka's names."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"


class AssignmentProtocol(NamedTuple):
    """An assignment protocol that a member supports, with the member's metadata for the leader, as bytes."""

    name: str
    metadata: bytes


# Events


@dataclass(frozen=True, slots=True)
class ClassicJoin:
    """JoinGroup. A member without an id gets `new_member_id`, which no member had before.

    `must_know_id`: the member must join again with its id (KIP-394), as in version 4 and later. `can_skip_assignment`:
    a static leader that returns can be told to assign nothing, as in version 9 and later.
    """

    request: Hashable
    member_id: str
    new_member_id: str
    protocol_type: str
    protocols: tuple[AssignmentProtocol, ...]
    session_timeout_ms: int = 45_000
    rebalance_timeout_ms: int = 300_000
    instance_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    must_know_id: bool = True
    can_skip_assignment: bool = True


@dataclass(frozen=True, slots=True)
class ClassicSync:
    """SyncGroup: a member asks for its assignment. The leader's request has all assignments, by member id."""

    request: Hashable
    member_id: str
    generation: int
    assignments: Mapping[str, bytes] = field(default_factory=dict)
    instance_id: str | None = None
    protocol_type: str | None = None
    protocol: str | None = None


@dataclass(frozen=True, slots=True)
class ClassicHeartbeat:
    """A member is alive."""

    request: Hashable
    member_id: str
    generation: int
    instance_id: str | None = None


class LeavingMember(NamedTuple):
    """A member by its id, or a static one by its instance id alone, with "" for the other field."""

    member_id: str
    instance_id: str | None = None


@dataclass(frozen=True, slots=True)
class ClassicLeave:
    """LeaveGroup: members leave, or an administrator removes them."""

    request: Hashable
    members: tuple[LeavingMember, ...]


@dataclass(frozen=True, slots=True)
class ClassicTick:
    """Time has passed: check the deadlines."""


@dataclass(frozen=True, slots=True)
class Rebalance:
    """A test asks for a rebalance."""


Event = ClassicJoin | ClassicSync | ClassicHeartbeat | ClassicLeave | ClassicTick | Rebalance


# Responses


class JoinedMember(NamedTuple):
    """A member, as described to the leader."""

    member_id: str
    instance_id: str | None
    metadata: bytes


@dataclass(frozen=True, slots=True)
class JoinResult:
    """The response to `ClassicJoin`. Only the leader gets the `members`."""

    request: Hashable
    code: int
    member_id: str = ""
    generation: int = -1
    protocol_type: str | None = None
    protocol: str | None = None
    leader: str = ""
    members: tuple[JoinedMember, ...] = ()
    skips_assignment: bool = False


@dataclass(frozen=True, slots=True)
class SyncResult:
    """The response to `ClassicSync`: the member's assignment."""

    request: Hashable
    code: ErrorCode
    protocol_type: str | None = None
    protocol: str | None = None
    assignment: bytes = b""


@dataclass(frozen=True, slots=True)
class HeartbeatResult:
    """The response to `ClassicHeartbeat`."""

    request: Hashable
    code: ErrorCode


@dataclass(frozen=True, slots=True)
class LeaveResult:
    """The response to `ClassicLeave`: a code for each member, in order."""

    request: Hashable
    codes: tuple[ErrorCode, ...]


ClassicResponse = JoinResult | SyncResult | HeartbeatResult | LeaveResult


def refused(answer: ClassicResponse, code: ErrorCode) -> ClassicResponse:
    """Return the error response to the same request."""
    if isinstance(answer, LeaveResult):
        return LeaveResult(answer.request, (code,) * len(answer.codes))
    return type(answer)(answer.request, code)


# The table

_EMPTY, _PREPARING, _COMPLETING, _STABLE = ClassicGroupState
TRANSITIONS: Final[Mapping[tuple[ClassicGroupState, type[Event]], set[ClassicGroupState]]] = {
    (_EMPTY, ClassicJoin): {_EMPTY, _PREPARING, _COMPLETING},
    (_PREPARING, ClassicJoin): {_PREPARING, _COMPLETING},
    (_COMPLETING, ClassicJoin): {_COMPLETING, _PREPARING},
    (_STABLE, ClassicJoin): {_STABLE, _PREPARING, _COMPLETING},
    (_COMPLETING, ClassicSync): {_COMPLETING, _STABLE},
    **{(state, ClassicSync): {state} for state in (_EMPTY, _PREPARING, _STABLE)},
    **{(state, ClassicHeartbeat): {state} for state in ClassicGroupState},
    (_EMPTY, ClassicLeave): {_EMPTY},
    (_PREPARING, ClassicLeave): {_PREPARING, _COMPLETING, _EMPTY},
    (_COMPLETING, ClassicLeave): {_COMPLETING, _PREPARING, _EMPTY},
    (_STABLE, ClassicLeave): {_STABLE, _PREPARING, _EMPTY},
    (_EMPTY, ClassicTick): {_EMPTY},
    (_PREPARING, ClassicTick): {_PREPARING, _COMPLETING, _EMPTY},
    (_COMPLETING, ClassicTick): {_COMPLETING, _PREPARING, _EMPTY},
    (_STABLE, ClassicTick): {_STABLE, _PREPARING, _EMPTY},
    (_EMPTY, Rebalance): {_EMPTY},
    **{(state, Rebalance): {_PREPARING} for state in (_PREPARING, _COMPLETING, _STABLE)},
}
"""The transition table: maps (group state, event) to the possible next states. A refused event changes nothing."""
