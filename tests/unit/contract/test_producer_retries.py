"""A producer outlasts a temporary failure of the store, and keeps the order of its records."""

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.errors import KafkaTimeoutError, StoreBusyError, StoreFullError
from kafkalite.storage.engine import Engine
from tests.conftest import OpenStore
from tests.unit.contract.kit import only


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.api.writing.commit_queue.RETRY_SECONDS", 0.001)


@only("file", "served")
@pytest.mark.parametrize("error", [StoreFullError, StoreBusyError])
@pytest.mark.parametrize("fitting_count", [0, 1])
def test_a_retry_keeps_the_order(
    store: Store, monkeypatch: pytest.MonkeyPatch, error: type[Exception], fitting_count: int
) -> None:
    topic = store.topic("t", value=int)
    commit_all = Engine.commit_all
    errors = [error("not now")]

    def fail_once(engine: Engine, operations: Sequence[Any], *arguments: Any, **options: Any) -> None:
        if errors and len(operations) > 1:
            if fitting_count:
                commit_all(engine, operations[:fitting_count])
            raise errors.pop()
        commit_all(engine, operations, *arguments, **options)

    monkeypatch.setattr(Engine, "commit_all", fail_once)
    # The batches need several requests, of which the later ones would succeed.
    monkeypatch.setattr("kafkalite.network.client.native.commit.MAX_COMMITS", 3)

    with store.producer(batch_size=1) as producer:
        producer.send_many(topic, range(8))

    assert errors == []
    assert [record.value for record in topic.read()] == list(range(8))


@pytest.mark.real_time
def test_a_send_waits_for_room_in_a_served_store(open_store: OpenStore) -> None:
    store = open_store(":memory:", max_store_bytes=16 << 20)
    topic = store.topic("t")
    large = os.urandom(900_000)
    with suppress(StoreFullError):
        while True:
            store.topic("filler").append(large)

    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as client:
        with pytest.raises(StoreFullError):
            client.topic("t").append(large)
        with client.producer(delivery_timeout_ms=1) as impatient, pytest.raises(StoreFullError):
            impatient.send("t", large).result()

        with client.producer() as producer:
            producer.send("t", large)
            producer.send("t", b"small")
            with pytest.raises(KafkaTimeoutError):
                producer.flush(0.1)
            store.alter(max_store_bytes=64 << 20)

    assert [len(record.value) for record in topic.read()] == [len(large), len(b"small")]
