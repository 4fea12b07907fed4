"""Assignors: Kafka's known results, and the invariants of every assignment."""

from collections import Counter
from collections.abc import Mapping, Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kafkalite.errors import ConfigError
from kafkalite.local.groups.assignors import ASSIGNORS, Assignments, MemberSubscription, assign, resolve_assignor

Topics = Mapping[str, Sequence[int]]
Named = Mapping[str, str]
"""An assignment as people write it: member to `topic-partition` names."""


def topics_of(**counts: int) -> dict[str, list[int]]:
    """Topics with so many partitions; log ids that say nothing of their order."""
    ids = iter(range(1000, 0, -1))
    return {name: [next(ids) for _ in range(count)] for name, count in counts.items()}


def names(assignment: Assignments, topics: Topics) -> Named:
    name = {log_id: f"{topic}p{number}" for topic, ids in topics.items() for number, log_id in enumerate(ids)}
    return {member: " ".join(sorted(name[log_id] for log_id in ids)) for member, ids in assignment.items()}


def ids(text: str, topics: Topics) -> frozenset[int]:
    return frozenset(topics[label.rpartition("p")[0]][int(label.rpartition("p")[2])] for label in text.split())


def made(strategy: str, topics: Topics, **members: str) -> Named:
    """Members by `topics/owned/instance id`, the last two if there are any."""
    wants = {}
    for member, text in members.items():
        subscribed, owned, instance = (*text.split("/"), "", "")[:3]
        wants[member] = MemberSubscription(tuple(subscribed.split()), ids(owned, topics), instance or None)
    return names(assign(strategy, wants, topics), topics)


# Kafka's own cases (RangeAssignorTest, RoundRobinAssignorTest, AbstractStickyAssignorTest, the class comments)

ALL = ["range", "roundrobin", "sticky", "cooperative-sticky"]
STICKY = ["sticky", "cooperative-sticky"]


@pytest.mark.parametrize("strategy", ALL)
def test_one_member_has_all_partitions_of_its_topics_only(strategy: str) -> None:
    assert made(strategy, topics_of(t=3, other=3), c="t") == {"c": "tp0 tp1 tp2"}
    assert made(strategy, topics_of(t1=1, t2=2), c="t1 t2") == {"c": "t1p0 t2p0 t2p1"}


@pytest.mark.parametrize("strategy", ALL)
def test_a_topic_that_is_missing_or_without_partitions_gives_nothing(strategy: str) -> None:
    assert made(strategy, topics_of(t=0), c="t absent") == {"c": ""}
    assert made(strategy, topics_of(t=2), c="") == {"c": ""}
    assert made(strategy, topics_of(t=2)) == {}


@pytest.mark.parametrize("strategy", ALL)
def test_more_members_than_partitions_leaves_the_last_without(strategy: str) -> None:
    assert made(strategy, topics_of(t=1), c1="t", c2="t") == {"c1": "tp0", "c2": ""}
    assert made(strategy, topics_of(t=2), c1="t", c2="t") == {"c1": "tp0", "c2": "tp1"}


@pytest.mark.parametrize(
    ("strategy", "c1", "c2"),
    [
        ("range", "t1p0 t1p1 t2p0 t2p1", "t1p2 t2p2"),
        ("roundrobin", "t1p0 t1p2 t2p1", "t1p1 t2p0 t2p2"),
        ("sticky", "t1p0 t1p2 t2p1", "t1p1 t2p0 t2p2"),
    ],
)
def test_two_members_two_topics_six_partitions_as_kafka(strategy: str, c1: str, c2: str) -> None:
    topics = topics_of(t1=3, t2=3)
    assert made(strategy, topics, c1="t1 t2", c2="t1 t2") == {"c1": c1, "c2": c2}
    # Instance ids come before member ids, and those who have one before those who have none.
    assert made(strategy, topics, b="t1 t2//i1", a="t1 t2//i2") == {"b": c1, "a": c2}
    assert made(strategy, topics, b="t1 t2//i1", a="t1 t2") == {"b": c1, "a": c2}


@pytest.mark.parametrize("strategy", ["range", "roundrobin"])
def test_mixed_topics_as_kafka(strategy: str) -> None:
    assert made(strategy, topics_of(t1=3, t2=2), c1="t1", c2="t1 t2", c3="t1") == {
        "c1": "t1p0", "c2": "t1p1 t2p0 t2p1", "c3": "t1p2",
    }  # fmt: skip


