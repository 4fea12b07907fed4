"""Followers of keys, which share a scan."""

import gc
import random
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, islice
from typing import Any

import pytest

import kafkalite
from kafkalite.api import following
from kafkalite.errors import DeserializationError, OffsetOutOfRangeError, UnknownTopicError
from tests.kit.following import count_calls, follow, scans, sleepers, until_scanned
from tests.kit.manual_clock import until
from tests.unit.contract.kit import CLUSTERS, only

pytestmark = [pytest.mark.real_time, pytest.mark.slow, only("file", "served", "replicated", "kafka")]
Topic = kafkalite.Topic[Any, Any]


@pytest.fixture(params=["indexed", "unindexed"])
def topic(request: pytest.FixtureRequest, store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> Topic:
    monkeypatch.setattr(following, "REFRESH_SECONDS", 0.1)
    monkeypatch.setattr(following, "MAX_SLEEP", 0.1)
    if request.param == "unindexed" or request.node.callspec.params["target"] in CLUSTERS:  # they have no index
        return store.topic("t", key=int, value=int)
    return store.topic("t", key=int, value=int, key_index=True)


@pytest.mark.parametrize("silent", [1, 30])
def test_a_record_wakes_only_its_followers(
    store: kafkalite.Store, topic: Topic, silent: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic.alter(partitions=3)
    own, *others = (follow(store.topic("t", key=int, value=int), key) for key in range(silent + 1))
    with ThreadPoolExecutor(silent + 1) as pool:
        first, *waiting = (pool.submit(next, one) for one in (own, *others))
        until(lambda: sleepers() == silent + 1)
        (scan,) = scans()
        calls = Counter[str]()
        for follower in chain.from_iterable(scan.followers.values()):  # an earlier test's scan may still wake its own
            count_calls(monkeypatch, calls, follower, "wake")
        count_calls(monkeypatch, calls, type(scan._backend), "reader", "history")
        for number in range(5):
            topic.append(number, key=0)
            assert (next(own) if number else first.result()).value == number
        counted, is_indexed = calls.copy(), topic.settings["key_index"]
        store.delete_topic("t")
        for one in waiting:
            assert isinstance(one.exception(), UnknownTopicError)
    reads = {"history": 5} if is_indexed else {} if scan._backend.is_remote else {"reader": 5}
    assert counted == {"wake": 5} | reads


def test_followers_that_come_and_go_get_each_record_once(topic: Topic, seed: int) -> None:
    chance = random.Random(seed)
    topic.alter(partitions=3)
    model: dict[int, list[int]] = {key: [] for key in range(6)}
    followers: list[tuple[int, Iterator[Any], list[int]]] = []

    def append(values: range, keys: list[int]) -> None:
        topic.append_many(values, keys=keys)
        for key, value in zip(keys, values, strict=True):
            for expected in [model[key], *(unread for own, _, unread in followers if own == key)]:
                expected.append(value)

    for step in range(120):
        action = chance.choices(["join", "append", "read", "leave", "rescan"], [4, 10, 12, 2, 1])[0]
        if action == "join" or not followers:
            key, start = chance.randrange(6), chance.choice(["earliest", "latest"])
            followers.append((key, follow(topic, key, start=start), model[key][:] if start == "earliest" else []))
            topic.end_offsets()  # after the follower's own lookup
        elif action == "append":
            keys = chance.choices(range(6), k=chance.randint(1, 5))
            append(range(10 * step, 10 * step + len(keys)), keys)
        elif action == "read":
            _, records, unread = chance.choice(followers)
            for _ in range(chance.randint(0, len(unread))):
                assert next(records).value == unread.pop(0)
        elif action == "leave":
            followers.pop(chance.randrange(len(followers)))
        else:
            for scan in scans():
                scan.close()
    append(range(-6, 0), list(model))
    for _, records, unread in followers:
        assert [record.value for record in islice(records, len(unread))] == unread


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
    slow, other = follow(topic, 0), follow(topic, 1)
    topic.append_many([0, 1], keys=[0, 1])
    until_scanned(2)
    until(lambda: not scans()[0].recent)
    topic.delete_records({0: 1})
    assert next(other).value == 1
    with pytest.raises(OffsetOutOfRangeError):
        next(slow)


def test_a_key_is_followed_into_an_added_partition(topic: Topic) -> None:
    followers = [follow(topic, key) for key in range(6)]
    topic.end_offsets()  # after the followers' own lookups
    topic.alter(partitions=4)
    topic.append_many(range(6), keys=range(6))
    records = [next(one) for one in followers]
    assert [record.value for record in records] == list(range(6))
    assert any(record.partition for record in records)


def test_each_follower_learns_that_its_topic_was_replaced(store: kafkalite.Store, topic: Topic) -> None:
    followers = [follow(topic, key) for key in range(2)]
    topic.end_offsets()  # after the followers' own lookups
    store.delete_topic("t")
    new = store.topic("t", key=int, value=int)
    new.append(7, key=0)
    assert next(follow(new, 0)).value == 7
    for one in followers * 2:
        with pytest.raises(UnknownTopicError):
            next(one)


def test_a_scan_ends_after_its_last_follower(topic: Topic) -> None:
    records = follow(topic, 0)
    topic.append(0, key=0)
    next(records)
    assert scans()
    del records
    gc.collect()
    until(lambda: not scans())
