"""Classic groups of a served store: persistence, descriptions, and separation from other groups.

See also `test_migration`.
"""

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, GroupNotEmptyError, InvalidGroupIdError
from kafkalite.local.groups import admin
from kafkalite.local.groups.group_log import Committed
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.groups.classic_events import (
    AssignmentProtocol,
    ClassicHeartbeat,
    ClassicJoin,
    ClassicLeave,
    ClassicResponse,
    ClassicSync,
    JoinResult,
    LeavingMember,
)
from kafkalite.network.server.groups.classic_groups import ClassicGroups, new_member_id
from kafkalite.system import clock
from tests.unit.network.server.groups.kit import serving
from tests.unit.storage.kit import Fault, abandon, reboot

Open = Callable[..., kafkalite.Store]
numbers = itertools.count(1)
T0 = TopicPartition("t", 0)
ALL = b"\0\1" + b"\0\0\0\1" + b"\0\1t" + b"\0\0\0\2" + b"\0\0\0\0" + b"\0\0\0\1" + b"\xff\xff\xff\xff"
"""A consumer's assignment as Kafka's clients write it: t-0 and t-1."""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "s.klite"


@pytest.fixture
def store(open_store: Open, path: Path) -> kafkalite.Store:
    opened = open_store(path)
    opened.topic("t", partitions=2).append_many([b"0", b"1", b"2"], partition=0)
    return opened


@pytest.fixture
def served(store: kafkalite.Store) -> Iterator[ClassicGroups]:
    with serving(store):
        yield ClassicGroups(engine_of(store))


def ask(groups: ClassicGroups, event: Any, group_id: str = "g") -> Any:
    """The answer to the event; None while it waits."""
    return {answer.request: answer for answer in groups.step(group_id, event)}.get(event.request)


def join(groups: ClassicGroups, member_id: str = "", group_id: str = "g") -> Any:
    protocols = (AssignmentProtocol("range", b"topics"),)
    event = ClassicJoin(
        next(numbers), member_id, new_member_id("client"), "consumer", protocols, 10_000, must_know_id=False
    )
    return ask(groups, event, group_id)


def member(groups: ClassicGroups, group_id: str = "g") -> str:
    """The only member of a stable group."""
    joined = join(groups, group_id=group_id)
    member_id: str = joined.member_id
    synced = ask(groups, ClassicSync(next(numbers), member_id, joined.generation, {member_id: ALL}), group_id)
    assert synced.code == ErrorCode.NONE
    assert synced.assignment == ALL
    return member_id


def test_a_classic_group_is_shown_with_its_lag(store: kafkalite.Store, served: ClassicGroups) -> None:
    member_id = member(served)
    assert served.commit("g", {T0: Committed(1, "said")}, member_id, 1) == {T0: ErrorCode.NONE}
    (info,) = store.admin.groups()
    assert info.group_id == "g"
    assert info.type == "Classic"
    assert info.state == "Stable"
    assert info.epoch == 1
    assert info.lag == 2
    (shown,) = info.members
    assert shown.member_id == member_id
    assert shown.partitions == (T0, TopicPartition("t", 1))
    assert [(partition.committed, partition.end, partition.owner) for partition in info.partitions] == [
        (1, 3, member_id),
        (None, 0, member_id),
    ]
    assert admin.read_offsets(engine_of(store), "g") == {T0: Committed(1, "said")}


def test_refused_commits_have_error_codes(served: ClassicGroups) -> None:
    member_id = member(served)
    unknown = TopicPartition("t", 7)
    large = TopicPartition("t", 1)
    offsets = {T0: Committed(1), unknown: Committed(1), large: Committed(1, "x" * 4097)}
    assert list(served.commit("g", offsets, member_id, 1).values()) == [
        ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.OFFSET_METADATA_TOO_LARGE,
    ]  # fmt: skip
    assert served.commit("g", {T0: Committed(2)}, member_id, 2) == {T0: ErrorCode.ILLEGAL_GENERATION}
    assert served.commit("g", {T0: Committed(2)}) == {T0: ErrorCode.UNKNOWN_MEMBER_ID}
    assert served.commit("other", {T0: Committed(2)}) == {T0: ErrorCode.NONE}, "it assigns its partitions itself"
    with pytest.raises(InvalidGroupIdError):
        served.commit("a\0b", {T0: Committed(2)})


