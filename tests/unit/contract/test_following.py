"""Followers of keys.

A *follower* is a `topic.read(key=..., until=None)`. The followers of a topic share one *scan*, a thread that reads the
new records and wakes the followers of their keys.
"""

import gc
import random
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, islice
from typing import Any, NamedTuple

import pytest

import kafkalite
from kafkalite.api import following
from kafkalite.errors import DeserializationError, OffsetOutOfRangeError, UnknownTopicError
from tests.kit.following import count_calls, follow, scans, sleepers, until_scanned
from tests.kit.manual_clock import until
from tests.unit.contract.kit import CLUSTERS, only

pytestmark = [pytest.mark.real_time, only("file", "served", "replicated", "kafka")]
Topic = kafkalite.Topic[Any, Any]


@pytest.fixture(params=["indexed", "unindexed"])
def topic(request: pytest.FixtureRequest, store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> Topic:
    monkeypatch.setattr(following, "REFRESH_SECONDS", 0.1)
    monkeypatch.setattr(following, "MAX_SLEEP", 0.1)

    is_cluster = request.node.callspec.params["target"] in CLUSTERS  # a cluster has no key index
    if request.param == "unindexed" or is_cluster:
        return store.topic("t", key=int, value=int)
    return store.topic("t", key=int, value=int, key_index=True)


@pytest.mark.parametrize("silent", [1, 30])
def test_a_record_wakes_only_its_followers(
    store: kafkalite.Store, topic: Topic, silent: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic.alter(partitions=3)
    followers = [follow(store.topic("t", key=int, value=int), key) for key in range(silent + 1)]

    with ThreadPoolExecutor(len(followers)) as pool:
        first_read, *silent_reads = (pool.submit(next, follower) for follower in followers)
        until(lambda: sleepers() == len(followers))

        # Patch each follower instead of their class, because an earlier test's scan may still wake its own.
        (scan,) = scans()
        calls = Counter[str]()
        for follower in chain.from_iterable(scan.followers.values()):
            count_calls(monkeypatch, calls, follower, "wake")
        count_calls(monkeypatch, calls, type(scan._backend), "reader", "history")

        for number in range(5):
            topic.append(number, key=0)
            record = first_read.result() if number == 0 else next(followers[0])
            assert record.value == number
        calls_before_deletion = calls.copy()
        is_indexed = topic.settings["key_index"]

        # Deleting the topic ends the waits of the silent followers.
        store.delete_topic("t")
        for read in silent_reads:
            assert isinstance(read.exception(), UnknownTopicError)

    # Each record costs one wake-up and at most one read, however many followers are silent.
    if is_indexed:
        assert calls_before_deletion == {"wake": 5, "history": 5}
    elif scan._backend.is_remote:
        assert calls_before_deletion == {"wake": 5}
    else:
        assert calls_before_deletion == {"wake": 5, "reader": 5}


class ModeledFollower(NamedTuple):
    """A follower, and the values that it must return next."""

    key: int
    records: Iterator[Any]
    unread_values: list[int]


def read_and_compare(follower: ModeledFollower, count: int) -> None:
    for _ in range(count):
        expected_value = follower.unread_values.pop(0)
        assert next(follower.records).value == expected_value


def close_scans() -> None:
    for scan in scans():
        scan.close()


def test_followers_that_come_and_go_get_each_record_once(topic: Topic, seed: int) -> None:
    rng = random.Random(seed)
    topic.alter(partitions=3)
    values_by_key: dict[int, list[int]] = {key: [] for key in range(6)}
    followers: list[ModeledFollower] = []

    def join(key: int, start: str) -> None:
        unread_values = values_by_key[key].copy() if start == "earliest" else []
        followers.append(ModeledFollower(key, follow(topic, key, start=start), unread_values))
        topic.end_offsets()  # with asyncio, this waits until the follower has looked up its start

    def append(values: range, keys: list[int]) -> None:
        topic.append_many(values, keys=keys)
        for key, value in zip(keys, values, strict=True):
            values_by_key[key].append(value)
            for follower in followers:
                if follower.key == key:
                    follower.unread_values.append(value)

    for turn in range(120):
        (action,) = rng.choices(["join", "append", "read", "leave", "rescan"], weights=[4, 10, 12, 2, 1])
        if action == "join" or not followers:
            join(key=rng.randrange(6), start=rng.choice(["earliest", "latest"]))
        elif action == "append":
            keys = rng.choices(range(6), k=rng.randint(1, 5))
            first_value = 10 * turn  # so that no value occurs twice
            append(range(first_value, first_value + len(keys)), keys)
        elif action == "read":
            follower = rng.choice(followers)
            read_and_compare(follower, count=rng.randint(0, len(follower.unread_values)))
        elif action == "leave":
            followers.pop(rng.randrange(len(followers)))
        else:
            close_scans()

    # A final record for each key exposes any duplicate that a follower would return before it.
    append(range(-6, 0), list(values_by_key))
    for follower in followers:
        records = islice(follower.records, len(follower.unread_values))
        assert [record.value for record in records] == follower.unread_values


def test_a_follower_continues_after_a_timeout_and_an_invalid_record(store: kafkalite.Store, topic: Topic) -> None:
    topic.append(1, key=0)
    batches = topic.batches(key=0, until=None, timeout=0.01)
    assert [list(batch.values) for batch in batches] == [[1]]

    store.topic("t", key=int, value=bytes).append_many([b"bad", topic.value_serde.serialize(2)], keys=[0, 0])
    until_scanned(3)

    with pytest.raises(DeserializationError):
        next(batches)
    assert [list(batch.values) for batch in batches] == [[2]]


def test_removed_records_concern_only_the_followers_that_missed_them(topic: Topic) -> None:
    slow = follow(topic, 0)
    other = follow(topic, 1)
    topic.append_many([0, 1], keys=[0, 1])
    until_scanned(2)
    until(lambda: not scans()[0].recent)  # the scan no longer has the records in memory

    topic.delete_records({0: 1})

    assert next(other).value == 1
    with pytest.raises(OffsetOutOfRangeError):
        next(slow)


def test_a_key_is_followed_into_an_added_partition(topic: Topic) -> None:
    followers = [follow(topic, key) for key in range(6)]
    topic.end_offsets()  # with asyncio, this waits until the followers have looked up their starts

    topic.alter(partitions=4)
    topic.append_many(range(6), keys=range(6))

    records = [next(follower) for follower in followers]
    assert [record.value for record in records] == list(range(6))
    assert any(record.partition != 0 for record in records)


def test_each_follower_learns_that_its_topic_was_replaced(store: kafkalite.Store, topic: Topic) -> None:
    followers = [follow(topic, key) for key in range(2)]
    topic.end_offsets()  # with asyncio, this waits until the followers have looked up their starts

    store.delete_topic("t")
    new_topic = store.topic("t", key=int, value=int)
    new_topic.append(7, key=0)

    assert next(follow(new_topic, 0)).value == 7
    for follower in followers * 2:  # a second request raises the error again
        with pytest.raises(UnknownTopicError):
            next(follower)


def test_a_scan_ends_after_its_last_follower(topic: Topic) -> None:
    records = follow(topic, 0)
    topic.append(0, key=0)
    next(records)
    assert scans()

    del records
    gc.collect()

    until(lambda: not scans())
