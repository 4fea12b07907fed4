"""The C module adds records to batches as Python does."""

import gc
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kafkalite import Store, accelerator
from tests.kit import random_sends

pytestmark = [pytest.mark.skipif(not accelerator.is_enabled, reason="needs the accelerator"), pytest.mark.store("file")]


def test_random_sends_give_the_same_journal_and_errors(path: Path, seed: int) -> None:
    random_sends.compare(path, seed, 50)


def test_a_record_is_declined_while_another_thread_uses_its_transaction(store: Store) -> None:
    topic = store.topic("t")
    with store.transaction() as tx, ThreadPoolExecutor(1) as thread:
        tx.send(topic, b"first")
        arguments = (tx._batches.builders[topic._state], 1, b"", None, tx._lock, tx._views, tx._batches, 10_000)

        with tx._lock:
            while_locked = thread.submit(accelerator.c.add_to_transaction, *arguments).result()
        afterward = thread.submit(accelerator.c.add_to_transaction, *arguments).result()

    assert while_locked is None
    assert afterward.result().offset == 1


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
