"""Readers that follow a key, alongside Kafka clients and over a connection."""

import asyncio
import threading
from pathlib import Path

import confluent_kafka
import pytest

import kafkalite
from kafkalite import Server, Store
from kafkalite.api import following
from tests.kit.following import follow, scans, sleepers
from tests.kit.manual_clock import until

pytestmark = pytest.mark.real_time


def test_followers_get_only_committed_records(served: Store, server: Server, cluster: Store) -> None:
    topics = [served.topic("t"), cluster.topic("t")]
    producer = confluent_kafka.Producer({"bootstrap.servers": server.bootstrap, "transactional.id": "a"})
    producer.init_transactions()
    polling = topics[0].read(key=b"b", until=None, timeout=0)
    followers = []
    for value, end in [(b"1", "commit"), (b"aborted", "abort"), (b"2", "commit")]:
        producer.begin_transaction()
        producer.produce("t", value, b"a")
        producer.flush()
        followers += [follow(topic, b"a") for topic in topics]
        if value == b"1":
            assert list(topics[0].read(key=b"a", until=None, timeout=0)) == []
        getattr(producer, f"{end}_transaction")()
    for follower in followers:
        assert next(follower).value == b"1"
        assert next(follower).value == b"2"
    topics[0].delete_records({0: 6})  # the scan's position is at the last marker
    assert list(polling) == []


@pytest.mark.parametrize("key_index", [True, False])
def test_followers_continue_after_a_restart(served: Store, server: Server, cluster: Store, key_index: bool) -> None:
    topic = served.topic("t", key_index=key_index)
    followers = [follow(cluster.topic("t"), key) for key in (b"a", b"b")]
    topic.append_many([b"", b""], keys=[b"a", b"b"])
    assert [next(follower).offset for follower in followers] == [0, 1]
    port = int(server.bootstrap.rpartition(":")[2])
    server.close()
    topic.append_many([b"", b""], keys=[b"a", b"b"])
    with kafkalite.serve(served, port=port):
        assert [next(follower).offset for follower in followers] == [2, 3]


@pytest.mark.parametrize("key_index", [True, False])
def test_waiting_tasks_have_no_threads_and_can_be_canceled(server: Server, key_index: bool) -> None:
    async def run() -> None:
        async with kafkalite.aio.connect(f"kafka://{server.bootstrap}") as store:
            topic = await store.topic("t", key=int, value=int, key_index=key_index)
            before = set(threading.enumerate())
            followers = [topic.read(key=key, until=None) for key in range(40)]
            tasks = [asyncio.ensure_future(anext(follower)) for follower in followers]
            await asyncio.to_thread(until, lambda: sleepers() == 40)
            assert len(set(threading.enumerate()) - before) < 20
            for key, task in enumerate(tasks):
                await topic.append(key, key=key)
                for _ in range(5 * key):  # varies the step at which it is canceled
                    await asyncio.sleep(0)
                task.cancel()
                await asyncio.wait([task])
                assert (await anext(followers[key]) if task.cancelled() else task.result()).value == key

    asyncio.run(run())


def test_a_new_follower_does_not_join_a_scan_beyond_the_logs_end(
    served: Store, server: Server, cluster: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.topic("t", key_index=True)
    served.backup(tmp_path / "backup.klite")
    served.topic("t").append_many([b""] * 5, keys=[b"b"] * 5)
    with monkeypatch.context() as patch:
        patch.setattr(following.Scan, "_run", lambda *_: started.set())  # it does not notice the restore
        started = threading.Event()
        _earlier = follow(topic := cluster.topic("t"), b"z")
        assert started.wait(60)
    port = int(server.bootstrap.rpartition(":")[2])
    server.close()
    with kafkalite.connect(tmp_path / "backup.klite") as restored, kafkalite.serve(restored, port=port, insecure=True):
        records = follow(topic, b"a")
        for offset in range(2):
            restored.topic("t").append(b"", key=b"a")
            assert next(records).offset == offset


def test_a_new_follower_gets_no_erased_record_from_the_scan(
    served: Store, cluster: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(following, "MAX_SLEEP", 30)
    topic = cluster.topic("t", cleanup_policy="compact")
    other = follow(topic, b"b")
    topic.append_many([b"erased", b"new", b""], keys=[b"a", b"a", b"b"])
    next(other)
    served.compact(purge=True)
    assert next(follow(topic, b"a")).value == b"new"


def test_the_size_of_a_scans_recent_batches_includes_keys_and_headers(
    cluster: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(following, "RECENT_BYTES", 1500)
    records = follow(topic := cluster.topic("t"), bytes(1000))
    for _ in range(3):
        topic.append(b"", key=bytes(1000), headers={"h": bytes(1000)})
        next(records)
    assert max(len(scan.recent) for scan in scans()) <= 1


def test_a_bounded_read_that_retention_has_overtaken_keeps_raising(cluster: Store) -> None:
    topic = cluster.topic("t")
    topic.append_many([b""] * 2, keys=[b"a"] * 2)
    readers = follow(topic, b"a", start=0), topic.read(start=0)
    topic.delete_records({0: 1})
    for records in readers * 2:
        with pytest.raises(kafkalite.errors.OffsetOutOfRangeError):
            next(records)
