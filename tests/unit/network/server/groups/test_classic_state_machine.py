"""The classic group's state machine, with single events and with random sequences."""

import itertools
import random
from collections import Counter
from typing import Any

import pytest

from kafkalite.formats.codec.consumer_protocol import ConsumerProtocolAssignment
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.groups.classic_events import (
    AssignmentProtocol,
    ClassicGroupState,
    ClassicHeartbeat,
    ClassicJoin,
    ClassicLeave,
    ClassicResponse,
    ClassicSync,
    ClassicTick,
    JoinedMember,
    JoinResult,
    LeaveResult,
    LeavingMember,
    SyncResult,
)
from kafkalite.network.server.groups.classic_state_machine import ClassicGroup

RANGE = (AssignmentProtocol("range", b"topics"),)


def violations(group: ClassicGroup) -> list[str]:
    """Return the violated invariants. There should never be any."""
    problems = []
    if not group.members and group.state in (ClassicGroupState.COMPLETING, ClassicGroupState.STABLE):
        problems.append(f"{group.state} without members")
    if group.members and (group.state is ClassicGroupState.EMPTY or group.leader not in group.members):
        problems.append(f"{group.state} with {len(group.members)} members, the leader is {group.leader}")
    if (
        any(member.join is not None for member in group.members.values())
        and group.state is not ClassicGroupState.PREPARING
    ):
        problems.append(f"{group.state}, and a member waits for others to join")
    if (
        any(member.sync is not None for member in group.members.values())
        and group.state is not ClassicGroupState.COMPLETING
    ):
        problems.append(f"{group.state}, and a member waits for its assignment")
    if group.members and not group._common():
        problems.append("the members have no protocol in common")
    return problems


class Script:
    """A group, a clock, and short ways to send requests; answers are kept by request."""

    def __init__(self, group: ClassicGroup | None = None, **settings: Any) -> None:
        self.group = group or ClassicGroup("g", **settings)
        self.now = 1_000
        self.answers: dict[Any, ClassicResponse] = {}
        self._numbers = itertools.count(1)

    def send(self, event: Any) -> Any:
        """The answer to the event, or None as long as it waits."""
        for answer in self.group.step(event, self.now):
            assert answer.request not in self.answers, f"{answer.request} was answered twice"
            self.answers[answer.request] = answer
        assert violations(self.group) == []
        return self.answers.get(getattr(event, "request", None))

    def join(self, name: str, member_id: str | None = None, protocols: Any = RANGE, **fields: Any) -> Any:
        """Join as `name`: with an id that is known, or first for one."""
        new = f"{name}-{next(self._numbers)}"
        fields = {"must_know_id": False, "session_timeout_ms": 10_000, "rebalance_timeout_ms": 60_000} | fields
        return self.send(ClassicJoin(f"join {new}", member_id or "", new, "consumer", protocols, **fields))

    def sync(self, member_id: str, assignments: dict[str, bytes] | None = None, **fields: Any) -> Any:
        fields = {"generation": self.group.generation} | fields
        return self.send(ClassicSync(f"sync {next(self._numbers)}", member_id, assignments=assignments or {}, **fields))

    def beat(self, member_id: str, generation: int | None = None, instance_id: str | None = None) -> ErrorCode:
        generation = self.group.generation if generation is None else generation
        code: ErrorCode = self.send(ClassicHeartbeat(next(self._numbers), member_id, generation, instance_id)).code
        return code

    def leave(self, *members: LeavingMember) -> tuple[ErrorCode, ...]:
        left = self.send(ClassicLeave(next(self._numbers), members))
        assert isinstance(left, LeaveResult)
        return left.codes

    def tick(self, after_ms: int) -> None:
        self.now += after_ms
        self.send(ClassicTick())

    def last(self, name: str) -> Any:
        """The answer to the last `ClassicJoin` of this name."""
        return next(
            answer for request, answer in reversed(self.answers.items()) if str(request).startswith(f"join {name}")
        )


@pytest.fixture
def script() -> Script:
    return Script()


def stable(script: Script) -> tuple[str, str]:
    """Two members, a the leader, each with its assignment."""
    a = script.join("a").member_id
    script.join("b")
    assert script.join("a", a) is not None
    b = script.last("b").member_id
    assert script.sync(b) is None
    assert script.sync(a, {a: b"0", b: b"1"}).assignment == b"0"
    assert script.group.state is ClassicGroupState.STABLE
    return a, b


