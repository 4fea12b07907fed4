"""Stream processors restore their state by reading a changelog until their position is its high watermark."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import aiokafka
import kafka
import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

import kafkalite
from tests.kit.manual_clock import until

PATIENCE_S = 60


@pytest.mark.parametrize(("ending", "latest"), [("commit", b"new"), ("abort", b"old")])
def test_librdkafka_reaches_the_end_of_compacted_transactions(
    ending: str, latest: bytes, open_store: Callable[..., kafkalite.Store], tmp_path: Path
) -> None:
    store = open_store(tmp_path / "store")
    store.topic("state", cleanup_policy="compact")
    with kafkalite.serve(store, port=0) as server:
        config = {"bootstrap.servers": server.bootstrap}
        with Producer(config | {"transactional.id": "app"}) as producer:
            producer.init_transactions(PATIENCE_S)
            for value, outcome in (b"old", "commit"), (b"new", ending):
                producer.begin_transaction()
                producer.produce("state", value, b"key")
                producer.flush(PATIENCE_S)
                getattr(producer, f"{outcome}_transaction")(PATIENCE_S)
                store.compact()

        with closing(Consumer(config | {"group.id": "app", "enable.partition.eof": True})) as consumer:
            partition = TopicPartition("state", 0, 0)
            consumer.assign([partition])
            assert consumer.poll(PATIENCE_S).value() == latest
            assert consumer.poll(PATIENCE_S).error().code() == KafkaError._PARTITION_EOF
            assert consumer.position([partition])[0].offset == consumer.get_watermark_offsets(partition)[1] == 4


def restore_with_librdkafka(bootstrap: str, end: int, isolation: str, max_bytes: int) -> list[bytes]:
    config = {"bootstrap.servers": bootstrap, "group.id": "app", "isolation.level": isolation}
    config |= {"enable.partition.eof": True, "check.crcs": True, "max.partition.fetch.bytes": max_bytes}
    with closing(Consumer(config | {"fetch.wait.max.ms": 10})) as consumer:
        partition = TopicPartition("state", 0, 0)
        consumer.assign([partition])
        keys = []
        while not (message := consumer.poll(PATIENCE_S)).error():
            keys.append(message.key())
        assert consumer.position([partition])[0].offset == end
        return keys


def restore_with_kafka_python(bootstrap: str, end: int, isolation: str, max_bytes: int) -> list[bytes]:
    partition = kafka.TopicPartition("state", 0)
    options = {"isolation_level": isolation, "max_partition_fetch_bytes": max_bytes, "auto_offset_reset": "earliest"}
    keys: list[bytes] = []
    with closing(kafka.KafkaConsumer(bootstrap_servers=bootstrap, **options)) as consumer:
        consumer.assign([partition])

        def is_at_end() -> bool:
            keys.extend(record.key for record in consumer.poll(50).get(partition, ()))
            return consumer.position(partition) == end

        until(is_at_end)
    return keys


def restore_with_aiokafka(bootstrap: str, end: int, isolation: str, max_bytes: int) -> list[bytes]:
    partition = aiokafka.TopicPartition("state", 0)
    options = {"isolation_level": isolation, "max_partition_fetch_bytes": max_bytes, "auto_offset_reset": "earliest"}

    async def restore() -> list[bytes]:
        keys = []
        async with aiokafka.AIOKafkaConsumer(bootstrap_servers=bootstrap, **options) as consumer:
            consumer.assign([partition])
            while await consumer.position(partition) < end:
                keys += [record.key for record in (await consumer.getmany(timeout_ms=50)).get(partition, ())]
        return keys

    return asyncio.run(asyncio.wait_for(restore(), PATIENCE_S))


@pytest.mark.parametrize("restore", [restore_with_librdkafka, restore_with_kafka_python, restore_with_aiokafka])
@pytest.mark.parametrize("removed", ["tombstone", "end of a batch", "whole batch"])
def test_a_client_reaches_the_high_watermark_whatever_was_removed_last(
    restore: Callable[..., list[bytes]], removed: str, open_store: Callable[..., kafkalite.Store], tmp_path: Path
) -> None:
    store = open_store(tmp_path / "store")
    policy = "compact" if removed == "tombstone" else "delete"
    topic = store.topic("state", cleanup_policy=policy, delete_retention_ms=0, key_index=True)
    if removed == "end of a batch":
        topic.append_many([b"1", b"2"], keys=[b"kept", b"gone"])
    else:
        topic.append(b"1", key=b"kept")
        topic.append(b"2", key=b"gone")
    topic.delete_key(b"gone")
    if removed == "tombstone":
        store.compact()
    end = topic.end_offsets()[0]

    with kafkalite.serve(store, port=0) as server:
        assert restore(server.bootstrap, end, "read_committed", 1 << 20) == [b"kept"]
        assert restore(server.bootstrap, end, "read_uncommitted", 1) == [b"kept"]
