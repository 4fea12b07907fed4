"""Integration tests that extend `tests/unit/api/test_consumer_group.py`."""

import os
import signal
from typing import Any

import pytest

from kafkalite import (
    Topic,
)
from kafkalite.api.store import engine_of
from kafkalite.storage import internal_logs
from kafkalite.storage.index import index
from tests.unit.api.kit import topic
from tests.unit.local.groups.kit import Store, next_offset, offsets, when_it_waits

pytestmark = pytest.mark.store(durability="none")


__all__ = ["topic"]  # fixtures


def test_stop_from_a_signal_handler(store: Store, topic: Topic[Any, Any]) -> None:
    with store.consumer_group("g", topic) as group:
        before = signal.signal(signal.SIGUSR2, lambda *_: group.stop())
        try:
            with when_it_waits(group, lambda: os.kill(os.getpid(), signal.SIGUSR2)):
                assert offsets(group) == [0, 1, 2, 3, 4, 5]
        finally:
            signal.signal(signal.SIGUSR2, before)


@pytest.mark.full
def test_ten_thousand_batches_of_one_record(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    for number in range(10_000):
        topic.append(b"%d" % number, partition=number % 2)
    with store.consumer_group("g", topic) as group:
        values: dict[int, list[int]] = {0: [], 1: []}
        for record in group.records(until="end"):
            values[record.partition].append(int(record.value))
        assert values == {0: list(range(0, 10_000, 2)), 1: list(range(1, 10_000, 2))}
    with engine_of(store).reading, engine_of(store).snapshot() as transaction:
        assert len(list(index.rows(transaction, internal_logs.state_key(internal_logs.OFFSETS_LOG, b"")))) < 10
    assert next_offset(store) == 5_000
