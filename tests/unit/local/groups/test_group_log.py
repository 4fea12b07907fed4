"""A group in the index: its state round-trips, even if its topics change in between."""

from typing import Any

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.local.groups.events import Install, Join, Leave
from kafkalite.local.groups.group_log import LoadedGroup, TopicLookup, committed, groups, load, members_of
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.storage import internal_logs
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot
from tests.unit.local.groups.invariants import description, violations
from tests.unit.local.groups.kit import filled

pytestmark = pytest.mark.store(durability="none")

Store = kafkalite.Store
NOW_MS = 1_000


def loaded(store: Store, group_id: str = "g") -> LoadedGroup:

    def read(snapshot: Snapshot) -> LoadedGroup:
        stored = load(snapshot, group_id, engine_of(store).member_files)
        stored.changes()  # reads the topics that it needs while it can
        return stored

    return engine_of(store).read(read)


def stepped(store: Store, *events: Any, group_id: str = "g") -> list[bytes]:
    """Step a group under WRITE; returns the keys of what was written."""
    keys: list[bytes] = []

    def decide(snapshot: Snapshot) -> list[Append]:
        stored = load(snapshot, group_id, engine_of(store).member_files)
        for event in events:
            stored.group.step(event, NOW_MS)
        records = stored.changes()
        keys[:] = [key for key, _ in records]
        return [Append(OFFSETS_LOG, internal_logs.batch_of(records))] if records else []

    engine_of(store).decide(decide, waits=False)
    return keys


def join(name: str, *topics: str, **fields: Any) -> Join:
    settings: dict[str, Any] = {"patterns": (), "instance_id": None, "assignors": ("range",)} | fields
    return Join(
        name, topics or ("t",), settings["patterns"], settings["instance_id"], settings["assignors"],
        45_000, 300_000, "client", "/local",
    )  # fmt: skip


def facts(group: GroupStateMachine) -> dict[str, Any]:
    """What must come back: all but deadlines, which are volatile."""
    return description(group)


def test_unknown_group_loads_as_empty(store: Store) -> None:
    stored = loaded(store)
    assert stored.group.epoch == 0
    assert stored.group.members == {}
    assert stored.raw == {}
    assert stored.changes() == []


@pytest.mark.parametrize("fields", [{}, {"patterns": ("t.*", "u"), "instance_id": "i"}, {"assignors": ()}])
def test_group_state_round_trips(store: Store, fields: dict[str, Any]) -> None:
    logs = filled(store, partitions=3)._state.log_ids
    stepped(store, join("a", **fields), join("b", assignors=fields.get("assignors", ("range",))))
    group = loaded(store).group
    stepped(store, Install(group.epoch, {"a": frozenset(logs[:2]), "b": frozenset(logs[2:])}))
    reloaded = loaded(store).group
    assert violations(reloaded) == []
    assert {name: member.assigned for name, member in reloaded.members.items()} == {
        "a": frozenset(logs[:2]),
        "b": frozenset(logs[2:]),
    }
    assert reloaded.members["a"].instance_id == fields.get("instance_id")
    assert "|".join(reloaded.members["a"].patterns) == "|".join(fields.get("patterns", ()))
    assert facts(reloaded) == facts(loaded(store).group)


def test_unchanged_records_are_not_written(store: Store) -> None:
    filled(store)
    first = stepped(store, join("a"))
    assert len(first) == len(set(first))
    assert stepped(store, join("a")) == []
    assert stepped(store, Install(99, {})) == []


def test_a_member_that_left_leaves_nothing_behind(store: Store) -> None:
    filled(store)
    stepped(store, join("a"), join("b"))
    stepped(store, Leave("a", is_final=True))
    stepped(store, Leave("b", is_final=True))
    stored = loaded(store)
    assert stored.group.members == {}
    assert stored.group.epoch == stored.group.target_epoch > 0
    assert len(stored.raw) == 3, "the group's epoch, its target's, and the topics it met"


def test_deleted_partitions_have_no_owner(store: Store) -> None:
    logs = filled(store, partitions=2)._state.log_ids
    others = filled(store, name="u")._state.log_ids
    stepped(store, join("a", "t", "u"))
    stepped(store, Install(loaded(store).group.epoch, {"a": frozenset([*logs, *others])}))
    store.delete_topic("t")
    member = loaded(store).group.members["a"]
    assert member.assigned == frozenset(others)
    filled(store, partitions=2)
    assert loaded(store).group.members["a"].assigned == frozenset(others), "a new topic of that name is another one"


def test_topics_translate_both_ways(store: Store) -> None:
    topic = filled(store, partitions=3)._state
    other = filled(store, name="u")._state

    def check(snapshot: Snapshot) -> None:
        topics = TopicLookup(snapshot)
        logs = frozenset([topic.log_ids[0], topic.log_ids[2], *other.log_ids])
        named = topics.partitions(logs)
        assert named == {topic.topic_id: (0, 2), other.topic_id: (0,)}
        assert topics.logs(named) == logs
        assert topics.logs({topic.topic_id: (0, 99), b"?" * 16: (0,)}) == {topic.log_ids[0]}
        assert topics.owner(10_000) is None
        assert topics.named("nothing") is None
        assert topics.identified(b"?" * 16) is None
        assert topics.partitions(frozenset([10_000])) == {}

    engine_of(store).read(check)


@pytest.mark.parametrize("name", ["g", "g" * 249, "ü" * 124, "g\x01", " "])
def test_groups_with_a_common_prefix_are_separate(store: Store, name: str) -> None:
    topic = filled(store)
    names = {name, "g", "gg", "G"}
    for group_id in sorted(names):
        with store.consumer_group(group_id, topic) as group:
            group.commit({TopicPartition("t", 0): len(group_id) % 5 + 1})

    def check(snapshot: Snapshot) -> None:
        assert groups(snapshot) == sorted(names)
        for stored_id in names:
            commit = committed(snapshot, stored_id, "t", 0)
            assert commit is not None

    engine_of(store).read(check)
    for group_id in names:
        assert loaded(store, group_id).group.members == {}


def test_offsets_alone_make_a_group(store: Store) -> None:
    filled(store)

    def check(snapshot: Snapshot) -> None:
        assert groups(snapshot) == []
        assert committed(snapshot, "g", "t", 0) is None

    engine_of(store).read(check)


def test_members_are_found_by_their_files(store: Store) -> None:
    topic = filled(store)
    one_group, same_group, other_group = (store.consumer_group(name, topic) for name in ("g", "g", "h"))
    with (
        one_group,
        same_group,
        other_group,
    ):
        members_by_group = engine_of(store).read(members_of, engine_of(store).member_files.own)
        assert {name: len(members) for name, members in members_by_group.items()} == {"g": 2, "h": 1}
        assert engine_of(store).read(members_of, {"0123456789abcde"}) == {}
