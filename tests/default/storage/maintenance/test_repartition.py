"""Repartition: the order of keys, groups' places, writers that know nothing of it, interruptions at every step."""
# ruff: noqa: PT012  (it is the end of a block that raises, and the block belongs to the test)

import itertools
import random
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import (
    GroupNotEmptyError,
    InvalidPartitionsError,
    OffsetConflictError,
    Store,
    TopicSettingsError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.api.store import engine_of
from kafkalite.formats.records import control, native
from kafkalite.formats.schemas.group_records import ClassicMember, GroupMetadata
from kafkalite.local.groups import group_log
from kafkalite.storage import internal
from kafkalite.storage.commit import Append
from kafkalite.storage.internal import OFFSETS_LOG
from kafkalite.storage.maintenance import copy_topics, published, repartition, transfer
from kafkalite.storage.maintenance.cleaner import Cleaner
from tests.default.local.read.test_log_reader_isolation import Wire
from tests.default.storage.kit import Killed
from tests.kit.internals import membership
from tests.kit.manual_clock import until

OpenStore = Callable[..., Store]
Raw = kafkalite.Topic[bytes, bytes | None]


@pytest.fixture
def store(open_store: OpenStore, path: Path) -> Store:
    return open_store(path)


def by_key(topic: Raw) -> dict[bytes | None, list[bytes | None]]:
    """The values of each key in order, which must all be in the partition that the key belongs to."""
    found = defaultdict(list)
    for record in topic.read():
        assert record.key is None or record.partition == topic._encoder.partition_of(record.key)
        found[record.key].append(record.value)
    return dict(found)


def fill(topic: Raw, count: int, first: int = 0) -> None:
    """Records of ten keys, in batches of several and of one."""
    for start in range(first, first + count, 7):
        numbers = range(start, min(start + 7, first + count))
        topic.append_many([b"%d" % number for number in numbers], keys=[b"k%d" % (number % 10) for number in numbers])


def expected(count: int) -> dict[bytes | None, list[bytes | None]]:
    return {b"k%d" % key: [b"%d" % number for number in range(key, count, 10)] for key in range(10)}


def test_each_key_keeps_its_order_and_all_that_its_records_had(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_topics, "COMMIT_BYTES", 500)
    topic = store.topic("t", partitions=3, retention_ms=10**15, compression_type="zstd")
    topic.append_many([b"a", None], keys=[b"x", b"y"], headers=[{"h": b"1"}, ()], timestamps_ms=[5, 3], partition=2)
    topic.append_many([b"p", b"q"], partition=1)
    fill(topic, 200)
    seen: list[tuple[int, int]] = []
    topic.repartition(7, progress=lambda *progress: seen.append(progress))
    assert seen[-1] == (204, 204)
    assert len(seen) > 3
    found = by_key(topic)
    assert found.pop(None) == [b"p", b"q"]
    assert (found.pop(b"x"), found.pop(b"y")) == ([b"a"], [None])
    assert found == expected(200)
    assert [record.partition for record in topic.read() if record.key is None] == [1, 1]
    first = next(topic.read(key=b"x"))
    assert (first.timestamp_ms, first.headers) == (5, (("h", b"1"),))
    assert (topic.partition_count, topic.settings["retention_ms"]) == (7, 10**15)
    assert store.topics() == ["t"]
    topic.repartition(7)
    with pytest.raises(InvalidPartitionsError):
        topic.repartition(3)


def test_keys_that_partitions_were_added_to_come_together_again(store: Store) -> None:
    topic = store.topic("t", partitions=1)
    fill(topic, 50)
    topic.alter(partitions=2)
    fill(topic, 50, first=50)
    topic.repartition(5)
    assert by_key(topic) == expected(100)
    topic.alter(key_index=True)
    fill(topic, 50, first=100)
    topic.repartition(6)
    assert by_key(topic) == expected(150)
    assert sorted(record.value or b"" for record in topic.items()) == sorted(
        b"%d" % number for number in range(140, 150)
    )


def test_a_key_s_last_record_stays_the_last_though_the_cleaner_has_moved_it(
    open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its earlier records are in another partition, and in a segment that stayed."""
    monkeypatch.setattr(Cleaner, "clean_for_space", lambda _: None)
    store = open_store(path, segment_bytes=512 * 1024)
    topic, kept, gone = store.topic("t", partitions=1), store.topic("kept"), store.topic("gone")
    fill(topic, 50)
    for number in range(9):
        (kept if number < 4 else gone).append(bytes(100_000))
    topic.alter(partitions=4)
    fill(topic, 50, first=50)
    for _ in range(9):
        gone.append(bytes(100_000))
    store.delete_topic("gone")
    rows = [row for log_id in topic._state.log_ids for row in published.forward(engine_of(store), log_id)]
    assert not rows[0].is_copy
    assert rows[-1].is_copy
    topic.repartition(8)
    assert by_key(topic) == expected(100)


def test_a_compacted_topic_keeps_the_last_record_of_a_key_that_is_in_two_partitions(store: Store) -> None:
    """Compaction joins the old record with one that is younger than the new record in the other partition."""
    topic = store.topic("t", partitions=1, cleanup_policy="compact")
    topic.append_many([b"old"] * 20, keys=[b"%d" % number for number in range(20)], timestamps_ms=[1] * 20)
    topic.alter(partitions=4)
    for number in range(20):
        topic.append(b"new", key=b"%d" % number, timestamp_ms=2)
    topic.append(b"other", key=b"other", partition=0, timestamp_ms=3)
    store.compact()
    topic.repartition(8)
    topic.append(b"newest", key=b"7")
    store.compact()
    found = {record.key: record.value for record in topic.read()}
    assert found == {b"%d" % number: b"new" for number in range(20)} | {b"other": b"other", b"7": b"newest"}


def test_only_committed_records_of_kafka_clients_move(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfer, "TRANSACTION_TIMEOUT", 0)
    topic = store.topic("t")
    fill(topic, 20)
    one, two = (Wire(engine_of(store), native.encode, producer) for producer in (5, 6))
    one.send(b"aborted")
    two.send(b"committed")
    one.end(control.ABORT)
    with pytest.raises(UnsupportedError, match="open transaction of a Kafka client"):
        topic.repartition(2)
    monkeypatch.undo()
    monkeypatch.setattr(transfer, "pause", lambda *_: two.end(control.COMMIT))
    topic.repartition(2)
    found = by_key(topic)
    assert found.pop(None) == [b"committed"]
    assert found == expected(20)


def test_a_group_goes_on_in_a_transaction_whose_marker_was_copied_later(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copy_topics, "COMMIT_BYTES", 1)
    topic = store.topic("t")
    client = Wire(engine_of(store), native.encode, 5)
    client.send(b"0")
    client.send(b"1")
    client.end(control.COMMIT)
    with store.consumer_group("g", topic) as group:
        assert [record.value for record in group.records(max_records=1)] == [b"0"]
    topic.repartition(2)
    with store.consumer_group("g", topic) as group:
        assert [record.value for record in group.records()] == [b"1"]


def test_what_was_removed_does_not_come_back(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("t")
    fill(topic, 50)
    topic.delete_records({0: 10})
    monkeypatch.setattr(repartition._Copy, "advance", lambda _: topic.delete_records({0: 20}))
    with pytest.raises(TopicSettingsError, match="records of it were removed"):
        topic.repartition(2)
    monkeypatch.undo()
    topic.repartition(2)
    assert sorted(itertools.chain(*by_key(topic).values())) == sorted(b"%d" % number for number in range(20, 50))  # type: ignore[type-var]


def test_a_transaction_moves_though_its_first_record_was_removed(store: Store) -> None:
    topic, client = store.topic("t"), Wire(engine_of(store), native.encode, 7)
    client.send(b"removed", b"left")
    client.end(control.COMMIT)
    topic.delete_records({0: 1})
    topic.repartition(2)
    assert [record.value for record in topic.read()] == [b"left"]


def test_a_key_deleted_after_an_interruption_does_not_come_back(store: Store) -> None:
    topic: Any = store.topic("t", cleanup_policy="compact", delete_retention_ms=0, value=kafkalite.optional(bytes))
    topic.append_many([b"1", b"1"], keys=[b"gone", b"kept"])

    def stop(*_: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        topic.repartition(2, progress=stop)
    topic.append(None, key=b"gone")
    for _ in range(2):  # the second one removes the tombstone
        topic.append(b"2", key=b"kept")
        store.compact()
    assert by_key(topic) == {b"kept": [b"2"]}
    topic.repartition(2)
    assert by_key(topic) == {b"kept": [b"2"]}


def test_of_two_at_once_one_does_it_and_the_other_is_told(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("t")
    fill(topic, 50)
    advance = repartition._Copy.advance

    def meanwhile(partitions: int) -> None:
        def first(copy: Any) -> bool:
            monkeypatch.setattr(repartition._Copy, "advance", advance)
            topic.repartition(partitions)
            return advance(copy)

        monkeypatch.setattr(repartition._Copy, "advance", first)

    meanwhile(4)
    topic.repartition(4)
    meanwhile(5)
    with pytest.raises(TopicSettingsError, match="another process repartitions"):
        topic.repartition(6)
    assert topic.partition_count == 5
    assert by_key(topic) == expected(50)


# Writers


def test_batches_on_their_way_are_split_anew(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    with store.producer(linger_ms=3_600_000) as producer, store.transaction() as tx:
        sent = [producer.send(topic, b"%d" % number, key=b"k%d" % (number % 10)) for number in range(100)]
        alone = producer.send(topic, b"alone", partition=1)
        in_transaction = tx.send_many(topic, [b"%d" % number for number in range(100)], keys=[b"tx"] * 100)
        topic.repartition(9)
        producer.flush()
        assert producer.send(topic, b"after", key=b"k0").result().partition == topic._encoder.partition_of(b"k0")
    found = by_key(topic)
    assert found.pop(b"tx") == [b"%d" % number for number in range(100)]
    assert found.pop(None) == [b"alone"]
    assert found.pop(b"k0")[-1] == b"after"
    assert found == {key: values for key, values in expected(100).items() if key != b"k0"}
    assert {(one.result().partition, one.result().offset) for one in sent} == {(-1, -1)}, "nobody knows where they are"
    assert alone.done()
    assert in_transaction.result() == {}


def test_who_expected_an_offset_has_to_read_again(store: Store, open_store: OpenStore) -> None:
    topic = store.topic("t", partitions=2, key_index=True)
    fill(topic, 20)
    with pytest.raises(OffsetConflictError, match="repartitioned"), store.transaction() as tx:
        tx.send(topic, b"x", partition=0, expected_end_offset=topic.end_offsets()[0])
        topic.repartition(3)
    with pytest.raises(OffsetConflictError, match="repartitioned"), store.transaction() as tx:
        tx.send(topic, b"x", key=b"new", expected_key_offset=-1)
        topic.repartition(4)
    assert by_key(topic) == expected(20)


# Readers


def test_groups_go_on_at_the_first_record_that_they_have_not_processed(
    store: Store, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    draw = random.Random(seed)
    monkeypatch.setattr(copy_topics, "COMMIT_BYTES", draw.choice((500, 1 << 20)))
    topic = store.topic("t", partitions=3)
    fill(topic, 300)
    seen: dict[str, list[bytes | None]] = {}
    for count in (0, 1, 100, draw.randrange(300), 300):
        with store.consumer_group(f"g{count}", [topic]) as group:
            seen[f"g{count}"] = [record.value for record in itertools.islice(group.records(until="end"), count + 1)][
                :count
            ]
    fill(topic, 50, first=300)
    topic.repartition(8)
    for name, before in seen.items():
        with store.consumer_group(name, [topic]) as group:
            after = [record.value for record in group.records(until="end")]
        assert {*before, *after} == {b"%d" % number for number in range(350)}
        if name in ("g0", "g300"):
            assert not set(before) & set(after), "who has read all of it, or nothing, gets nothing twice"


def test_others_do_not_wait_for_a_group_s_place_to_be_searched_in_the_whole_copy(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copy_topics, "COMMIT_BYTES", 500)
    topic = store.topic("t", partitions=2)
    read: list[bool] = []
    fill(topic, 700)
    ends = topic.end_offsets()
    store.alter_offsets("g", {kafkalite.TopicPartition("t", 0): ends[0] - 1, kafkalite.TopicPartition("t", 1): ends[1]})
    decode = repartition.Step.decode

    def noted(value: bytes) -> repartition.Step:
        read.append(engine_of(store).locks.write.is_held)
        return decode(value)

    monkeypatch.setattr(repartition.Step, "decode", noted)
    topic.repartition(3)
    assert topic.partition_count == 3
    assert 0 < sum(read) <= 2


def test_members_at_work_miss_nothing(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    seen: Counter[bytes | None] = Counter()
    is_over = threading.Event()

    def consume() -> None:
        with store.consumer_group("g", [topic]) as group:
            while not is_over.is_set():
                seen.update(record.value for record in group.poll(timeout=0.05))

    members = [threading.Thread(target=consume) for _ in range(2)]
    for member in members:
        member.start()
    for partitions in (3, 4):
        fill(topic, 500, first=500 * (partitions - 3))
        topic.repartition(partitions)
    fill(topic, 10, first=1000)
    try:
        until(lambda: len(seen) >= 1010, "all records are seen")
    finally:
        is_over.set()
        for member in members:
            member.join()
    assert set(seen) == {b"%d" % number for number in range(1010)}


def test_a_follower_without_a_group_is_told(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    fill(topic, 20)
    follower = topic.read(until=None)
    assert len(list(itertools.islice(follower, 20))) == 20
    topic.repartition(3)
    with pytest.raises(UnknownTopicError, match="read it again"):
        next(follower)


def test_a_topic_of_a_share_group_is_refused(store: Store) -> None:
    topic = store.topic("t")
    fill(topic, 5)
    with store.share_group("queue", [topic]) as queue:
        next(iter(queue))
    with pytest.raises(UnsupportedError, match="share group 'queue'"):
        topic.repartition(2)
    assert topic.partition_count == 1


def test_a_topic_of_a_group_of_kafka_clients_is_refused_while_they_run(store: Store) -> None:
    topic = store.topic("t")
    member = ClassicMember(
        member_id="m", client_id="c", client_host="h", session_timeout_ms=1, subscription=b"\0\1t", assignment=b""
    )
    group = GroupMetadata(group_id="g", protocol_type="consumer", generation=1, members=(member,))
    engine = engine_of(store)
    engine.append([Append(OFFSETS_LOG, internal.batch_of([(group.key(), group.value())]))])
    with pytest.raises(GroupNotEmptyError, match="Kafka clients of the group 'g'"):
        topic.repartition(2)
    group = GroupMetadata(group_id="g", protocol_type="consumer", generation=2)
    engine.append([Append(OFFSETS_LOG, internal.batch_of([(group.key(), group.value())]))])
    topic.repartition(2)


# Interruptions


def test_a_deleted_topic_leaves_no_unfinished_copy(store: Store) -> None:
    topic = store.topic("t")
    fill(topic, 100)

    def interrupt(_done: int, _total: int) -> None:
        raise Killed

    with pytest.raises(Killed):
        topic.repartition(3, progress=interrupt)
    assert len(engine_of(store).topic_names()) == 2
    store.delete_topic("t")
    assert engine_of(store).topic_names() == []


def test_what_a_member_commits_of_an_old_partition_is_dropped(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    fill(topic, 100)

    def committed() -> dict[int, int]:
        engine = engine_of(store)
        found = {number: engine.read(group_log.committed, "g", "t", number) for number in range(5)}
        return {number: commit.offset for number, commit in found.items() if commit is not None}

    with store.consumer_group("g", [topic], enable_auto_commit=False) as group:
        for _ in range(30):
            next(iter(group))
        group.commit()
        old_log, member = topic._state.log_ids[0], membership(group)
        topic.repartition(5)
        before = committed()
        assert len(before) == 5
        member.file.keep({old_log: topic.end_offsets()[0]})
        member.commit_confirmed()
        assert committed() == before