def test_range_static_members_and_a_dynamic_one_as_kafka() -> None:
    topics = topics_of(t1=5, t2=4)
    everything = "t1 t2"
    expected = {"c1": "t1p0 t1p1 t2p0", "c2": "t1p2 t2p1", "c3": "t1p3 t2p2", "c4": "t1p4 t2p3"}
    members = {"c4": everything, "c3": f"{everything}//i3", "c1": f"{everything}//i1", "c2": f"{everything}//i2"}
    assert made("range", topics, **members) == expected


def test_range_co_partitions_topics_with_as_many_partitions() -> None:
    topics = topics_of(clicks=7, orders=7)
    for text in made("range", topics, a="clicks orders", b="clicks orders", c="clicks orders").values():
        parts = text.split()
        assert [label.replace("clicks", "orders") for label in parts if "clicks" in label] == parts[len(parts) // 2 :]


def test_roundrobin_static_members_keep_theirs_under_other_member_ids_as_kafka() -> None:
    topics = topics_of(t1=5, t2=5)
    first = made("roundrobin", topics, c1="t1 t2//i1", c2="t1 t2//i2", c3="t1 t2//i3")
    assert list(first.values()) == ["t1p0 t1p3 t2p1 t2p4", "t1p1 t1p4 t2p2", "t1p2 t2p0 t2p3"]
    assert made("roundrobin", topics, c1="t1 t2//i1", c5="t1 t2//i2", c4="t1 t2//i3") == {
        "c1": first["c1"], "c5": first["c2"], "c4": first["c3"],
    }  # fmt: skip


def test_roundrobin_differing_subscriptions_as_kafka() -> None:
    assert made("roundrobin", topics_of(t0=1, t1=2, t2=3), c0="t0", c1="t0 t1", c2="t0 t1 t2") == {
        "c0": "t0p0", "c1": "t1p0", "c2": "t1p1 t2p0 t2p1 t2p2",
    }  # fmt: skip


@pytest.mark.parametrize("strategy", STICKY)
def test_sticky_first_example_of_kafka(strategy: str) -> None:
    topics = topics_of(t0=2, t1=2, t2=2, t3=2)
    everything = "t0 t1 t2 t3"
    first = made(strategy, topics, c0=everything, c1=everything, c2=everything)
    assert first == {"c0": "t0p0 t1p1 t3p0", "c1": "t0p1 t2p0 t3p1", "c2": "t1p0 t2p1"}
    without = made(strategy, topics, c0=f"{everything}/{first['c0']}", c2=f"{everything}/{first['c2']}")
    assert without == {"c0": "t0p0 t1p1 t2p0 t3p0", "c2": "t0p1 t1p0 t2p1 t3p1"}


@pytest.mark.parametrize("strategy", STICKY)
def test_sticky_second_example_of_kafka(strategy: str) -> None:
    topics = topics_of(t0=1, t1=2, t2=3)
    first = made(strategy, topics, c0="t0", c1="t0 t1", c2="t0 t1 t2")
    assert first == {"c0": "t0p0", "c1": "t1p0 t1p1", "c2": "t2p0 t2p1 t2p2"}
    without = made(strategy, topics, c1=f"t0 t1/{first['c1']}", c2=f"t0 t1 t2/{first['c2']}")
    assert without == {"c1": "t0p0 t1p0 t1p1", "c2": "t2p0 t2p1 t2p2"}


@pytest.mark.parametrize("strategy", STICKY)
@pytest.mark.parametrize(
    ("counts", "before", "after"),
    [
        ((2, 3), ("t1p0 t2p1", "t1p1 t2p2"), ("t1p0 t2p0 t2p1", "t1p1 t2p2")),  # own the least, expect the most
        ((2, 2), ("t1p0 t2p0", "t1p1 t2p1", ""), ("t1p0", "t1p1 t2p1", "t2p0")),  # own the most, too many of them
        ((2, 3), ("t1p0", "t1p1", ""), ("t1p0 t2p1", "t1p1 t2p2", "t2p0")),  # all own too little
    ],
)
def test_sticky_quotas_as_kafka(
    strategy: str, counts: tuple[int, int], before: tuple[str, ...], after: tuple[str, ...]
) -> None:
    topics = topics_of(t1=counts[0], t2=counts[1])
    assignment = made(strategy, topics, **{f"c{number}": f"t1 t2/{owned}" for number, owned in enumerate(before)})
    assert tuple(assignment.values()) == after


def test_sticky_revokes_evenly_across_topics_as_kafka() -> None:
    topics = topics_of(t1=12, t2=12)
    everything = ("t1", "t2")
    assignment: Assignments = {"c1": frozenset(topics["t1"] + topics["t2"])}
    for members, count in [(("c1", "c2"), 6), (("c1", "c2", "c3", "c4"), 3), (("c3", "c4"), 6)]:
        wants = {name: MemberSubscription(everything, assignment.get(name, frozenset())) for name in members}
        assignment = assign("sticky", wants, topics)
        assert {len(owned.intersection(ids)) for owned in assignment.values() for ids in topics.values()} == {count}


def test_sticky_moves_along_a_third_member_when_there_is_no_other_way() -> None:
    topics = topics_of(a=3, b=1)
    # `full` can give only of a, `empty` takes only of b: the one between takes of a and gives b away.
    assignment = made("sticky", topics, full="a/ap0 ap1", between="a b/ap2 bp0", empty="b")
    assert assignment == {"full": "ap0 ap1", "between": "ap2", "empty": "bp0"}
    assignment = made("sticky", topics, full="a/ap0 ap1 ap2", between="a b/bp0", empty="b")
    assert assignment == {"full": "ap0 ap1", "between": "ap2", "empty": "bp0"}


def test_sticky_gives_a_newcomer_no_more_than_its_share_at_once() -> None:
    """It would have to be moved on, and something else for it."""
    assignment = made("sticky", topics_of(t=5), m0="t", m1="t/tp0 tp1 tp2 tp3", m2="t", m3="t")
    assert assignment == {"m0": "tp4", "m1": "tp0 tp1", "m2": "tp3", "m3": "tp2"}


# Properties


def balance_problem(assignment: Assignments, wants: Mapping[str, MemberSubscription], topics: Topics) -> str | None:
    """A path along which a member could give to one that has two less."""
    topic_of = {log_id: topic for topic, ids in topics.items() for log_id in ids}
    gives = {
        giver: {taker for log_id in owned for taker in wants if topic_of[log_id] in wants[taker].topics}
        for giver, owned in assignment.items()
    }
    for start in wants:
        reached = {start}
        while fresh := {taker for giver in reached for taker in gives[giver]} - reached:
            reached |= fresh
        for end in reached:
            if len(assignment[start]) >= len(assignment[end]) + 2:
                return f"{start} has {len(assignment[start])}, {end} {len(assignment[end])}"
    return None


COUNTS = st.dictionaries(st.sampled_from("abcdef"), st.integers(0, 7), max_size=6)


@st.composite
def worlds(draw: st.DrawFn, equal: bool = False) -> tuple[dict[str, MemberSubscription], dict[str, list[int]]]:
    topics = topics_of(**draw(COUNTS))
    subscription = st.frozensets(st.sampled_from([*topics, "absent"]))
    same = draw(subscription)
    everything = [log_id for ids in topics.values() for log_id in ids]
    owned = st.frozensets(st.sampled_from(everything)) if everything else st.just(frozenset[int]())
    wants = {}
    left = frozenset(everything)
    for number in range(draw(st.integers(1, 6))):
        had = draw(owned) & left
        left -= had
        instance = draw(st.none() | st.just(f"i{9 - number}"))
        wants[f"m{number}"] = MemberSubscription(same if equal else draw(subscription), had, instance)
    return wants, topics


FEW = settings(max_examples=60, deadline=None)


@pytest.mark.parametrize("strategy", ALL)
@FEW
@given(world=worlds())
def test_every_partition_goes_to_one_subscriber(
    strategy: str, world: tuple[dict[str, MemberSubscription], dict[str, list[int]]]
) -> None:
    wants, topics = world
    assignment = ASSIGNORS[strategy](wants, topics)
    assert assignment.keys() == wants.keys()
    given_out = Counter(log_id for owned in assignment.values() for log_id in owned)
    subscribed = {topic for member in wants.values() for topic in member.topics}
    assert given_out == Counter(log_id for topic in subscribed for log_id in topics.get(topic, ()))
    for member, owned in assignment.items():
        assert owned <= {log_id for topic in wants[member].topics for log_id in topics.get(topic, ())}
    assert assignment == ASSIGNORS[strategy](dict(reversed(wants.items())), dict(reversed(topics.items())))


@FEW
@given(world=worlds())
def test_sticky_is_balanced_whatever_the_subscriptions(
    world: tuple[dict[str, MemberSubscription], dict[str, list[int]]],
) -> None:
    wants, topics = world
    assert balance_problem(assign("sticky", wants, topics), wants, topics) is None


@FEW
@given(world=worlds())
def test_sticky_leaves_a_balanced_assignment_alone(
    world: tuple[dict[str, MemberSubscription], dict[str, list[int]]],
) -> None:
    wants, topics = world
    first = assign("sticky", wants, topics)
    again = {name: MemberSubscription(member.topics, first[name], member.instance_id) for name, member in wants.items()}
    assert assign("sticky", again, topics) == first


@FEW
@given(world=worlds(equal=True))
def test_sticky_moves_no_more_than_balance_demands(
    world: tuple[dict[str, MemberSubscription], dict[str, list[int]]],
) -> None:
    wants, topics = world
    assignment = assign("sticky", wants, topics)
    counts = sorted(map(len, assignment.values()))
    assert counts[-1] - counts[0] <= 1
    valid = {log_id for topic in wants["m0"].topics for log_id in topics.get(topic, ())}
    # The most that can be kept: those who own most get the larger quotas.
    owned = sorted((len(member.owned & valid) for member in wants.values()), reverse=True)
    kept = sum(len(assignment[name] & member.owned) for name, member in wants.items())
    assert kept == sum(min(had, quota) for had, quota in zip(owned, counts[::-1], strict=True))


@FEW
@given(world=worlds(equal=True), data=st.data())
def test_sticky_a_member_that_leaves_moves_its_own_partitions_only(
    world: tuple[dict[str, MemberSubscription], dict[str, list[int]]], data: st.DataObject
) -> None:
    wants, topics = world
    before = assign("sticky", wants, topics)
    left = data.draw(st.sampled_from(sorted(wants)))
    stay = {
        name: MemberSubscription(subscription.topics, before[name], subscription.instance_id)
        for name, subscription in wants.items()
        if name != left
    }
    after = assign("sticky", stay, topics)
    assert all(after[name] >= before[name] for name in stay)


@FEW
@given(world=worlds(equal=True))
def test_sticky_a_member_that_joins_moves_what_it_gets_and_nothing_else(
    world: tuple[dict[str, MemberSubscription], dict[str, list[int]]],
) -> None:
    wants, topics = world
    before = assign("sticky", wants, topics)
    grown = {
        name: MemberSubscription(subscription.topics, before[name], subscription.instance_id)
        for name, subscription in wants.items()
    }
    grown["new"] = MemberSubscription(wants["m0"].topics)
    after = assign("sticky", grown, topics)
    moved = {log_id for name in wants for log_id in before[name] - after[name]}
    assert moved == after["new"]
    assert len(moved) == min(map(len, after.values()))


# A function of one's own, and names


def test_unknown_assignor_error_suggests_the_closest_name() -> None:
    with pytest.raises(ConfigError, match="did you mean 'cooperative-sticky'"):
        resolve_assignor("cooperative_stiky")
    with pytest.raises(ConfigError, match=r"'zebra'.* range, roundrobin, sticky, cooperative-sticky"):
        resolve_assignor("zebra")


def first_takes_all(wants: Mapping[str, MemberSubscription], topics: Topics) -> Assignments:
    return {min(wants): frozenset(log_id for ids in topics.values() for log_id in ids)}


def test_custom_assignor_is_named_by_module_and_qualname() -> None:
    name, function = resolve_assignor(first_takes_all)
    assert name.endswith("test_assignors.first_takes_all")
    assert function is first_takes_all
    wants = {"a": MemberSubscription(("t",)), "b": MemberSubscription(("t",))}
    assert assign(first_takes_all, wants, {"t": [5, 6]}) == {"a": {5, 6}, "b": frozenset()}


@pytest.mark.parametrize(
    ("made_of_it", "complaint"),
    [
        ({"a": {5}}, "t-1 .log 6. to no member.* a, b"),
        ({"a": {5, 6}, "b": {6}}, "log 6 to a .*to b"),
        ({"a": {5, 6}, "c": {7}}, "to c, .*not a member"),
        ({"a": {5, 6, 7}}, "u-0 to a, .*not a subscriber.* of b"),
        ({"a": {5, 6}, "b": {7, 8}}, "log 8 to b, .*no member"),
        (None, "returned NoneType"),
    ],
)
def test_invalid_custom_assignment_is_reported(made_of_it: object, complaint: str) -> None:
    wants = {"a": MemberSubscription(("t",)), "b": MemberSubscription(("t", "u"))}
    with pytest.raises(ConfigError, match=complaint):
        assign(lambda *_: made_of_it, wants, {"t": [5, 6], "u": [7], "v": [8]})  # type: ignore[arg-type, return-value]


# Size