def test_two_members_join_and_sync(script: Script) -> None:
    first = script.join("a")
    assert first == JoinResult(
        "join a-1", ErrorCode.NONE, "a-1", 1, "consumer", "range", "a-1", (JoinedMember("a-1", None, b"topics"),)
    )
    assert script.join("b") is None, "a has to join again first"
    assert script.beat("a-1") is ErrorCode.REBALANCE_IN_PROGRESS
    leader = script.join("a", "a-1")
    follower = script.last("b")
    assert leader.generation == 2
    assert leader.leader == "a-1"
    assert [member.member_id for member in leader.members] == ["a-1", "b-2"]
    assert follower.generation == 2
    assert follower.leader == "a-1"
    assert follower.members == ()
    assert script.sync("b-2") is None, "the leader has not assigned yet"
    assert script.sync("a-1", {"a-1": b"0", "b-2": b"1"}).assignment == b"0"
    assert [answer.assignment for answer in script.answers.values() if isinstance(answer, SyncResult)] == [b"0", b"1"]
    assert script.group.state is ClassicGroupState.STABLE
    assert script.sync("b-2").assignment == b"1", "it may ask again"


def test_a_dynamic_member_joins_with_its_id_first(script: Script) -> None:
    asked = script.join("a", must_know_id=True)
    assert asked.code == ErrorCode.MEMBER_ID_REQUIRED
    assert asked.member_id == "a-1"
    assert script.group.state is ClassicGroupState.EMPTY
    assert script.join("a", "a-1", must_know_id=True).code is ErrorCode.NONE
    script.join("b", must_know_id=True)
    script.tick(10_000)
    assert script.join("b", "b-3").code is ErrorCode.UNKNOWN_MEMBER_ID, "its id has expired"


def test_a_rebalance_waits_for_a_pending_member_id(script: Script) -> None:
    a, _ = stable(script)
    asked = script.join("c", must_know_id=True)
    script.join("a", a)
    script.leave(LeavingMember("b-2"))
    assert script.group.state is ClassicGroupState.PREPARING
    script.join("c", asked.member_id)
    assert script.group.state is ClassicGroupState.COMPLETING
    assert len(script.last("a").members) == 2


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"protocols": ()}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": (AssignmentProtocol("sticky", b""),)}, ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        ({"member_id": "nobody"}, ErrorCode.UNKNOWN_MEMBER_ID),
        ({"member_id": "a-1", "instance_id": "i"}, ErrorCode.UNKNOWN_MEMBER_ID),
    ],
)
def test_joins_that_are_refused(script: Script, fields: dict[str, Any], code: ErrorCode) -> None:
    stable(script)
    assert script.join("c", **fields).code is code
    assert script.group.state is ClassicGroupState.STABLE


def test_another_type_of_members_is_refused(script: Script) -> None:
    stable(script)
    refused = script.send(ClassicJoin("r", "", "c", "connect", RANGE, must_know_id=False))
    assert refused.code is ErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_the_protocol_with_the_most_votes_is_selected(script: Script) -> None:
    def likes(*names: str) -> tuple[AssignmentProtocol, ...]:
        return tuple(AssignmentProtocol(name, name.encode()) for name in names)

    a = script.join("a", protocols=likes("range", "sticky", "own")).member_id
    script.join("b", protocols=likes("sticky", "range"))
    script.join("c", protocols=likes("sticky", "range"))
    assert script.join("a", a, protocols=likes("range", "sticky", "own")).protocol == "sticky"
    assert {member.metadata for member in script.last("a").members} == {b"sticky"}


def test_a_change_during_assignment_restarts_the_rebalance(script: Script) -> None:
    a, b = stable(script)
    script.join("a", a)
    script.join("b", b)
    waiting = script.sync(b)
    assert waiting is None
    script.join("c")
    assert [answer.code for answer in script.answers.values() if isinstance(answer, SyncResult)][
        -1
    ] is ErrorCode.REBALANCE_IN_PROGRESS
    assert script.sync(a, {a: b"late"}).code is ErrorCode.REBALANCE_IN_PROGRESS
    assert script.beat(a, 1) is ErrorCode.ILLEGAL_GENERATION


def test_a_lost_response_is_repeated(script: Script) -> None:
    a, b = stable(script)
    assert script.join("b", b).generation == 2, "nothing has changed"
    assert script.join("b", b, (AssignmentProtocol("range", b"other topics"),)) is None
    assert script.join("a", a).generation == 3
    assert script.join("b", b, (AssignmentProtocol("range", b"other topics"),)).generation == 3
    assert script.join("a", a).generation == 3


