"""The C module adds records to batches as Python does."""

import gc
import sys
from pathlib import Path
from typing import Any

import pytest

from kafkalite import Store, accelerator
from kafkalite.api import transaction
from tests.kit import random_sends

pytestmark = [pytest.mark.skipif(not accelerator.is_enabled, reason="needs the accelerator"), pytest.mark.store("file")]


@pytest.mark.gate
def test_random_sends_give_the_same_journal_and_errors(path: Path, seed: int) -> None:
    random_sends.compare(path, seed, 50)


@pytest.mark.parametrize("method", ["open_batch", "view"])
def test_no_record_is_added_while_a_transaction_relies_on_its_batches(
    store: Store, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    topic = store.topic("t", key_index=True)
    original = getattr(transaction._Batches, method)
    racing_deliveries = []

    def race_after(batches: transaction._Batches, *arguments: Any) -> Any:
        result = original(batches, *arguments)
        builder = batches.builders[topic._state]
        racing_deliveries.append(accelerator.c.add_to_transaction(builder, 1, b"", b"key", tx._views, batches))
        return result

    with store.transaction() as tx:
        tx.send(topic, b"first")
        monkeypatch.setattr(transaction._Batches, method, race_after)
        tx.send(topic, b"second", expected_end_offset=1)
        tx.get(topic, b"key")

    assert racing_deliveries == [None]


def test_sends_leak_nothing(store: Store) -> None:
    topic = store.topic("t", key=str, value=str, partitions=2)
    record_count = 2000

    def blocks_after_sends() -> int:
        with store.producer(batch_size=2000) as producer, producer.transaction() as tx:
            for _ in range(record_count):
                tx.send(topic, "value", key="key")
        gc.collect()
        return sys.getallocatedblocks()

    blocks_before = blocks_after_sends()

    assert blocks_after_sends() - blocks_before < record_count / 2
