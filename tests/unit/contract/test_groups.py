"""Consumer groups: delivery, confirmation, commits and assignment."""

import re
import threading
from collections.abc import Iterable
from itertools import chain, islice

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    DeserializationError,
    GroupNotEmptyError,
    GroupNotFoundError,
    OffsetOutOfRangeError,
    UnknownTopicError,
)
from tests.kit.manual_clock import until
from tests.unit.contract.kit import over

FIRST_PARTITION = TopicPartition("t", 0)


@pytest.fixture
def topic(store: kafkalite.Store) -> kafkalite.Topic[bytes, str]:
    """A topic with five records."""
    topic = store.topic("t", value=str)
    with store.producer() as producer:
        producer.send_many(topic, "abcde")
    return topic


def values(records: Iterable[kafkalite.Record[bytes, str]]) -> str:
    return "".join(record.value for record in records)


def test_group_resumes_at_its_committed_offset(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    with store.consumer_group("g", topic) as group:
        assert values(group.records(until="end")) == "abcde"
        assert group.assignment == [FIRST_PARTITION]
        assert group.position() == {FIRST_PARTITION: 5}
        assert group.lag() == {FIRST_PARTITION: 0}

    topic.append("f")
    with store.consumer_group("g", topic) as group:
        assert values(group.records(until="end")) == "f"


def test_unconfirmed_records_are_redelivered(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    with store.consumer_group("g", topic) as group:
        for record in group:
            if record.value == "c":
                break
        assert values(islice(group, 1)) == "c"  # leaving the loop did not confirm it

    with store.consumer_group("g", topic) as group:
        assert values(group.records(until="end", max_records=2)) == "cd"
        group.commit()

    with store.consumer_group("g", topic) as group:
        assert values(group.records(until="end")) == "e"


def test_polls_confirm_the_poll_before(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    with store.consumer_group("g", topic) as group:
        assert values(group.poll(timeout=60, max_records=2)) == "ab"
        assert values(group.poll(timeout=60, max_records=2)) == "cd"

    with store.consumer_group("g", topic) as group:
        assert values(group.poll(timeout=60)) == "e"  # leaving the block confirmed c and d
        assert group.poll(timeout=0.01) == []


def test_offsets_can_be_chosen(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    with store.consumer_group("g", topic, enable_auto_commit=False) as group:
        assert values(group.records(until="end")) == "abcde"

        group.seek(FIRST_PARTITION, 3)
        assert values(group.records(until="end")) == "de"

        group.seek(FIRST_PARTITION, 0)
        assert next(iter(group)).value == "a"

        group.seek(FIRST_PARTITION, 2)
        assert values(group.records(until="end")) == "cde"

        group.seek(FIRST_PARTITION, "earliest")
        assert values(group.records(until="end")) == "abcde"

        group.commit({FIRST_PARTITION: 4})
        assert group.committed() == {FIRST_PARTITION: 4}

        with pytest.raises(OffsetOutOfRangeError):
            group.seek(FIRST_PARTITION, 9)

    with store.consumer_group("g", topic) as group:
        assert values(group.records(until="end")) == "e"


def test_paused_partitions_wait(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=2, value=str)
    topic.append("a", partition=0)
    topic.append("b", partition=1)

    with store.consumer_group("g", topic) as group:
        assert sorted(values(group.records(until="end"))) == ["a", "b"]

        group.pause([FIRST_PARTITION])
        topic.append("c", partition=0)
        topic.append("d", partition=1)
        assert values(group.records(until=None, max_records=1)) == "d"
        assert values(group.records(until=None, timeout=0.7)) == ""

        group.resume([FIRST_PARTITION])
        assert values(group.records(until="end")) == "c"


def test_latest_and_patterns(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    with store.consumer_group("g", re.compile("[s-u]"), auto_offset_reset="latest") as group:
        assert list(group.records(until="end")) == []

        topic.append("f")
        assert [record.value for record in group.records(until="end")] == [b"f"]

    with store.consumer_group("g", re.compile("[s-u]{2}")) as group:  # this pattern matches no topic
        assert list(group.records(until="end")) == []


@pytest.mark.parametrize("policy", ["raise", "skip", "dead_letter"])
def test_undecodable_records(store: kafkalite.Store, policy: str) -> None:
    raw = store.topic("t")
    for value in (b"1", b"x", b"3"):
        raw.append(value, key=b"k")
    letters = store.topic("letters")
    settings = {"dead_letter": letters} if policy == "dead_letter" else {"on_error": policy}
    numbers = store.topic("t", value=kafkalite.JSON)

    with store.consumer_group("g", numbers, **settings) as group:  # type: ignore[arg-type]
        records = group.records(until="end")
        assert next(records).value == 1
        if policy == "raise":
            with pytest.raises(DeserializationError, match="offset 1"):
                next(records)
            group.seek(group.assignment[0], 2)
        assert [record.value for record in records] == [3]

    if policy == "dead_letter":
        (letter,) = letters.read()
        assert letter.key == b"k"
        assert letter.value == b"x"
        assert letter.headers[2] == ("_dlq.errors.offset", b"1")
    else:
        assert list(letters.read()) == []


def test_members_share_partitions(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=4, value=int)
    consumed_values: list[int] = []
    announced_partitions: list[TopicPartition] = []
    groups: list[kafkalite.ConsumerGroup[bytes, int]] = []

    def on_assigned(_group: object, partitions: list[TopicPartition]) -> None:
        announced_partitions.extend(partitions)

    def consume() -> None:
        with store.consumer_group("g", topic, on_assigned=on_assigned) as group:
            groups.append(group)
            consumed_values.extend(record.value for record in group)

    threads = [threading.Thread(target=consume) for _ in range(2)]
    for thread in threads:
        thread.start()
    until(lambda: len(groups) == 2 and all(group.assignment for group in groups))

    with store.producer() as producer:
        for number in range(100):
            producer.send(topic, number, partition=number % 4)
    until(lambda: len(consumed_values) >= 100)

    assignments = [group.assignment for group in groups]
    for group in groups:
        group.stop()
    for thread in threads:
        thread.join()

    all_partitions = [TopicPartition("t", number) for number in range(4)]
    assert sorted(consumed_values) == list(range(100))
    assert sorted(chain.from_iterable(assignments)) == all_partitions
    assert set(announced_partitions) == set(all_partitions)


def test_groups_are_listed(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    assert "listed" not in [group.group_id for group in store.admin.groups()]

    with store.consumer_group("listed", topic) as group:
        assert values(group.records(until="end", max_records=2)) == "ab"
        group.commit()

        (info,) = [info for info in store.admin.groups() if info.group_id == "listed"]
        assert [member.partitions for member in info.members] == [(FIRST_PARTITION,)]
        (partition,) = info.partitions
        assert partition.topic == "t"
        assert partition.committed == 2
        assert partition.end == 5
        assert partition.lag == 3
        assert info.lag == 3
        assert list(group.members().values()) == [[FIRST_PARTITION]]


def test_lag_includes_the_partitions_that_a_member_has_not_reached(store: kafkalite.Store) -> None:
    wide = store.topic("wide", partitions=3)
    for number in range(6):
        wide.append(b"a", partition=number % 3)

    with store.consumer_group("slow", wide) as group:
        assert len(list(group.records(until="end", max_records=1))) == 1

    assert store.admin.groups("slow")[0].lag == 5


def test_a_group_that_never_commits_shows_its_backlog(
    store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]
) -> None:
    with store.consumer_group("failing", topic, enable_auto_commit=False) as group:
        assert group.poll(timeout=60)
        assert store.admin.groups("failing")[0].lag == 5  # the process may be killed here

    assert store.admin.groups("failing")[0].lag == 5


def test_short_runs_read_all_partitions(store: kafkalite.Store) -> None:
    wide = store.topic("wide", partitions=3)
    for partition in range(3):
        wide.append_many([b"x"] * 100, partition=partition)

    partitions: set[int] = set()
    for _ in range(8):
        with store.consumer_group("cron", wide) as group:
            partitions.update(record.partition for record in group.records(until="end", max_records=5))

    assert partitions == {0, 1, 2}


def test_a_group_without_members_can_be_deleted(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    with store.consumer_group("short", topic) as group:
        assert values(group.records(until="end", max_records=2)) == "ab"
        with pytest.raises(GroupNotEmptyError, match="short"):
            store.admin.delete_group("short")

    store.admin.delete_group("short")
    assert "short" not in [info.group_id for info in store.admin.groups()]

    with pytest.raises(GroupNotFoundError, match="short"):
        store.admin.delete_group("short")


def test_group_settings_are_set_shown_and_reset(store: kafkalite.Store) -> None:
    assert store.admin.group_settings("tuned") == {}

    store.admin.alter_group("tuned", share_auto_offset_reset="latest", config={"consumer.session.timeout.ms": "50000"})
    store.admin.alter_group("tuned", share_record_lock_duration_ms=20_000)
    with pytest.raises(ConfigError):
        # The heartbeat interval is invalid, so the valid change beside it must not be stored either.
        store.admin.alter_group("tuned", share_auto_offset_reset="earliest", consumer_heartbeat_interval_ms=50_000)

    assert store.admin.group_settings("tuned") == {
        "share_auto_offset_reset": "latest",
        "consumer_session_timeout_ms": 50_000,
        "share_record_lock_duration_ms": 20_000,
    }
    assert store.admin.group_settings("other") == {}

    store.admin.alter_group("tuned", share_auto_offset_reset=None, config={"consumer.session.timeout.ms": None})
    assert store.admin.group_settings("tuned") == {"share_record_lock_duration_ms": 20_000}

    store.admin.alter_group("tuned", share_record_lock_duration_ms=None)
    assert store.admin.group_settings("tuned") == {}


def test_bad_use_is_refused(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    with pytest.raises(UnknownTopicError, match="missing"), store.consumer_group("g", "missing"):
        pass
    with pytest.raises(ConfigError, match="did you mean"):
        store.consumer_group("g", topic, auto_ofset_reset="latest")  # type: ignore[call-overload]
    with pytest.raises(ClosedError, match="outside of its block"):
        store.consumer_group("g", topic).poll()


def test_a_group_cannot_be_moved_outside_of_a_partition(
    store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]
) -> None:
    for offset in (-1, topic.end_offsets()[0] + 1):
        with pytest.raises(OffsetOutOfRangeError):
            store.admin.alter_offsets("g", {FIRST_PARTITION: offset})


def test_a_recreated_topic_does_not_inherit_an_automatic_commit(
    store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]
) -> None:
    with store.consumer_group("g", "t", value=str) as group:
        assert values(group.records(until="end")) == "abcde"
        store.delete_topic("t")
        store.topic("t", value=str).append_many("1234567")

    with store.consumer_group("g", "t", value=str) as group:
        assert values(group.records(until="end")) == "1234567"


@pytest.mark.parametrize("commits", [True, False])
def test_latest_is_where_the_group_first_started(
    store: kafkalite.Store, topic: kafkalite.Topic[bytes, str], commits: bool
) -> None:
    settings = {"auto_offset_reset": "latest", "enable_auto_commit": commits}
    with store.consumer_group("g", topic, **settings) as group:
        assert values(group.records(until="end")) == ""

    topic.append("f")
    with store.consumer_group("g", topic, **settings) as group:
        assert values(group.records(until="end")) == "f"


@pytest.mark.parametrize("reset", ["earliest", "latest"])
def test_the_end_includes_an_added_partition_from_its_beginning(
    store: kafkalite.Store, topic: kafkalite.Topic[bytes, str], reset: str
) -> None:
    with store.consumer_group("g", topic, auto_offset_reset=reset) as group:
        list(group.records(until="end"))

        topic.alter(partitions=2)
        topic.append("f", partition=1)

        assert values(group.records(until="end")) == "f"


@over(clusters="joining may take longer than a member waits for it")
def test_a_new_group_polls_without_a_timeout(store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]) -> None:
    with store.consumer_group("g", topic) as group:
        assert values(group.poll(timeout=0)) == "abcde"


def test_a_read_does_not_continue_in_a_recreated_topic(
    store: kafkalite.Store, topic: kafkalite.Topic[bytes, str]
) -> None:
    records = topic.read()

    store.delete_topic("t")
    store.topic("t", value=str).append_many("1234567")

    with pytest.raises(UnknownTopicError):
        next(records)