def test_a_member_that_sends_no_heartbeat_is_lost(script: Script) -> None:
    a, b = stable(script)
    script.tick(6_000)
    assert script.beat(a) is ErrorCode.NONE
    assert script.group.next_deadline() == 11_000
    script.tick(4_000)
    assert list(script.group.members) == [a]
    assert script.beat(a) is ErrorCode.REBALANCE_IN_PROGRESS
    assert script.beat(b) is ErrorCode.UNKNOWN_MEMBER_ID
    assert [member.member_id for member in script.join("a", a).members] == [a]


def test_a_member_that_does_not_rejoin_in_time_is_removed(script: Script) -> None:
    a, b = stable(script)
    script.join("c")
    for _ in range(12):
        script.beat(a)
        script.beat(b)
        script.tick(5_000)
    assert script.group.state is ClassicGroupState.COMPLETING
    assert list(script.group.members) == ["c-6"]
    assert script.last("c").leader == "c-6"


def test_a_member_that_does_not_sync_in_time_is_removed(script: Script) -> None:
    a, b = stable(script)
    script.join("a", a)
    script.join("b", b, (AssignmentProtocol("range", b"new"),))
    assert script.sync(a, {a: b"0"}).assignment == b"0"
    for _ in range(12):
        script.beat(a)
        script.beat(b)
        script.tick(5_000)
    assert list(script.group.members) == [a]


def test_members_leave(script: Script) -> None:
    a, b = stable(script)
    assert script.leave(LeavingMember("nobody"), LeavingMember(a)) == (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.NONE)
    assert script.group.leader == b
    script.group.is_changed = False
    assert script.leave(LeavingMember(b)) == (ErrorCode.NONE,)
    assert script.group.state == ClassicGroupState.EMPTY
    assert script.group.generation == 3
    assert script.group.is_changed is True
    assert script.join("c").generation == 4


# Static members


def static(script: Script) -> tuple[str, str]:
    a = script.join("a", instance_id="one").member_id
    script.join("b", instance_id="two")
    script.join("a", a, instance_id="one")
    b = script.last("b").member_id
    script.sync(b, instance_id="two")
    script.sync(a, {a: b"0", b: b"1"}, instance_id="one")
    assert script.group.state is ClassicGroupState.STABLE
    script.group.is_changed = False
    return a, b


def test_a_static_member_comes_back_to_its_assignment(script: Script) -> None:
    _, b = static(script)
    back = script.join("b", instance_id="two")
    assert back.generation == 2
    assert back.skips_assignment is False
    assert back.leader == "a-1"
    assert script.group.is_changed, "its new id is to be recorded"
    assert script.sync(back.member_id, instance_id="two").assignment == b"1"
    assert script.beat(b, instance_id="two") is ErrorCode.FENCED_INSTANCE_ID
    assert script.beat(b) is ErrorCode.UNKNOWN_MEMBER_ID
    assert script.group.commit_code(b, 2, "two") is ErrorCode.FENCED_INSTANCE_ID


@pytest.mark.parametrize(("kept", "state"), [([0, 1], ClassicGroupState.STABLE), ([0], ClassicGroupState.COMPLETING)])
def test_a_static_member_that_restarts_instead_of_revoking_causes_a_rebalance(
    script: Script, kept: list[int], state: ClassicGroupState
) -> None:
    """Otherwise the second half of a cooperative rebalance never happens, and partition 1 has no owner."""
    owned = "0001 00000001 000174 ffffffff 00000001 000174 00000002 00000000 00000001"  # version 1: t-0 and t-1
    member = script.join(
        "a", protocols=(AssignmentProtocol("range", bytes.fromhex(owned)),), instance_id="one"
    ).member_id
    script.sync(member, {member: ConsumerProtocolAssignment(partitions={"t": kept}).write()}, instance_id="one")
    script.join("a", instance_id="one")
    assert script.group.state is state


def test_a_static_leader_comes_back_and_assigns_nothing(script: Script) -> None:
    a, _ = static(script)
    back = script.join("a", instance_id="one")
    assert back.leader == back.member_id
    assert back.skips_assignment is True
    assert len(back.members) == 2
    old_client = script.join("a", instance_id="one", can_skip_assignment=False)
    assert old_client.leader == back.member_id, "it takes itself for a follower"
    assert old_client.members == (), "it takes itself for a follower"
    assert a not in script.group.members


