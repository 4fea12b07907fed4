"""Every kind of reader and copy of a store, after merging and `delete_key`. The reference is a read before them."""

import json
import threading
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import Store, Topic, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.backend.scheduled import Scheduled
from kafkalite.backup import Uploader, restore
from kafkalite.formats.records import batch, compression
from kafkalite.mirror import Mirror
from kafkalite.network.protocol.apis.fetch import FetchPartition, FetchTopic
from kafkalite.network.protocol.apis.list_offsets import (
    LIST_OFFSETS,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from kafkalite.network.server.logs.partition_log import PartitionLogs
from kafkalite.sql.runner import QueryRunner
from kafkalite.storage.journal import frame
from tests.conftest import OpenStore
from tests.kit import independent_reader
from tests.kit.cost import cost_of
from tests.kit.wire_client import WireClient
from tests.unit.mirror.kit import following, offsets, rows
from tests.unit.network.server.apis.share_groups_kit import ACCEPT, RECORD_LIMIT, RELEASE, Worker
from tests.unit.network.server.kit import fetch
from tests.unit.storage.cleaner.merging_kit import fill, seen, stored
from tests.unit.storage.kit import abandon, copied, flip, frames_of, reboot

pytestmark = pytest.mark.store("file", "directory", durability="interval")

KEYS = (b"a", b"gone", b"b")


@pytest.fixture
def server(store: Store) -> Iterator[kafkalite.Server]:
    with kafkalite.serve(store, port=0) as running:
        yield running


def add(store: Store, count: int, keys: Any = KEYS) -> Topic[Any, Any]:
    """Append records one by one. The field `n` is the offset."""
    topic = store.topic("t", key_index=True)
    end = topic.end_offsets()[0]
    for offset in range(end, end + count):
        topic.append(b'{"n":%d}' % offset, key=keys[offset % len(keys)])
    return topic


def histories(store: Store) -> dict[bytes, list[Any]]:
    """Return the records by key, once a scan and the key index agree."""
    topic = store.topic("t")
    by_key = {key: [record for record in topic.read() if record.key == key] for key in KEYS}
    assert by_key == {key: list(topic.read(key=key)) for key in KEYS}
    assert store.check().ok
    return {key: [(record.timestamp_ms, record.value) for record in records] for key, records in by_key.items()}


def rewrite(store: Store) -> dict[bytes, list[Any]]:
    """Delete a key from merged and unmerged batches, and merge the rest. Return what must be left."""
    add(store, 6)
    assert store.compact().merged
    topic = add(store, 5)
    expected = histories(store)
    assert topic.delete_key(b"gone") == len(expected[b"gone"])
    assert store.compact().merged
    store.flush()
    return expected | {b"gone": []}


# Mirrors, queries and groups


@pytest.mark.parametrize("merges", [False, True])
def test_a_mirror_resumes_after_its_last_record_was_deleted(
    store: Store, open_store: OpenStore, tmp_path: Path, merges: bool
) -> None:
    copy = open_store(tmp_path / "copy.klite")
    topic = add(store, 5)
    Mirror(store.path, copy.path).run(until="end")
    expected = rows(copy)["t", 0]
    for count in (0, 3, 3):  # each time the last record is deleted
        expected += [record[3:] for record in add(store, count).tail(count) if record.key != b"gone"]
        topic.delete_key(b"gone")
        if merges:
            store.compact()
        store.admin.alter_offsets("g", {TopicPartition("t", 0): topic.end_offsets()[0]})
        assert Mirror(store.path, copy.path).run(until="end").lag == 0
        assert rows(copy)["t", 0] == expected
        assert offsets(copy, "g")[0] in range(3, len(expected) + 1), "a group may repeat records, and skips none"


@pytest.mark.real_time
def test_a_running_mirror_passes_gaps_and_merges(store: Store, open_store: OpenStore, tmp_path: Path) -> None:
    copy = open_store(tmp_path / "copy.klite")
    topic = add(store, 5)
    arrived = copy.topic("t").read(until=None, timeout=60)
    with following(Mirror(store.path, copy.path)):
        assert list(islice(arrived, 5)) == list(topic.read())
        topic.delete_key(b"gone")
        store.compact()
        assert list(add(store, 2).tail(2)) == list(islice(arrived, 2))


def test_persistent_queries_pass_gaps(store: Store) -> None:
    topic = add(store, 5)
    store.sql("CREATE STREAM routed AS SELECT n FROM t")
    QueryRunner(store).run(until="end")
    for count, expected in ((0, []), (3, [5, 6]), (2, [5, 6, 8, 9]), (1, [5, 6, 8, 9])):
        add(store, count)
        topic.delete_key(b"gone")
        store.compact()
        QueryRunner(store).run(until="end")
        assert [json.loads(record.value or b"")["n"] for record in store.topic("routed").read()] == [
            *range(5),
            *expected,
        ]
        assert [row["lag"] for row in store.sql("SHOW QUERIES")] == [0]


def test_readers_continue_across_a_merge(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.formats.tables.chunk.CHUNK_RECORDS", 5)
    topic = add(store, 1200, [b"a"])
    with store.consumer_group("g", topic) as group, store.share_group("s", topic) as queue:
        readers = [
            (record.offset for record in records)
            for records in (topic.read(), topic.read(key=b"a"), group.records(until="end"), queue.records(until="end"))
        ]
        readers.append(offset for (offset,) in store.sql("SELECT _offset FROM t EMIT CHANGES LIMIT 1200"))
        heads = [list(islice(reader, 7)) for reader in readers]
        monkeypatch.undo()
        assert store.compact().merged == 1200
        assert [[*head, *rest] for head, rest in zip(heads, readers, strict=True)] == [[*range(1200)]] * 5


def test_a_streaming_query_passes_gaps(store: Store) -> None:
    topic = add(store, 5)
    topic.delete_key(b"gone")
    changes = store.sql("SELECT n FROM t EMIT CHANGES")
    assert list(islice(changes, 3)) == [(0,), (2,), (3,)]
    add(store, 3).delete_key(b"gone")
    add(store, 1)
    assert list(islice(changes, 3)) == [(5,), (6,), (8,)]


# Share groups


@pytest.mark.real_time
def test_a_kafka_share_consumer_gets_no_more_jobs_after_a_merge(store: Store, server: kafkalite.Server) -> None:
    topic = store.topic("t", max_message_bytes=4000)
    fill(topic, 150)
    # The same records in batches that are not merged, for comparison.
    store.topic("small", merge_batches=False, max_message_bytes=4000)
    fill(store.topic("small"), 150)
    store.compact()
    assert 3 < len(stored(store)) < 10

    limits: list[dict[str, Any]] = [{"max_records": 7}, {"max_records": 7, **RECORD_LIMIT}]
    for number, limit in enumerate([*limits, *({"max_bytes": size} for size in (1, 1000, 5000, 12_000))]):
        polls = {}
        for name in ("t", "small"):
            group = f"{name}{number}"
            store.admin.alter_group(group, share_auto_offset_reset="earliest")
            with closing(Worker(server, store.topic(name))) as worker:
                worker.names["group_id"] = group
                worker.beat(0, name)
                polls[name] = [worker.take(**limit) for _ in range(2)]

        merged, small = ([len(poll) for poll in polls[name]] for name in ("t", "small"))
        assert small[0] // 2 <= merged[0] <= small[0], limit
        assert 0 < merged[1] <= max(small) + 1, limit  # it may start at another record
        jobs = [(record.value, 1) for record in topic.read()]
        assert [*polls["t"][0], *polls["t"][1]] == jobs[: sum(merged)]


@pytest.mark.real_time
def test_a_merge_during_a_share_fetch_loses_no_job(
    store: Store, server: kafkalite.Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two ranges are acquired together, and merged into one batch after the first was read."""
    store.admin.alter_group("g", share_auto_offset_reset="earliest")
    with closing(Worker(server, add(store, 6))) as worker:
        worker.beat(0, "t")
        worker.take(max_records=3)
        worker.acknowledge((0, 2, [ACCEPT, RELEASE, ACCEPT]))
        read = PartitionLogs.fetch
        monkeypatch.setattr(
            PartitionLogs, "fetch", lambda *arguments, **other: (read(*arguments, **other), store.compact())[0]
        )
        jobs = [*worker.take(), *worker.take()]
    assert jobs == [(b'{"n":%d}' % offset, 1 + (offset == 1)) for offset in (1, 3, 4, 5)]


def test_a_share_group_decompresses_a_merged_batch_once(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    def work(name: str) -> None:
        with store.share_group(name, name) as queue:
            for _ in range(30):
                (job,) = queue.poll(max_records=1)
                queue.accept(job)

    for name in ("merged", "small"):
        fill(store.topic(name, merge_batches=name == "merged"), 300)
    store.compact()
    monkeypatch.setattr(compression, "decompress", decompress := Mock(wraps=compression.decompress))
    merged, small = (cost_of(partial(work, name)) for name in ("merged", "small"))
    assert merged.lines <= small.lines
    assert sum(call.args[0] == compression.ZSTD for call in decompress.mock_calls) == 1


def test_a_share_group_acquires_no_more_bytes_after_a_merge(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.api.groups.acquisitions.MAX_ACQUIRED_BYTES", 10_000)
    topic = store.topic("t")
    for _ in range(60):
        topic.append(bytes(2000))
    store.compact()
    with store.share_group("g", topic) as queue:
        for _ in queue.records(until="end"):
            assert queue._acquisitions.next_count() <= 5


# Kafka clients


@pytest.mark.real_time
def test_a_kafka_client_gets_the_same_records(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from confluent_kafka import Consumer
    from confluent_kafka import TopicPartition as Position

    def consumed(start: int) -> list[Any]:
        with closing(Consumer({"bootstrap.servers": server.bootstrap, "group.id": "g", "check.crcs": True})) as client:
            client.assign([Position("t", 0, start)])
            messages = client.consume(200 - start, 60)
        return [
            (
                message.offset(),
                message.timestamp(),
                message.key(),
                message.value(),
                message.headers(),
                message.leader_epoch(),
            )
            for message in messages
        ]

    store = kafkalite.connect(path)
    fill(store.topic("t"), 100)
    abandon(store)
    reboot(monkeypatch)
    with kafkalite.connect(path) as store, kafkalite.serve(store, port=0) as server:
        fill(store.topic("t"), 100)
        before = consumed(0)
        assert len(before) == 200
        assert len({fields[-1] for fields in before}) == 2
        assert store.compact().merged == 200
        assert consumed(0) == before
        assert consumed(57) == before[57:]


@pytest.mark.real_time
def test_lookups_by_time_and_fetch_limits_hold_after_a_merge(store: Store, server: kafkalite.Server) -> None:
    def listed(timestamp_ms: int) -> tuple[int, int, int]:
        topics = [
            ListOffsetsTopic(name="t", partitions=[ListOffsetsPartition(partition_index=0, timestamp=timestamp_ms)])
        ]
        (partition,) = client.call(LIST_OFFSETS, ListOffsetsRequest(replica_id=-1, topics=topics)).topics[0].partitions
        return partition.error_code, partition.offset, partition.timestamp

    topic = store.topic("t", key_index=True, max_message_bytes=2000)
    for offset in range(100):
        topic.append(bytes(100), key=KEYS[offset % 3], timestamp_ms=1000 + offset // 4 + offset * 7 % 10)
    with WireClient(server.host, server.port) as client:
        for change in (store.compact, partial(topic.delete_key, b"b"), partial(topic.delete_records, {0: 13})):
            change()
            times = [(0, record.offset, record.timestamp_ms) for record in topic.read()]
            assert listed(-3) == max(times, key=lambda entry: entry[2])
            for time in range(999, 1036):
                assert listed(time) == next((entry for entry in times if entry[2] >= time), (0, -1, -1))
        for limit, count in ((1, 1), (3000, 2)):
            fetch_topics = [
                FetchTopic(
                    topic="t", partitions=[FetchPartition(partition=0, fetch_offset=13, partition_max_bytes=limit)]
                )
            ]
            for fields in ({"topics": fetch_topics}, {"max_bytes": limit}):
                data = b"".join(fetch(client, "t", 13, **fields).records)  # type: ignore[arg-type]
                first = 12 + int.from_bytes(data[8:12])
                assert 13 in batch.decode(memoryview(data[:first]))[1].offsets
                assert len(data) == first <= 2000 if count == 1 else first < len(data) <= limit


@pytest.mark.real_time
def test_appends_through_a_server_are_merged(store: Store, server: kafkalite.Server) -> None:
    with kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        fill(remote.topic("t", key_index=True), 30)
        with remote.producer() as producer:
            for _ in range(10):
                producer.send("t", b"sent").result()
        before = seen(store.topic("t"))
        assert store.compact().merged == 38, "the last batch of each of the two producers stays"
        assert seen(store.topic("t")) == before
        assert list(remote.topic("t").read(key=b"2")) == [record for record, *_ in before if record.key == b"2"]


# Copies of the store


def test_backups_have_what_is_left(store: Store, open_store: OpenStore, tmp_path: Path) -> None:
    add(store, 6)
    url = (tmp_path / "bucket").as_uri()
    with Uploader(store, url) as uploader:
        uploader.sync()
        expected = rewrite(store)
        uploader.sync()
    for copy in (store.backup(tmp_path / "backup.klite").path, restore(url, tmp_path / "restored").path):
        assert histories(open_store(copy)) == expected
        assert len(independent_reader.read(copy)["t", 0]) == sum(map(len, expected.values()))


def test_repartition_moves_what_is_left(store: Store, open_store: OpenStore) -> None:
    expected = rewrite(store)
    store.close()
    kafkalite.repartition(store.path, "t", 3)
    assert histories(open_store(store.path)) == expected


def test_repair_keeps_what_is_left(store: Store, tmp_path: Path) -> None:
    """Each of the topic's frames is damaged in turn. Whatever is missing afterward is reported as lost.

    A key is back only if the copy that deleted it is damaged, and the report says so.
    """
    rewrite(store)
    log_id = engine_of(store).topic("t").log_ids[0]
    left = list(store.topic("t").read())
    store.close()
    frames = [batch_frame for batch_frame in frames_of(store.path, log_id) if batch_frame.kind == frame.BATCH]

    warned = 0
    for number, lost_frame in enumerate(frames):
        damaged = copied(store.path, tmp_path, str(number))
        flip(damaged, lost_frame.position + frame.HEADER_SIZE + lost_frame.length - 1)

        report = kafkalite.repair(damaged)
        lost = {offset for loss in report.lost for offset in range(loss.first, loss.last + 1)}

        with kafkalite.connect(damaged) as repaired:
            histories(repaired)
            remaining = list(repaired.topic("t").read())
            is_warned = "keys may be back" in str(report)
            assert is_warned or not any(record.key == b"gone" for record in remaining)
            warned += any("may be back" in problem for problem in report.problems)
            assert [r for r in remaining if r.key != b"gone"] == [
                record for record in left if record.offset not in lost
            ]

    assert 0 < warned <= 4 < len(frames), "only the copies that lack records cause a warning"


# Concurrent appends


@pytest.mark.real_time
def test_deleting_a_key_is_atomic_among_its_appends(open_store: OpenStore, path: Path) -> None:
    """Each deletion removes a prefix of the key's records, with all that were acknowledged before it began."""
    topic = open_store(path, durability="commit").topic("t", key_index=True)
    acknowledged = [-1]
    is_done = False

    def write() -> None:
        while not is_done:
            acknowledged.append(topic.append(b"v", key=b"k").offset)

    writers = [threading.Thread(target=write) for _ in range(3)]
    deleted = 0
    for writer in writers:
        writer.start()
    try:
        for _ in range(10):
            next(topic.read(start=deleted, until=None, timeout=60))
            before = max(acknowledged)
            deleted += topic.delete_key(b"k")
            assert deleted > before
            for read_offsets in ([record.offset for record in topic.read(key=key)] for key in (b"k", ...)):
                assert read_offsets == list(range(deleted, deleted + len(read_offsets)))
    finally:
        is_done = True
        for writer in writers:
            writer.join()
    assert [record.offset for record in topic.read()] == sorted(acknowledged)[1 + deleted :]


@pytest.mark.parametrize("earlier", [0, 3000])
def test_scheduled_records_are_searched_before_appends_are_blocked(
    store: Store, monkeypatch: pytest.MonkeyPatch, earlier: int
) -> None:
    topic = store.topic("t", key_index=True)
    engine = engine_of(store)
    keys = [KEYS[number % 3] for number in range(earlier)]
    topic.append_many([b"gone"] * earlier, keys=keys, delay=3600)
    decode = Mock(wraps=Scheduled.decode)
    commit = engine.commit

    def schedule_more(operation: Any) -> Any:
        monkeypatch.undo()
        topic.append_many([b"gone", b"gone"], keys=[b"gone", b"a"], delay=60)
        store.topic("other").append(b"v", key=b"gone", delay=60)
        monkeypatch.setattr(Scheduled, "decode", decode)
        return commit(operation)

    monkeypatch.setattr(engine, "commit", schedule_more)
    assert topic.delete_key(b"gone") == keys.count(b"gone") + 1
    assert decode.call_count == 2
    assert [record.key for record in topic.scheduled()] == [b"a", *(key for key in keys if key != b"gone")]
    assert len(list(store.topic("other").scheduled())) == 1
