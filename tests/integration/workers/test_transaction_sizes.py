"""The number of records in a pool's transactions. The worker's clock advances only when a test advances it."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest.mock import patch

import kafkalite
from kafkalite.system import clock


@dataclass
class WorkerState:
    now_ms: int
    transaction_numbers: dict[kafkalite.Transaction, int] = field(default_factory=dict)


def stopped_clock(lookup_ms: int) -> Iterator[WorkerState]:
    state = WorkerState(clock.awake_ms())
    find_topic = kafkalite.Store._own_topic

    def find_slowly(store: kafkalite.Store, topic: Any) -> Any:
        state.now_ms += lookup_ms
        return find_topic(store, topic)

    with (
        patch.object(clock, "awake_ms", lambda: state.now_ms),
        patch.object(kafkalite.Store, "_own_topic", find_slowly),
    ):
        yield state


def send_transaction_number(record: Any, state: WorkerState, *, tx: kafkalite.Transaction) -> None:
    state.now_ms += int(record.value)
    number = state.transaction_numbers.setdefault(tx, len(state.transaction_numbers))
    tx.send("out", b"%d" % number)


def transaction_sizes(store: kafkalite.Store, durations_ms: list[int], lookup_ms: int) -> list[int]:
    store.topic("jobs").append_many([b"%d" % duration_ms for duration_ms in durations_ms])
    output = store.topic("out")
    group = store.consumer_group("g", "jobs", max_poll_records=8)

    group.run(send_transaction_number, transactional=True, lifespan=partial(stopped_clock, lookup_ms), until="end")

    return list(Counter(record.value for record in output.read()).values())


def test_slow_lookups_of_topics_do_not_shorten_transactions(store: kafkalite.Store) -> None:
    assert transaction_sizes(store, [0] * 16, lookup_ms=150) == [8, 8]


def test_a_slow_record_only_halves_the_next_transaction(store: kafkalite.Store) -> None:
    assert transaction_sizes(store, [150] + [0] * 12, lookup_ms=0) == [1, 4, 8]