def test_a_static_member_that_is_away_keeps_its_place(script: Script) -> None:
    a, b = static(script)
    script.join("c", session_timeout_ms=100_000)
    script.beat(b, instance_id="two")
    script.join("a", a, instance_id="one")
    for _ in range(7):
        script.beat(b, instance_id="two")
        script.tick(9_000)
    assert script.group.state is ClassicGroupState.COMPLETING
    assert b in script.group.members
    assert script.leave(LeavingMember("", "two")) == (ErrorCode.NONE,), "an administrator removes it"


def test_a_second_process_with_the_same_instance_id_fences_the_first(script: Script) -> None:
    a, _ = static(script)
    script.join("c")
    assert script.join("a", a, instance_id="one") is None
    assert script.join("a", instance_id="one") is None
    fenced = next(answer for answer in script.answers.values() if isinstance(answer, JoinResult) and answer.code)
    assert fenced.code is ErrorCode.FENCED_INSTANCE_ID


# What else there is


def test_an_empty_group_may_wait_for_further_members() -> None:
    script = Script(initial_delay_ms=3_000)
    assert script.join("a") is None
    script.tick(2_000)
    assert script.join("b") is None
    script.tick(1_000)
    assert script.group.state is ClassicGroupState.PREPARING, "b came meanwhile"
    script.tick(3_000)
    assert len(script.last("a").members) == 2


def test_a_group_survives_a_restart(script: Script) -> None:
    a, b = stable(script)
    record = script.group.record(now_ms=5)
    again = Script(ClassicGroup.load(record, now_ms=1_000))
    assert again.group.record(now_ms=5) == record
    again.tick(9_999)
    assert again.beat(a) is ErrorCode.NONE
    assert again.sync(b).assignment == b"1"


def test_commit_validation(script: Script) -> None:
    assert script.group.commit_code("", -1) is ErrorCode.NONE
    a, b = stable(script)
    assert script.group.commit_code("", -1) is ErrorCode.UNKNOWN_MEMBER_ID
    assert script.group.commit_code(a, 2) is ErrorCode.NONE
    assert script.group.commit_code(a, 1) is ErrorCode.ILLEGAL_GENERATION
    script.join("c")
    assert script.group.commit_code(a, 2) is ErrorCode.NONE, "before it joins again"
    script.join("a", a)
    script.join("b", b)
    assert script.group.commit_code(a, 3) is ErrorCode.REBALANCE_IN_PROGRESS


@pytest.mark.parametrize("delay_ms", [0, 500])
def test_every_request_is_answered_once_under_random_events(seed: int, delay_ms: int) -> None:
    chance = random.Random(seed)
    for _ in range(60):
        script = Script(initial_delay_ms=delay_ms)
        sent = Counter[Any]()
        ids = ["", "nobody"]

        for number in range(150):
            member = chance.choice(ids[-6:])
            instance = chance.choice([None, None, "one", "two"])
            generation = script.group.generation - chance.choice([0, 0, 0, 1])
            protocols = chance.choice(
                [RANGE, (*RANGE, AssignmentProtocol("own", b"")), (AssignmentProtocol("range", b"%d" % number),)]
            )
            timeouts = chance.choice([200, 2_000]), chance.choice([300, 3_000])
            needs_id = chance.random() < 0.5
            event = chance.choice(
                [
                    ClassicJoin(
                        number, member, f"m{number}", "t", protocols, *timeouts, instance, must_know_id=needs_id
                    ),
                    ClassicJoin(number, "", f"m{number}", "t", protocols, *timeouts, must_know_id=needs_id),
                    ClassicSync(number, member, generation, dict.fromkeys(script.group.members, b"x"), instance),
                    ClassicHeartbeat(number, member, generation, instance),
                    ClassicLeave(number, (LeavingMember(member, instance),)),
                    ClassicTick(),
                ]
            )

            sent.update([number] if not isinstance(event, ClassicTick) else [])
            script.send(event)
            ids += [member_id for member_id in [*script.group.members, *script.group.pending] if member_id not in ids]
            script.now += chance.choice([0, 1, 50, 400])

        # Abandoning the group answers the requests that still wait.
        for answer in script.group.abandon(ErrorCode.UNKNOWN_MEMBER_ID):
            assert answer.request not in script.answers
            script.answers[answer.request] = answer
        assert sent.keys() == script.answers.keys()
