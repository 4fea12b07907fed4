"""What producers and transactions have in common when they add records to batches."""

import asyncio
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from kafkalite import Store, aio, connect
from kafkalite.config import KIB, MIB
from kafkalite.errors import RecordTooLargeError
from tests.kit.cost import cost_of

pytestmark = pytest.mark.store("file")

TEXTS = [f"{number:050}" for number in range(20)]


class RecordingSerde:
    def __init__(self) -> None:
        self.serialized: list[str] = []

    def serialize(self, value: str, /) -> bytes:
        self.serialized.append(value)
        return value.encode()

    def deserialize(self, data: bytes | None, /) -> str:
        return (data or b"").decode()


def test_a_producer_serializes_each_record_once(store: Store) -> None:
    serde = RecordingSerde()
    topic = store.topic("t", value=serde)

    with store.producer(batch_size=200) as producer:
        for text in TEXTS:
            producer.send(topic, text)

    assert serde.serialized == TEXTS


@pytest.mark.parametrize("expected_key_offset", [None, -1])
def test_a_transaction_serializes_each_key_once(store: Store, expected_key_offset: int | None) -> None:
    serde = RecordingSerde()
    topic = store.topic("t", key=serde, key_index=True)

    with store.producer(batch_size=200) as producer, producer.transaction() as tx:
        for text in TEXTS:
            tx.send(topic, b"", key=text, expected_key_offset=expected_key_offset)
        tx.send_many(topic, [b""], keys=["last"], expected_key_offset=expected_key_offset)

    assert serde.serialized == [*TEXTS, "last"]


def test_conditional_appends_serialize_each_key_once(store: Store) -> None:
    serde = RecordingSerde()
    topic = store.topic("t", key=serde, key_index=True)

    topic.append(bytes(100 * KIB), key="one", expected_key_offset=-1)
    topic.append_many([b"", b""], keys=["many", "many"], expected_key_offset=-1)

    assert serde.serialized == ["one", "many", "many"]


@pytest.mark.real_time
def test_conditional_asyncio_appends_serialize_each_key_once(path: Path) -> None:
    serde = RecordingSerde()

    async def append_all() -> None:
        async with aio.connect(path) as store:
            topic = await store.topic("t", key=serde, key_index=True)
            await topic.append(bytes(100 * KIB), key="one", expected_key_offset=-1)
            await topic.append_many([b"", b""], keys=["many", "many"], expected_key_offset=-1)

    asyncio.run(append_all())

    assert serde.serialized == ["one", "many", "many"]


@pytest.mark.real_time
def test_an_asyncio_send_that_waits_for_memory_is_serialized_once(path: Path) -> None:
    serde = RecordingSerde()

    async def send_all() -> None:
        async with aio.connect(path) as store, store.producer(buffer_memory=10) as producer:
            topic = await store.topic("t", value=serde, partitions=len(TEXTS))
            await asyncio.gather(*(producer.send(topic, text, partition=int(text)) for text in TEXTS))

    asyncio.run(send_all())

    assert serde.serialized == TEXTS


def test_the_open_batches_of_many_partitions_fit_in_buffer_memory(store: Store) -> None:
    topic = store.topic("t", partitions=8)
    value = bytes(10 * KIB)

    with store.producer(buffer_memory=MIB) as producer:
        deliveries = [producer.send(topic, value, partition=number % 8) for number in range(160)]
        pending_bytes = sum(len(value) for delivery in deliveries if not delivery.done())

    assert pending_bytes <= MIB


@pytest.mark.parametrize("method", ["send", "send_many", "tx.send", "tx.send_many", "append_many"])
def test_a_large_write_does_not_defeat_a_small_retention_bytes(store: Store, method: str) -> None:
    """Retention removes only whole batches, so large ones in many partitions would fill a bounded store for good."""
    topic = store.topic("t")
    values = [bytes(KIB)] * 240

    with store.producer() as producer:
        producer.send(topic, b"before the limit").result()
        topic.alter(retention_bytes=25 * KIB)
        if method == "append_many":
            topic.append_many(values)
        else:
            with store.transaction() if method.startswith("tx") else nullcontext(producer) as sender:
                if method.endswith("many"):
                    sender.send_many(topic, values)
                else:
                    for value in values:
                        sender.send(topic, value)
    store.compact()

    assert len(list(topic.read())) <= 25 + 64


@pytest.mark.parametrize("limit", [{"max_store_bytes": 16 * MIB}, {"segment_bytes": MIB}, {"max_commit_bytes": MIB}])
def test_a_store_with_a_tight_limit_has_small_batches(tmp_path: Path, limit: dict[str, Any]) -> None:
    with connect(tmp_path / "limited.klite", **limit) as store, store.producer() as producer:
        assert producer.settings["batch_size"] == 64 * KIB


def test_a_send_to_a_recreated_topic_keeps_the_headers_of_an_iterator(store: Store) -> None:
    store.topic("t")

    with store.producer() as producer:
        producer.send("t", b"old").result()
        store.delete_topic("t")
        topic = store.topic("t")
        producer.send("t", b"new", headers=iter([("name", b"value")]))

    assert [record.headers for record in topic.read()] == [(("name", b"value"),)]


@pytest.mark.real_time
def test_an_asyncio_send_that_waits_for_memory_keeps_the_headers_of_an_iterator(path: Path) -> None:
    async def send_all() -> None:
        async with aio.connect(path) as store, store.producer(buffer_memory=10) as producer:
            topic = await store.topic("t", value=str, partitions=len(TEXTS))
            sends = [producer.send(topic, text, partition=int(text), headers=iter([("name", b"")])) for text in TEXTS]
            await asyncio.gather(*sends)

    asyncio.run(send_all())

    with connect(path) as store:
        assert [record.headers for record in store.topic("t", value=str).read()] == [(("name", b""),)] * len(TEXTS)


def test_a_send_whose_headers_raise_leaves_no_precondition(store: Store) -> None:
    topic = store.topic("t", key_index=True)
    broken_headers = ((str(1 / number), b"") for number in [0])

    with store.transaction() as tx:
        with pytest.raises(ZeroDivisionError):
            tx.send(topic, b"refused", key=b"key", headers=broken_headers, expected_key_offset=7)
        tx.send(topic, b"stored")

    assert [record.value for record in topic.read()] == [b"stored"]


def test_a_refused_send_takes_no_room_in_a_transaction(tmp_path: Path) -> None:
    with connect(tmp_path / "limited.klite", max_commit_bytes=MIB) as store, store.transaction() as tx:
        topic = store.topic("t", partitions=2)
        tx.send(topic, bytes(600 * KIB), partition=0)
        size = tx._batches.bytes

        with pytest.raises(RecordTooLargeError):
            tx.send(topic, bytes(600 * KIB), partition=1)

        assert tx._batches.bytes == size


def test_opening_a_batch_costs_the_same_beside_many_open_ones(store: Store) -> None:
    def lines_per_batch(partition_count: int) -> float:
        topic = store.topic(f"t{partition_count}", partitions=partition_count)
        with store.producer(linger_ms=3_600_000, buffer_memory=MIB) as producer:
            cost = cost_of(lambda: [producer.send(topic, b"x", partition=number) for number in range(partition_count)])
        return cost.lines / partition_count

    assert lines_per_batch(600) <= 1.1 * lines_per_batch(30)
