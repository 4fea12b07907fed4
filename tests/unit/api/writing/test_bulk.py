"""`send_many` needs little memory, and the items of a generator behave like single sends."""

import tracemalloc
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, DeliveryError, SerializationError, StorePermissionError
from tests.kit.manual_clock import ManualClock
from tests.kit.stored import stored_values

pytestmark = pytest.mark.store("file", durability="none")
BUFFER_MEMORY = 400_000
LARGE = "x" * 20_000


def refuse(*_: object) -> None:
    raise StorePermissionError("this user may not write")


@pytest.mark.parametrize("acks", [0, "all"])
@pytest.mark.parametrize("is_lazy", [False, True])
def test_memory_stays_near_buffer_memory(store: Store, is_lazy: bool, acks: Any) -> None:
    topic = store.topic("t", value=str)
    values = iter(["small"] * 100 + [LARGE] * 500) if is_lazy else [LARGE] * 600

    with store.producer(buffer_memory=BUFFER_MEMORY, acks=acks) as producer:
        tracemalloc.start()
        try:
            producer.send_many(topic, values)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()

    # A commit makes copies of its batches, and a new segment is filled from a buffer.
    assert peak_bytes < 10 * BUFFER_MEMORY
    assert len(list(topic.read())) == 600


def test_calls_in_a_generator_keep_their_order(store: Store) -> None:
    topic = store.topic("t", value=int)

    def values() -> Iterator[int]:
        yield 1
        producer.send(topic, 2)
        yield 3
        producer.flush()
        topic.append(4)
        yield 5
        producer.send(topic, 6)

    with store.producer() as producer:
        producer.send(topic, 0)
        delivery = producer.send_many(topic, values())

    assert stored_values(topic) == list(range(7))
    assert delivery.result() == {0: range(1, 6)}


def test_an_item_lingers_no_longer_than_a_send(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t", value=int)

    def values() -> Iterator[int]:
        yield 1
        manual_clock.advance(1)
        assert stored_values(topic) == [1]

    with store.producer() as producer:
        producer.send_many(topic, values())


def test_a_generator_that_outlasts_its_delay_keeps_its_order(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t", value=int)

    def values() -> Iterator[int]:
        yield 1
        manual_clock.advance(2)
        yield 2

    with store.producer(linger_ms=60_000) as producer:
        delivery = producer.send_many(topic, values(), delay=1)
    manual_clock.advance(2)

    assert len(delivery.schedule_ids) == 2
    assert stored_values(topic) == [1, 2]


def test_a_generator_without_keys_is_spread_evenly(store: Store) -> None:
    with store.producer() as producer:
        delivery = producer.send_many(store.topic("t", value=int, partitions=3), iter(range(6)))

    assert delivery.result() == dict.fromkeys(range(3), range(2))


def test_invalid_lazy_columns_are_refused(store: Store) -> None:
    topic = store.topic("t", key=int, value=int)
    with store.producer() as producer:
        for keys in ([1], [1, 2, 3]):
            with pytest.raises(ConfigError, match="keys="):
                producer.send_many(topic, [1, 2], keys=iter(keys))
        with pytest.raises(SerializationError, match=r"^values\[1\]"):
            producer.send_many(topic, iter([1, "2"]))
        with pytest.raises(SerializationError, match=r"^keys\[1\]"):
            producer.send_many(topic, [1, 2], keys=iter([1, "2"]))


def test_a_delivery_reports_only_its_part_of_a_batch(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("t")
    producer = store.producer()
    with monkeypatch.context() as patch:
        patch.setattr(engine_of(store), "commit_all", refuse)
        producer.send(topic, b"single")
        error = producer.send_many(topic, iter([b"a", b"b"])).exception()

    with pytest.raises(DeliveryError) as raised:
        producer.close()

    assert isinstance(error, StorePermissionError)
    assert [record.value for record, _ in raised.value.failures] == [b"single"]


def test_failed_records_do_not_accumulate(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("t", value=str)
    values = iter([LARGE] * 200)

    with (
        monkeypatch.context() as patch,
        suppress(DeliveryError),
        store.producer(buffer_memory=BUFFER_MEMORY) as producer,
    ):
        patch.setattr(engine_of(store), "commit_all", refuse)
        with pytest.raises(DeliveryError):
            producer.send_many(topic, values)

    assert len(list(values)) > 100