def test_an_embedded_member_is_refused_while_the_members_are_not_consumers(
    store: kafkalite.Store, served: ClassicGroups
) -> None:
    member_id = member(served)
    with pytest.raises(ConfigError, match=r"'g' .*classic protocol"), store.consumer_group("g", ["t"]):
        pass
    with pytest.raises(GroupNotEmptyError):
        store.admin.delete_group("g")
    served.commit("g", {T0: Committed(2)}, member_id, 1)
    ask(served, ClassicLeave(next(numbers), (LeavingMember(member_id),)))
    assert admin.describe_group(engine_of(store), "g").state == "Empty"
    with store.consumer_group("g", ["t"]) as group:
        assert [record.value for record in group.records(until="end")] == [b"2"], "it resumes after the clients"
        assert join(served).code is ErrorCode.REBALANCE_IN_PROGRESS
        assert served.commit("g", {T0: Committed(0)}) == {T0: ErrorCode.UNKNOWN_MEMBER_ID}
        assert admin.describe_group(engine_of(store), "g").type == "Consumer"
    assert join(served).code is ErrorCode.NONE
    store.admin.delete_group("g")


def test_an_embedded_member_that_was_first_ends_the_clients_group(
    store: kafkalite.Store, served: ClassicGroups
) -> None:
    joined = join(served)
    with store.consumer_group("g", ["t"]) as group:
        assert group.poll(timeout=0)
        refused = ask(served, ClassicSync(next(numbers), joined.member_id, 1, {joined.member_id: ALL}))
        assert refused.code is ErrorCode.REBALANCE_IN_PROGRESS


def test_a_group_without_members_may_become_a_share_group(store: kafkalite.Store, served: ClassicGroups) -> None:
    member_id = member(served)
    with pytest.raises(ConfigError, match=r"'g' .*consumer group with members"), store.share_group("g", ["t"]):
        pass
    ask(served, ClassicLeave(next(numbers), (LeavingMember(member_id),)))
    with store.share_group("g", ["t"]):
        assert admin.describe_group(engine_of(store), "g").type == "Share"
    assert join(served).code is ErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_members_come_back_after_a_power_cut(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [clock.boot_ms()]
    store = kafkalite.connect(path)
    store.topic("t", partitions=2)
    with serving(store):
        groups = ClassicGroups(engine_of(store))
        members = [member(groups, group_id) for group_id in ("g", "h")]
        store.flush()
    abandon(store)
    reboot(monkeypatch)
    with kafkalite.connect(path) as store, serving(store):
        monkeypatch.setattr(clock, "boot_ms", lambda: now[0])
        groups = ClassicGroups(engine_of(store))
        now[0] += 9_000
        assert groups.tick() == []
        assert ask(groups, ClassicHeartbeat(1, members[0], 1)).code is ErrorCode.NONE
        now[0] += 1_000
        assert groups.tick() == []
        assert [len(group.members) for group in store.admin.groups()] == [1, 0]
        assert store.check().ok


def test_without_a_server_the_members_do_not_count(store: kafkalite.Store) -> None:
    with serving(store):
        member_id = member(ClassicGroups(engine_of(store)))
    assert admin.describe_group(engine_of(store), "g").members == ()
    with store.consumer_group("g", ["t"]) as group:
        group.poll(timeout=0)
    with serving(store):
        groups = ClassicGroups(engine_of(store))
        assert groups.commit("g", {T0: Committed(0)}, member_id, 1) == {T0: ErrorCode.UNKNOWN_MEMBER_ID}


def test_a_group_that_cannot_be_recorded_joins_again(store: kafkalite.Store, served: ClassicGroups) -> None:
    first = join(served)
    assert join(served) is None
    join(served, first.member_id)
    follower = next(member_id for member_id in served.get("g").members if member_id != first.member_id)
    assert ask(served, ClassicSync("follower", follower, 2)) is None
    answers: list[ClassicResponse] = []
    with Fault(1, lambda: OSError(5, "the disk is broken")):
        answers += served.step("g", ClassicSync("leader", first.member_id, 2, {first.member_id: ALL}))
    assert {answer.request: answer.code for answer in answers if not isinstance(answer, JoinResult)} == {  # type: ignore[union-attr]
        "leader": ErrorCode.COORDINATOR_NOT_AVAILABLE,
        "follower": ErrorCode.COORDINATOR_NOT_AVAILABLE,
    }
    assert ask(served, ClassicHeartbeat(1, first.member_id, 2)).code is ErrorCode.UNKNOWN_MEMBER_ID
    assert member(served)


def test_groups_without_members_are_not_kept(served: ClassicGroups) -> None:
    for number in range(100):
        assert ask(served, ClassicHeartbeat(1, "nobody", 1), f"g{number}").code is ErrorCode.UNKNOWN_MEMBER_ID
    member_id = member(served)
    ask(served, ClassicLeave(1, (LeavingMember(member_id),)))
    assert served._groups == {}
