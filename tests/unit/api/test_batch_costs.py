"""The work that a consumer or a pipeline stage does for each batch, counted in calls of Python functions."""

import gc
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

import pytest

from kafkalite import ConsumerGroup, Store

# In a directory store, the calls of a flush depend on how recently the directory has changed.
pytestmark = pytest.mark.store("file", durability="commit", flush_interval_ms=60_000)

BATCH_RECORDS = 100


@contextmanager
def counting_calls() -> Iterator[Counter[str]]:
    """Count this thread's calls of kafkalite's functions. Comprehensions are calls only before Python 3.12."""
    calls: Counter[str] = Counter()

    def count(frame: FrameType, event: str, _: object) -> None:
        is_ours = frame.f_globals.get("__name__", "").startswith("kafkalite.")
        if event == "call" and is_ours and not frame.f_code.co_name.endswith("comp>"):
            calls[frame.f_code.co_qualname] += 1

    # A collection could run the finalizers of other tests' objects.
    gc.disable()
    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(None)
        gc.enable()


@pytest.fixture
def group(store: Store) -> Iterator[ConsumerGroup[Any, Any]]:
    """A member that has committed its first batch."""
    orders = store.topic("orders")
    orders.append_many([b"order"] * 3 * BATCH_RECORDS)
    with store.consumer_group("billing", orders, enable_auto_commit=False) as member:
        member.poll(max_records=BATCH_RECORDS)
        with store.transaction(member):
            pass
        yield member


def test_a_consumed_batch_repeats_no_work(store: Store, group: ConsumerGroup[Any, Any]) -> None:
    batches = group.batches(max_records=BATCH_RECORDS, until="end")

    with counting_calls() as calls:
        next(batches)
        group.commit()
        store.flush()

    assert calls["Flusher.wait"] == 1
    assert calls["Committer.submit"] == 1
    assert calls["Engine.read"] == 0


def test_a_batch_of_a_stage_repeats_no_work(store: Store, group: ConsumerGroup[Any, Any]) -> None:
    batches = group.batches(max_records=BATCH_RECORDS, until="end")

    with counting_calls() as calls:
        next(batches)
        with store.transaction(group):
            pass

    assert calls["Flusher.wait"] == 1
    assert calls["Committer.submit"] == 1
    assert calls["Engine.read"] == 0


def test_a_batch_costs_no_more_with_many_partitions(store: Store) -> None:
    call_counts = []
    for partition_count in (2, 32):
        topic = store.topic(f"orders-{partition_count}", partitions=partition_count)
        for partition in range(partition_count):
            topic.append_many([b"order"] * 3 * BATCH_RECORDS, partition=partition)

        with store.consumer_group(topic.name, topic, enable_auto_commit=False) as member:
            batches = member.batches(max_records=BATCH_RECORDS, until="end")
            next(batches)
            with counting_calls() as calls:
                next(batches)
        call_counts.append(calls.total())

    few, many = call_counts
    assert many <= few
