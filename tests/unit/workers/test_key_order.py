"""`KeyOrder` on a real member, against a model: random records finish, fail and wait in random order."""

import random
from typing import Any

import pytest

import kafkalite
from kafkalite.system import clock
from kafkalite.workers import key_order
from kafkalite.workers.key_order import KeyOrder
from kafkalite.workers.order import AttemptRecords
from tests.kit.stored import stored_values

LOOKAHEAD = 12
RECORDS = 120


def take_all(order: KeyOrder) -> list[AttemptRecords]:
    return list(iter(lambda: order.take(None), None))


def runnable_offsets(keys: list[Any], unfinished: set[int], committed: int) -> set[int]:
    """Return the records in the lookahead that have no key, or are the first unfinished ones of their keys."""
    in_lookahead = [offset for offset in sorted(unfinished) if offset < committed + LOOKAHEAD]
    first_by_key = {keys[offset]: offset for offset in reversed(in_lookahead)}
    return {offset for offset in in_lookahead if keys[offset] is None or first_by_key[keys[offset]] == offset}


@pytest.mark.parametrize("seed", range(5))
def test_exactly_the_first_record_of_each_key_in_the_lookahead_runs(store: kafkalite.Store, seed: int) -> None:
    chance = random.Random(seed)
    keys = chance.choices([b"a", b"a", b"b", b"c", b"", None], k=RECORDS)
    store.topic("jobs").append_many([b"v"] * RECORDS, keys=keys)
    unfinished = set(range(RECORDS))
    committed = 0
    running: list[AttemptRecords] = []

    with store.consumer_group("g", "jobs", enable_auto_commit=False) as group:
        order = KeyOrder(group._session.checked_member, lambda _: LOOKAHEAD, group._session.sends)
        while unfinished:
            order.resume_due(is_rebalanced=False)
            running += take_all(order)
            assert sorted(taken.offset for taken in running) == sorted(runnable_offsets(keys, unfinished, committed))
            assert list(order.positions().values()) == [min(unfinished)]

            if not running or chance.random() < 0.2:
                committed = min(unfinished)
                order.record_commit()
                continue

            taken = running.pop(chance.randrange(len(running)))
            if chance.random() < 0.3:
                order.delay(taken, clock.boot_ms())
            else:
                unfinished.remove(taken.offset)
                assert order.position_after(taken, 1) == min(unfinished, default=RECORDS)
                order.finish(taken, 1)


def test_a_partition_that_uses_up_the_memory_stops_no_other(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_order, "MAX_BYTES", 10_000)
    jobs = store.topic("jobs", partitions=2)
    jobs.append(bytes(20_000), partition=0)

    with store.consumer_group("g", jobs, enable_auto_commit=False) as group:
        order = KeyOrder(group._session.checked_member, lambda _: LOOKAHEAD, group._session.sends)
        (large,) = take_all(order)
        jobs.append(b"v", partition=0)
        jobs.append_many([b"v"] * 3, partition=1)

        assert [taken.fetched.partition for taken in take_all(order)] == [1]

        order.finish(large, 1)

        assert len(take_all(order)) == 3


def test_different_keys_share_the_flush_before_their_next_records(store: kafkalite.Store) -> None:
    store.topic("jobs").append_many([b"v"] * 6, keys=[b"a", b"a", b"b", b"b", b"c", b"c"])
    out = store.topic("out")
    stored_at_start = {}

    with store.producer() as producer, store.consumer_group("g", "jobs", enable_auto_commit=False) as group:
        order = KeyOrder(group._session.checked_member, lambda _: LOOKAHEAD, group._session.sends)
        while taken := order.take(None):
            stored_at_start[taken.offset] = len(stored_values(out))
            producer.send(out, b"v")
            order.finish(taken, 1)

    assert stored_at_start == {0: 0, 2: 0, 4: 0, 1: 3, 3: 3, 5: 3}


def test_a_committed_seek_to_the_position_drops_the_lookahead(store: kafkalite.Store) -> None:
    store.topic("jobs").append_many([b"v"] * 2)

    with store.consumer_group("g", "jobs", enable_auto_commit=False) as group:
        order = KeyOrder(group._session.checked_member, lambda _: LOOKAHEAD, group._session.sends)
        first, second = take_all(order)
        order.finish(second, 1)
        with order.showing_positions():
            group.seek(kafkalite.TopicPartition("jobs", 0), 0)
            group.commit()

        assert order.finished_ahead(first.partition) == set()
        assert [taken.offset for taken in take_all(order)] == [0, 1]
