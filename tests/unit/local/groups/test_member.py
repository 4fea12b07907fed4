"""Members of a group in one process: assignment, fencing and rejoining, and topic changes."""

import gc
import itertools
import re
import threading
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from kafkalite import Topic, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.errors import ClosedError, ConcurrentUseError, ConfigError, FencedMemberError, UnknownTopicError
from kafkalite.local.groups.assignment import OwnedPartitions
from kafkalite.local.groups.assignors import ASSIGNORS
from kafkalite.local.groups.heartbeat import heartbeat_service
from kafkalite.local.groups.step import StepResult
from kafkalite.system import clock
from tests.conftest import OpenStore
from tests.kit.internals import membership
from tests.kit.manual_clock import ManualClock, until
from tests.unit.local.groups.kit import (
    FIRST,
    PATIENCE_S,
    SECOND,
    Calls,
    Group,
    Names,
    Store,
    filled,
    member_files,
    next_offset,
    offsets,
    one,
    outside,
    when_it_waits,
)

pytestmark = pytest.mark.store(durability="none")


@pytest.fixture
def topic(store: Store) -> Topic[Any, Any]:
    return filled(store)


# Topics


def test_regex_matches_new_topics(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", [re.compile("t.*")], value=str) as group:
        assert [record.value for record in group.records(until="end")] == ["0", "1", "2", "3", "4", "5"]
        filled(store, 2, partitions=2, name="other")
        filled(store, 2, partitions=2, name="t2")
        records = list(group.records(until=None, max_records=4, timeout=PATIENCE_S))
        assert Counter(record.topic for record in records) == {"t2": 4}
        assert [record.value for record in records].count("1") == 2
        assert {partition.topic for partition in group.assignment} == {"t", "t2"}


def test_a_regex_means_whole_names_and_its_own_flags(store: Store) -> None:
    for name in ("orders", "Orders", "orders-2", "pre-orders"):
        filled(store, 1, name=name)
    with store.consumer_group("g", [re.compile("orders", re.IGNORECASE), "orders-2"]) as group:
        assert {record.topic for record in group.records(until="end")} == {"orders", "Orders", "orders-2"}


@pytest.mark.parametrize(
    "source", ["(?i)orders", "(?s)(?#why)(?ai)orders", "(?x) # any case\n (?i) orders # and no suffix"]
)
def test_a_regex_may_have_inline_flags(store: Store, source: str) -> None:
    for name in ("Orders", "orders-2", "bills", "Bills"):
        filled(store, 1, name=name)

    with store.consumer_group("g", [re.compile(source), "bills"]) as group:
        topics = {record.topic for record in group.records(until="end")}

    assert topics == {"Orders", "bills"}


def test_a_regex_that_matches_nothing_yet(store: Store) -> None:
    with store.consumer_group("g", [re.compile("later")]) as group:
        assert offsets(group.records(until="end")) == []
        filled(store, 2, name="later")
        assert offsets(group.records(until=None, max_records=2, timeout=PATIENCE_S)) == [0, 1]


def test_recreated_topic_is_read_from_the_beginning(store: Store, topic: Topic[Any, Any]) -> None:
    filled(store, 1, name="u")
    with store.consumer_group("g", [topic, "u"]) as group:
        list(group.records(until="end"))
        store.delete_topic("t")
        until(lambda: group.poll(timeout=0.01) == [] and len(group.assignment) == 1, "a deleted topic goes")
        assert group.committed() == {TopicPartition("u", 0): 1}
        filled(store, 2)
        records = list(group.records(until=None, max_records=2, timeout=PATIENCE_S))
        assert [(record.topic, record.offset) for record in records] == [("t", 0), ("t", 1)]
    with store.consumer_group("g", ["t"]) as group:
        assert group.committed() == {FIRST: 2}


def test_topic_deleted_with_records_in_flight(store: Store) -> None:
    topic = filled(store, 1000)
    with store.consumer_group("g", topic) as group:
        one(group)
        store.delete_topic("t")
        until(lambda: group.poll(timeout=0.01, max_records=1) == [] and not group.assignment, "nothing of it is left")
    assert next_offset(store) is None


def test_deleting_a_topic_deletes_its_offsets(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        list(group.records(until="end"))
    store.delete_topic("t")
    assert next_offset(store) is None


def test_an_unknown_topic_is_refused_on_entry(store: Store) -> None:
    with pytest.raises(UnknownTopicError, match="nothing"), store.consumer_group("g", "nothing"):
        pass
    assert member_files(store) == 0


@pytest.mark.parametrize("topics", [[], [5], 5, None, [re.compile(b"t")]])
def test_invalid_topics_are_refused(store: Store, topics: Any) -> None:
    with pytest.raises((ConfigError, TypeError)):
        store.consumer_group("g", topics)


def test_topics_of_two_types(store: Store) -> None:
    words = store.topic("words", value=str)
    numbers = store.topic("numbers", value=int)
    words.append("one")
    numbers.append(1)
    with store.consumer_group("g", [words, numbers]) as group:
        assert {record.topic: record.value for record in group.records(until="end")} == {"words": "one", "numbers": 1}


# Members


def test_two_members_in_one_thread_share_partitions(store: Store) -> None:
    topic = filled(store, 5, partitions=2)
    with store.consumer_group("g", topic) as one_member, store.consumer_group("g", topic) as other:
        assert len(other.assignment) == 1
        records = [*one_member.records(until="end"), *other.records(until="end")]
        assert Counter((record.partition, record.offset) for record in records) == Counter(
            itertools.product(range(2), range(5))
        )
        assert sorted(itertools.chain(*one_member.members().values())) == [FIRST, SECOND]


def test_more_members_than_partitions(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as one_member, store.consumer_group("g", topic) as other:
        assert offsets(other.records(until="end")) == []
        assert offsets(one_member.records(until="end")) == [0, 1, 2, 3, 4, 5]
        one_member.close()
        topic.append(b"new")
        assert offsets(other.records(until=None, max_records=1, timeout=PATIENCE_S)) == [6]


def test_a_long_client_id_and_group_id_fit_a_key(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g" * 249, topic, client_id="€" * 100) as group:
        assert group.poll(timeout=0)


def test_two_groups_read_the_same(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as one_group, store.consumer_group("h", topic) as other:
        assert offsets(one_group.records(until="end")) == offsets(other.records(until="end")) == [0, 1, 2, 3, 4, 5]


def test_threads_share_every_record_once(store: Store) -> None:
    topic = filled(store, 500, partitions=8)
    seen: list[list[tuple[int, int]]] = [[] for _ in range(5)]
    failures: list[BaseException] = []

    def member(mine: list[tuple[int, int]]) -> None:
        try:
            with store.consumer_group("g", topic) as group:
                records = group.records(until="end", timeout=PATIENCE_S)
                mine += [(record.partition, record.offset) for record in records]
        except BaseException as error:
            failures.append(error)

    threads = [threading.Thread(target=member, args=[mine]) for mine in seen]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert failures == []
    everything = Counter(itertools.chain(*seen))
    assert everything.keys() == set(itertools.product(range(8), range(500)))
    assert everything.total() == 4000, "nobody was killed, so nothing is repeated"
    for mine in seen:
        for partition in range(8):
            of_one = [offset for number, offset in mine if number == partition]
            assert of_one == sorted(of_one)
    assert member_files(store) == 0


def test_a_second_thread_is_refused(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        list(group.records(until="end"))
        reader = threading.Thread(target=group.poll, kwargs={"timeout": None})
        reader.start()
        member = membership(group)
        until(lambda: member.is_waiting, "the other thread waits")
        for call in (group.commit, group.position, group.poll, group.lag, group.members, lambda: next(iter(group))):
            with pytest.raises(ConcurrentUseError, match="one for each thread"):
                call()
        group.stop()
        reader.join()


def test_outside_of_the_block_calls_are_refused(store: Store, topic: Topic[Any, Any]) -> None:
    group = store.consumer_group("g", topic)
    for moment in ("before", "after"):
        for call in outside(group):
            with pytest.raises(ClosedError, match=r"closed|outside of its block"):
                call()
        assert group.assignment == []
        if moment == "before":
            with group:
                pass


def test_leaving_twice_and_entering_again(store: Store, topic: Topic[Any, Any]) -> None:
    group = store.consumer_group("g", topic)
    with group:
        list(group.records(until="end", max_records=2))
        group.close()
        group.close()
    with group:
        assert one(group).offset == 2


def test_a_dropped_member_warns_and_leaves(store: Store, topic: Topic[Any, Any]) -> None:
    group = store.consumer_group("g", topic)
    group.join()
    one(group)
    with pytest.warns(ResourceWarning, match="was not closed"):  # noqa: PT031
        del group
        gc.collect()
    until(lambda: member_files(store) == 0, "the member left")


def test_closing_the_store_leaves_and_commits_what_was_confirmed(tmp_path: Path, open_store: OpenStore) -> None:
    store = open_store(tmp_path / "store")
    group = store.consumer_group("g", filled(store))
    with group:
        assert offsets(itertools.islice(iter(group), 3)) == [0, 1, 2]
        store.close()
        for call in outside(group):
            with pytest.raises(ClosedError):
                call()
    again = open_store(tmp_path / "store")
    with again.consumer_group("g", "t") as group:
        assert list(group.members().values()) == [[FIRST]]
        assert one(group).offset == 2


def test_closing_one_of_two_handles_leaves_its_members_only(tmp_path: Path, open_store: OpenStore) -> None:
    store = open_store(tmp_path / "store")
    other = open_store(tmp_path / "store")
    filled(store, partitions=2)
    mine = store.consumer_group("g", "t")
    others = other.consumer_group("g", "t")
    with mine, others:
        store.close()
        with pytest.raises(ClosedError):
            mine.poll(timeout=0)
        assert len(list(others.records(until="end"))) == 12


def test_closing_the_store_ends_a_thread_that_waits(tmp_path: Path, open_store: OpenStore) -> None:
    store = open_store(tmp_path / "store")
    group = store.consumer_group("g", filled(store))
    ends: list[BaseException | int] = []

    def wait() -> None:
        try:
            with group:
                ends.append(len(list(group)))
        except BaseException as error:
            ends.append(error)

    reader = threading.Thread(target=wait)
    reader.start()
    until(lambda: next_offset(store) == 6, "it has read all and waits")
    store.close()
    reader.join(PATIENCE_S)
    assert not reader.is_alive()
    assert ends == [6] or [type(end) for end in ends] == [ClosedError], ends
    with open_store(tmp_path / "store").consumer_group("g", "t") as again:
        assert list(again.members().values()) == [[FIRST]]


# Removal, and coming back


def test_a_removed_member_may_not_commit_and_iterating_joins_again(store: Store, topic: Topic[Any, Any]) -> None:
    calls = Calls()
    with store.consumer_group("g", topic, **calls.settings()) as group:
        records = iter(group)
        assert offsets(itertools.islice(records, 3)) == [0, 1, 2]
        member = membership(group)
        member.remove()
        with pytest.raises(FencedMemberError, match="no longer a member"):
            group.commit()
        until(lambda: next(records).offset == 2, "it joins again, and begins after what it had confirmed")
        assert calls.seen == [("assigned", [FIRST]), ("lost", [FIRST]), ("assigned", [FIRST])]
        assert membership(group) is not member
        group.commit()
    assert next_offset(store) == 3
    assert member_files(store) == 0


def test_on_revoked_is_called_if_there_is_no_on_lost(store: Store, topic: Topic[Any, Any]) -> None:
    seen: list[Names] = []
    with store.consumer_group("g", topic, on_revoked=lambda _group, names: seen.append(names)) as group:
        one(group)
        membership(group).remove()
        group.poll(timeout=0)
        assert seen == [[FIRST]]


@pytest.mark.parametrize("callback", ["on_lost", "on_revoked"])
def test_a_fenced_member_that_its_callback_closes_does_not_rejoin(
    store: Store, topic: Topic[Any, Any], callback: str
) -> None:
    options: dict[str, Any] = {callback: lambda group, _names: group.close()}
    with store.consumer_group("g", topic, **options) as group:
        one(group)
        membership(group).remove()
        with pytest.raises(ClosedError, match="rebalance callback"):
            group.poll(timeout=0)
    assert member_files(store) == 0
    with store.consumer_group("g", topic) as successor:
        assert successor.assignment == [FIRST]


def test_records_of_a_fenced_member_are_not_in_flight_elsewhere(store: Store, manual_clock: ManualClock) -> None:
    topic = filled(store, 100)
    other_topic = filled(store, 100, name="u")
    with store.consumer_group("g", topic) as fenced:
        records = iter(fenced)
        assert offsets(itertools.islice(records, 10)) == list(range(10))
        membership(fenced).remove()
        with store.consumer_group("h", other_topic, auto_commit_interval_ms=1) as other:
            one(other)
            next(records)
            next(records)
            assert list(membership(other).file.confirmed().values()) == [0]
            manual_clock.advance(0.12)
            assert other.committed() == {TopicPartition("u", 0): 0}


def test_a_member_stuck_in_its_loop_is_removed(store: Store) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic, max_poll_interval_ms=100) as stuck:
        records = iter(stuck)
        in_hand = next(records)
        name = membership(stuck).member_id
        with store.consumer_group("g", topic) as other:
            until(lambda: name not in other.members(), "who asks for nothing is removed")
            until(lambda: other.poll(timeout=0.01) == [] and len(other.assignment) == 2, "its partitions move")
            with pytest.raises(FencedMemberError):
                stuck.commit()
        again = list(stuck.records(until="end"))
        assert in_hand.offset == 0
        assert again == []


@pytest.mark.parametrize("how", ["joins", "waited"])
def test_member_that_never_polls_is_removed(store: Store, topic: Topic[Any, Any], how: str) -> None:
    with store.consumer_group("g", topic, max_poll_interval_ms=100) as idle:
        if how == "waited":
            list(idle.records(until="end"))
            idle.poll(timeout=0.02)
        name = membership(idle).member_id
        with store.consumer_group("g", topic) as other:
            until(lambda: other.poll(timeout=0.01) == [] and name not in other.members(), "it is removed")


def test_waiting_does_not_count_as_being_stuck(store: Store, topic: Topic[Any, Any]) -> None:
    calls = Calls()
    with store.consumer_group("g", topic, max_poll_interval_ms=300_000, **calls.settings()) as group:
        list(group.records(until="end"))
        member = membership(group)

        def judge_in(hours: int) -> None:
            """As the background thread does, so many hours later."""
            heartbeat_service(engine_of(store))._check_poll_interval(
                member, clock.awake_ms() + hours * 3_600_000, is_late=False
            )

        with when_it_waits(group, lambda: (judge_in(1), judge_in(2), group.stop())):
            assert group.poll(timeout=None) == []
        group.poll(timeout=0)
        assert calls.seen == [("assigned", [FIRST])]
        with pytest.raises(FencedMemberError):  # now it does not wait: it is removed, and then a member no longer
            list(map(judge_in, range(3, 9)))
        group.poll(timeout=0)
        assert calls.seen[1:] == [("lost", [FIRST]), ("assigned", [FIRST])]


def test_other_members_continue_after_one_was_removed(store: Store, manual_clock: ManualClock) -> None:
    from kafkalite.local.groups.events import Fence

    topic = filled(store, 100)
    other_topic = filled(store, 100, name="u")
    removed = store.consumer_group("g", topic, max_poll_interval_ms=50)
    with removed, store.consumer_group("h", other_topic, auto_commit_interval_ms=1) as other:
        one(removed)
        member = membership(removed)
        member._step(lambda _: [Fence(member.member_id)])
        manual_clock.advance(0.2)
        records = iter(other)
        assert offsets(itertools.islice(records, 5)) == [0, 1, 2, 3, 4]
        until(lambda: next_offset(store, "h", TopicPartition("u", 0)) == 4, "the background thread commits")


def test_a_member_takes_up_many_partitions_in_one_commit(store: Store) -> None:
    topic = store.topic("t", partitions=500)
    topic.append(b"last", partition=499)
    before = engine_of(store).index.positions().commits
    with store.consumer_group("g", topic) as group:
        assert len(group.assignment) == 500
        assert engine_of(store).index.positions().commits - before < 10
        assert [record.value for record in group.records(until="end")] == [b"last"]


# Static members


def test_a_static_member_comes_back_to_its_partitions(store: Store) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic) as other:
        with store.consumer_group("g", topic, group_instance_id="a") as static:
            mine = static.assignment
            assert len(mine) == 1
            other.poll(timeout=0, max_records=1)
            assert len(other.assignment) == 1
        other.poll(timeout=0, max_records=1)
        assert len(other.assignment) == 1, "they wait for it"
        with store.consumer_group("g", topic, group_instance_id="a") as static:
            assert static.assignment == mine


def test_a_static_member_that_stays_away_loses_its_partitions(store: Store) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic) as other:
        with store.consumer_group("g", topic, group_instance_id="a", session_timeout_ms=100):
            pass
        until(lambda: other.poll(timeout=0.01) == [] and len(other.assignment) == 2, "its session ends")
    assert member_files(store) == 0


def test_a_short_job_reads_what_a_static_member_left_whose_session_is_over(
    store: Store, manual_clock: ManualClock
) -> None:
    topic = filled(store, partitions=2)
    with store.consumer_group("g", topic, group_instance_id="a", session_timeout_ms=10):
        pass
    manual_clock.jump(0.02)
    with store.consumer_group("g", topic) as group:  # over before the background thread looks at deadlines
        assert {record.partition for record in group.records(until="end")} == {0, 1}


def test_two_living_members_of_one_instance_id(store: Store, topic: Topic[Any, Any]) -> None:
    with (
        store.consumer_group("g", topic, group_instance_id="a") as group,
        pytest.raises(FencedMemberError, match="group_instance_id='a'"),
        store.consumer_group("g", topic, group_instance_id="a"),
    ):
        pass
    assert group.assignment == []


def test_static_members_that_come_and_go_need_one_file(store: Store, topic: Topic[Any, Any]) -> None:
    for _ in range(5):
        with store.consumer_group("g", topic, group_instance_id="a"):
            assert member_files(store) == 1
    assert member_files(store) == 1


# Strategies


def test_a_function_as_strategy(store: Store) -> None:
    topic = filled(store, partitions=3)
    asked = []

    def all_to_the_last(members: Mapping[str, Any], topics: Mapping[str, range]) -> dict[str, set[int]]:
        asked.append(topics)
        last = max(members)
        return {name: set(topics["t"]) if name == last else set() for name in members}

    with store.consumer_group("g", topic, partition_assignment_strategy=all_to_the_last) as group:
        assert len(group.assignment) == 3
    assert len(asked[0]["t"]) == 3


def test_a_topic_is_deleted_while_its_partitions_are_assigned(store: Store) -> None:
    store.topic("t").append(b"kept")
    store.topic("gone", partitions=2).append(b"gone")

    def delete_meanwhile(members: Mapping[str, Any], topics: Mapping[str, range]) -> dict[str, set[int]]:
        if "gone" in topics:
            store.delete_topic("gone")
        return {name: {partition for partitions in topics.values() for partition in partitions} for name in members}

    with store.consumer_group("g", re.compile(r"t|gone"), partition_assignment_strategy=delete_meanwhile) as group:
        assert [record.value for record in group.records(until="end")] == [b"kept"]
        assert group.assignment == [FIRST]


@pytest.mark.parametrize(
    "strategy",
    [
        lambda *_: 5, lambda *_: {}, lambda *_: {"nobody": {16}}, lambda members, _: dict.fromkeys(members, ()),
        "bogus", 5, None,
    ],
    ids=["no-mapping", "nobody-at-all", "a-stranger", "nothing", "unknown", "number", "none"],
)  # fmt: skip
def test_invalid_strategy_is_refused(store: Store, topic: Topic[Any, Any], strategy: Any) -> None:
    with (
        pytest.raises(ConfigError),
        store.consumer_group("g", topic, partition_assignment_strategy=strategy),
    ):
        pass
    gc.collect()
    assert member_files(store) == 0
    with store.consumer_group("g", topic) as group:
        assert group.assignment == [FIRST]


def test_members_may_name_different_built_in_strategies(store: Store) -> None:
    topic = filled(store, 1, partitions=2)

    with (
        store.consumer_group("g", topic, partition_assignment_strategy="range") as first,
        store.consumer_group("g", topic, partition_assignment_strategy="sticky") as second,
    ):
        first.poll(timeout=0)
        second.poll(timeout=0)

        assert len(first.assignment) == 1
        assert len(second.assignment) == 1


def test_strategies_with_nothing_in_common(store: Store, topic: Topic[Any, Any]) -> None:
    def custom(members: Any, topics: Any) -> Any:
        return ASSIGNORS["range"](members, topics)

    with (
        store.consumer_group("g", topic, partition_assignment_strategy="range") as group,
        pytest.raises(FencedMemberError, match=r"in common \(range; .*custom\)"),
        store.consumer_group("g", topic, partition_assignment_strategy=custom),
    ):
        pass
    assert group.assignment == []
    assert member_files(store) == 0


@pytest.mark.parametrize("strategy", ["range", "roundrobin", "sticky", "cooperative-sticky"])
def test_each_strategy_gives_every_partition_to_somebody(store: Store, strategy: str) -> None:
    topic = filled(store, 1, partitions=5)
    settings: dict[str, Any] = {"partition_assignment_strategy": strategy}
    with store.consumer_group("g", topic, **settings) as a, store.consumer_group("g", topic, **settings) as b:
        a.poll(timeout=0)
        b.poll(timeout=0)
        assert sorted(a.assignment + b.assignment) == [TopicPartition("t", number) for number in range(5)]
        assert abs(len(a.assignment) - len(b.assignment)) == 1


# Callbacks


def test_callbacks_report_assigned_and_revoked_partitions(store: Store) -> None:
    topic = filled(store, partitions=2)
    one_calls = Calls()
    other_calls = Calls()
    with store.consumer_group("g", topic, **one_calls.settings()) as member:
        assert one_calls.seen == [("assigned", [FIRST, SECOND])]
        with store.consumer_group("g", topic, **other_calls.settings()) as other:
            assert other_calls.seen == []  # nobody is called outside of his own calls
            member.poll(timeout=0)
            (revoked,) = [partition for partition in (FIRST, SECOND) if partition not in member.assignment]
            assert one_calls.seen[1:] == [("revoked", [revoked])]
            other.poll(timeout=0)
            assert other_calls.seen == [("assigned", [revoked])]
        assert other_calls.seen[1:] == [("revoked", [revoked])]
        member.poll(timeout=0)
        assert one_calls.seen[2:] == [("assigned", [revoked])]
    assert one_calls.seen[3:] == [("revoked", [FIRST, SECOND])]


def test_revoked_partitions_are_committed_before_on_revoked(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[int | None] = []
    topic = filled(store, partitions=2)
    with store.consumer_group(
        "g", topic, on_revoked=lambda member, _: seen.append(member.committed().get(SECOND))
    ) as group:
        monkeypatch.setattr(membership(group), "commit_confirmed", lambda: True)  # the background thread's
        assert [len(group.poll(timeout=0)) for _ in range(3)] == [6, 6, 0]
        with store.consumer_group("g", topic):
            group.poll(timeout=0)
            assert group.assignment == [FIRST]
            assert seen == [6]


def test_on_revoked_may_commit_revoked_partitions(store: Store) -> None:
    topic = filled(store, partitions=1)
    seen = []

    def commit(group: Group, partitions: Names) -> None:
        seen.append(partitions)
        group.commit({FIRST: 5})

    with store.consumer_group("g", topic, on_revoked=commit, enable_auto_commit=False) as group:
        one(group)
    assert seen == [[FIRST]]
    assert next_offset(store) == 5


def test_on_assigned_may_seek(store: Store, topic: Topic[Any, Any]) -> None:
    def to_three(group: Group, partitions: Names) -> None:
        for partition in partitions:
            group.seek(partition, 3)

    with store.consumer_group("g", topic, on_assigned=to_three) as group:
        assert one(group).offset == 3


def test_a_callback_that_asks_for_records_where_there_are_none_gets_none(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    polled = []
    with store.consumer_group("g", topic, on_assigned=lambda group, _: polled.append(group.poll(timeout=0))) as group:
        with store.consumer_group("g", topic):
            group.poll(timeout=0)
        group.poll(timeout=0)
    assert polled == [[], []]


def test_a_callback_that_raises_on_entry_leaves_no_member(store: Store, topic: Topic[Any, Any]) -> None:
    def fail(_group: Group, _partitions: Names) -> None:
        raise RuntimeError("no")

    with pytest.raises(RuntimeError, match="no"), store.consumer_group("g", topic, on_assigned=fail):
        pass
    gc.collect()
    assert member_files(store) == 0
    with store.consumer_group("g", topic) as group:
        assert list(group.members().values()) == [[FIRST]]


def test_member_leaves_even_if_a_callback_raises(store: Store, topic: Topic[Any, Any]) -> None:
    def fail(_group: Group, _partitions: Names) -> None:
        raise RuntimeError("no")

    with pytest.raises(RuntimeError, match="no"), store.consumer_group("g", topic, on_revoked=fail) as group:
        list(group.records(until="end", max_records=2))
    assert next_offset(store) == 2
    assert member_files(store) == 0


def test_a_removed_member_logs_why_its_records_come_again(
    store: Store, topic: Topic[Any, Any], caplog: pytest.LogCaptureFixture
) -> None:
    with store.consumer_group("g", topic) as group:
        membership(group).remove()
        group.poll(timeout=0)
    assert "max_poll_interval_ms" in caplog.text


def test_late_step_does_not_discard_progress_in_a_returned_partition(store: Store) -> None:
    """A thread may stall between its commit and what it does after it."""
    topic = filled(store, 5, partitions=2)
    with store.consumer_group("g", topic, auto_commit_interval_ms=3_600_000) as group:
        with patch.object(StepResult, "deactivate_files", autospec=True) as late, store.consumer_group("g", topic):
            pass
        assert len(list(group.records(until="end", max_records=10))) == 10
        for call in late.call_args_list:
            StepResult.deactivate_files(*call.args)
    with store.consumer_group("g", topic) as group:
        assert list(group.records(until="end")) == []


def test_a_partition_that_another_member_reads_while_it_is_begun_is_not_read_again(store: Store) -> None:
    topic = filled(store, 5, partitions=2)
    seen = []
    begin = OwnedPartitions.begin
    others = [store.consumer_group("g", topic)]

    def begin_slowly(*given: Any) -> None:
        begin(*given)
        if others:
            with others.pop() as other:
                seen.extend(other.records(until="end"))

    with patch.object(OwnedPartitions, "begin", begin_slowly), store.consumer_group("g", topic) as group:
        assert len(seen) == 5
        seen.extend(group.records(until="end"))
    assert len(seen) == 10


def test_partition_returned_by_another_members_step_keeps_its_position(store: Store) -> None:
    topic = filled(store, 5, partitions=2)
    elsewhere = store.topic("elsewhere")
    with store.consumer_group("g", topic, auto_commit_interval_ms=3_600_000) as group:
        seen = group.poll(max_records=2)
        give_up = group._session.member._release
        with store.consumer_group("g", topic):
            pass

        def give_up_slowly(*given: Any) -> None:
            give_up(*given)
            with store.consumer_group("g", elsewhere):
                pass

        with patch.object(group._session.member, "_release", give_up_slowly):
            while records := group.poll(timeout=0):
                seen += records
    assert len(seen) == 10


def test_starting_offset_does_not_rewind_another_members_commit(store: Store) -> None:
    topic = filled(store, 5, partitions=2)
    seen = []
    bounds_of = OwnedPartitions._bounds_of
    others = [store.consumer_group("g", topic)]

    def look_up_slowly(*given: Any) -> Any:
        if others:
            with others.pop() as other:
                seen.extend(other.records(until="end"))
        return bounds_of(*given)

    with patch.object(OwnedPartitions, "_bounds_of", look_up_slowly), store.consumer_group("g", topic) as group:
        seen.extend(group.records(until="end"))
    assert len(seen) == 10


def test_a_transaction_in_on_revoked_does_not_restart_the_rebalance(store: Store) -> None:
    topic = store.topic("two", partitions=2)
    revoked: list[TopicPartition] = []

    def on_revoked(group: Any, partitions: list[TopicPartition]) -> None:
        revoked.extend(partitions)
        with store.transaction(group):
            pass

    first = store.consumer_group("g", topic, enable_auto_commit=False, on_revoked=on_revoked)
    with first, store.consumer_group("g", topic):
        store.topic("unrelated")  # after a change of the catalog, the member checks its whole assignment

        list(first.records(until="end"))

        assert len(revoked) == 1
