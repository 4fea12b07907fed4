"""A read to the end of a compacted topic returns each key that existed throughout, whenever the cleaner runs.

A read is *overtaken* if compaction removes an unread record in favor of one after the read's end. The read then moves
its end to include the replacement, which begins another *lap*.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Record, Store, Topic
from kafkalite.backend import catch_up
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.local.share_groups.member import LocalShareMember
from kafkalite.mirror import Mirror
from tests.kit.following import count_calls
from tests.unit.contract.kit import blocking_only, only, over

KEYS = range(60)
NEW_KEY = 1000
"""A key that is first written after a read has begun, so the read need not continue to it."""
NO_CLEANER = "a broker compacts when it chooses, and never its active segment"

Table = Topic[int, Any]
Records = Iterator[Record[int, Any]]
Read = Callable[[Store, Table, Callable[[], object]], Records]
"""Begins a read to the end, calls the function, and then yields the records."""


def write(topic: Table, keys: Iterable[int], value: bytes) -> None:
    """Append the value for each key, in batches of 20 records."""
    remaining_keys = iter(keys)
    while batch := list(islice(remaining_keys, 20)):
        topic.append_many([value] * len(batch), keys=batch)


def table(store: Store, **options: Any) -> Table:
    """Create a compacted topic with the value b"old" for each of `KEYS`."""
    topic = store.topic("prices", key=int, cleanup_policy="compact", **options)
    write(topic, KEYS, b"old")
    return topic


def replace(store: Store, topic: Table, keys: Iterable[int]) -> None:
    """Append the value b"new" for each key, and let compaction remove its older records."""
    write(topic, keys, b"new")
    store.compact()


def plain(_store: Store, topic: Table, meanwhile: Callable[[], object]) -> Records:
    records = topic.read()
    meanwhile()
    yield from records


def batches(_store: Store, topic: Table, meanwhile: Callable[[], object]) -> Records:
    records = chain.from_iterable(topic.batches())
    meanwhile()
    yield from records


def several_topics(store: Store, topic: Table, meanwhile: Callable[[], object]) -> Records:
    records = store.read([store.topic("empty"), topic])
    meanwhile()
    yield from records


def consumer_group(store: Store, topic: Table, meanwhile: Callable[[], object]) -> Records:
    with store.consumer_group("cache", topic) as group:
        records = group.records(until="end")
        group.position()  # with asyncio, this waits for the lookup of the ends
        meanwhile()
        yield from records


def share_group(store: Store, topic: Table, meanwhile: Callable[[], object]) -> Records:
    with store.share_group("jobs", topic) as group:
        records = group.records(until="end")
        yield next(records)
        meanwhile()
        yield from records


every_read = pytest.mark.parametrize("read", [plain, batches, several_topics, consumer_group, share_group])


@over(clusters=NO_CLEANER)
@every_read
@pytest.mark.parametrize("replaced", [KEYS, KEYS[30:35], KEYS[-1:]], ids=["all", "middle", "last"])
def test_an_overtaken_read_continues_to_the_replacements(store: Store, read: Read, replaced: range) -> None:
    topic = table(store, partitions=2)

    records = list(read(store, topic, lambda: replace(store, topic, [*replaced, NEW_KEY])))

    assert {record.key for record in records} == set(KEYS)
    assert len({(record.partition, record.offset) for record in records}) == len(records)  # no record is repeated


@over(clusters=NO_CLEANER)
@every_read
@pytest.mark.parametrize(("before", "after"), [("delete", "compact"), ("compact", "delete")])
def test_a_change_of_the_policy_hides_no_key(store: Store, read: Read, before: Any, after: Any) -> None:
    topic = table(store)
    topic.alter(cleanup_policy=before)

    def compact_once() -> None:
        topic.alter(cleanup_policy="compact")
        replace(store, topic, [*KEYS[30:35], NEW_KEY])
        topic.alter(cleanup_policy=after)

    records = list(read(store, topic, compact_once))

    assert sorted(record.key for record in records) == list(KEYS)


@only("served")
@every_read
def test_a_policy_that_the_reader_never_sees_hides_no_key(store: Store, target: str, read: Read) -> None:
    topic = store.topic("prices", key=int)
    write(topic, KEYS, b"old")

    def compact_once() -> None:
        with kafkalite.connect(target) as other:
            same_topic = other.topic("prices", key=int)
            same_topic.alter(cleanup_policy="compact")
            replace(other, same_topic, [*KEYS[30:35], NEW_KEY])
            same_topic.alter(cleanup_policy="delete")

    records = list(read(store, topic, compact_once))

    assert sorted(record.key for record in records) == list(KEYS)


@over(clusters=NO_CLEANER)
@pytest.mark.parametrize("count", [0, 1, 25, 1000])
@pytest.mark.parametrize("policy", ["compact", "delete"])
def test_an_overtaken_tail_returns_as_many_records(store: Store, count: int, policy: Any) -> None:
    topic = table(store)
    topic.alter(cleanup_policy=policy)
    records = topic.tail(count)

    topic.alter(cleanup_policy="compact")
    replace(store, topic, KEYS)

    assert len(list(records)) == min(count, len(KEYS))


@over(clusters=NO_CLEANER)
@pytest.mark.parametrize("key_index", [False, True])
def test_the_tail_of_a_key_does_not_end_at_an_outdated_value(store: Store, key_index: bool) -> None:
    topic = table(store, key_index=key_index)
    topic.append_many([b"outdated"] * 600 + [b"current"], keys=[7] * 601)
    records = topic.tail(1000, key=7)

    replace(store, topic, [7, 8])

    *_, last = records
    assert last.value in (b"current", b"new")


@only("file")
@pytest.mark.parametrize("is_overtaken", [False, True])
@blocking_only("it uses the backend")
def test_a_group_passes_a_gap_only_if_it_has_missed_nothing(store: Store, is_overtaken: bool) -> None:
    topic = table(store)
    replace(store, topic, [5])  # this leaves a gap at offset 5, and moves the end to 61
    partition = kafkalite.TopicPartition("prices", 0)
    progress = {partition: 0}
    topics = store._backend.topics
    laps = catch_up.GroupLaps(topics, [topics.get("prices")], {partition: 61}, progress.copy)

    if is_overtaken:
        replace(store, topic, [6])

    # The group reads the offsets 7 to 29, so it loses nothing when key 20 is replaced afterward.
    laps.record_range(partition, 7, 30)
    progress[partition] = 30
    laps.pass_gaps()
    replace(store, topic, [20])

    assert laps.begin_next() == is_overtaken


@over(clusters=NO_CLEANER)
@every_read
def test_a_read_that_has_lost_nothing_keeps_its_end(store: Store, read: Read) -> None:
    topic = table(store)
    write(topic, KEYS[30:], b"old")

    records = list(read(store, topic, lambda: replace(store, topic, range(NEW_KEY, NEW_KEY + 50))))

    assert {record.key for record in records} == set(KEYS)


@over(clusters=NO_CLEANER)
@pytest.mark.parametrize("read", [plain, consumer_group])
def test_a_loop_that_rewrites_each_key_does_not_read_its_own_output(store: Store, read: Read) -> None:
    topic = table(store)
    write(topic, KEYS[::7], b"old")
    store.compact()

    values = []
    for record in read(store, topic, store.compact):
        values.append(record.value)
        topic.append(b"new", key=record.key)
        if record.offset % 10 == 0:
            store.compact()

    assert values == [b"old"] * len(KEYS)


@over(clusters=NO_CLEANER)
@pytest.mark.parametrize("until", [len(KEYS), {0: len(KEYS)}, "latest"])
def test_an_explicit_end_never_moves(store: Store, until: Any) -> None:
    topic = table(store)
    records = topic.read(until=until)

    replace(store, topic, KEYS[10:])

    assert [record.key for record in records] == list(KEYS[:10])


@over(clusters=NO_CLEANER)
@pytest.mark.parametrize("key_index", [False, True])
@pytest.mark.parametrize("partition", [None, 0])
def test_the_read_of_a_key_does_not_end_at_an_outdated_value(store: Store, key_index: bool, partition: Any) -> None:
    topic = table(store, key_index=key_index)
    topic.append_many([b"outdated"] * 600 + [b"current"], keys=[7] * 601)
    records = topic.read(partition, key=7)

    replace(store, topic, [7, 8])

    *_, last = records
    assert last.key == 7
    assert last.value == b"new"


@over(clusters=NO_CLEANER)
@blocking_only("asyncio has no to_arrow")
def test_an_overtaken_arrow_stream_has_all_keys(store: Store) -> None:
    topic = table(store)
    stream = topic.to_arrow()

    replace(store, topic, KEYS)

    assert stream.read_all()["_key"].to_pylist() == list(KEYS)


@only("file")  # a client would fetch all of so small a topic in advance
@pytest.mark.parametrize("read", [plain, consumer_group, share_group])
def test_a_read_that_cannot_catch_up_raises(store: Store, read: Read, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up, "MAX_LAPS", 2)
    topic = store.topic("prices", key=int, cleanup_policy="compact")

    def rewrite() -> None:
        for key in range(4):
            topic.append(random.randbytes(600_000), key=key)
        store.compact()

    def read_slowly() -> None:
        for _ in islice(read(store, topic, rewrite), 30):
            rewrite()
            rewrite()

    rewrite()
    with pytest.raises(OffsetOutOfRangeError, match=r"cannot catch up.*min_compaction_lag_ms"):
        read_slowly()


@over(clusters=NO_CLEANER)
@pytest.mark.parametrize("read", [plain, consumer_group, share_group])
def test_random_updates_hide_no_key(store: Store, read: Read, seed: int) -> None:
    rng = random.Random(seed)
    topic = table(store, partitions=3, max_message_bytes=200)

    def update() -> None:
        replace(store, topic, rng.choices(KEYS, k=rng.randrange(40)))

    keys = set()
    update_points = rng.sample(range(80), 10)
    for count, record in enumerate(read(store, topic, update)):
        keys.add(record.key)
        if count in update_points:
            update()

    assert keys == set(KEYS)


def overtake_batches(store: Store, topic: Table, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace all records whenever `batches` has found the topic's end."""
    original = Topic.batches

    def overtaken(self: Table, *arguments: Any, **options: Any) -> Any:
        iterator = original(self, *arguments, **options)
        if self.topic_id == topic.topic_id:
            topic.alter(cleanup_policy="compact")
            replace(store, topic, KEYS)
        return iterator

    monkeypatch.setattr(Topic, "batches", overtaken)


@over(clusters=NO_CLEANER)
@blocking_only("the hook runs in the query's thread")
def test_an_overtaken_query_has_all_keys(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    overtake_batches(store, table(store), monkeypatch)

    assert len(list(store.sql("SELECT _key FROM prices"))) == len(KEYS)


@over(clusters=NO_CLEANER, memory="a mirror opens its source itself")
@blocking_only("a mirror blocks")
@pytest.mark.parametrize("policy", ["compact", "delete"])
def test_an_overtaken_mirror_copies_all_keys_or_raises(
    store: Store, target: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, policy: Any
) -> None:
    topic = table(store)
    topic.alter(cleanup_policy=policy)
    overtake_batches(store, topic, monkeypatch)

    Mirror(target, tmp_path / "copy").run(until="end")
    with kafkalite.connect(tmp_path / "copy") as copy:
        assert [record.key for record in copy.topic("prices", key=int).read()] == list(KEYS)

    monkeypatch.setattr(catch_up, "MAX_LAPS", 0)
    with pytest.raises(OffsetOutOfRangeError, match="cannot catch up"):
        Mirror(target, tmp_path / "second").run(until="end")


@over(clusters=NO_CLEANER)
def test_a_share_group_passes_a_long_gap_in_a_few_commits(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("prices", key=int, cleanup_policy="compact")
    topic.append_many([b""] * 1000, keys=[1] * 500 + [2] * 500)
    store.compact()
    calls = Counter[str]()
    count_calls(monkeypatch, calls, LocalShareMember, "_commit")

    with store.share_group("jobs", topic) as group:
        offsets = [record.offset for record in group.records(until="end")]

    assert offsets == [499, 999]  # the last record of each key
    assert calls["_commit"] < 30
