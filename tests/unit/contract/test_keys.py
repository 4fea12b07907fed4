"""`Topic.keys` lists the keys that a topic has, on every target and in both APIs."""

import random
from typing import Any

import pytest

import kafkalite
from kafkalite import OffsetConflictError
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    DeserializationError,
    SerializationError,
    TopicSettingsError,
    TransactionStateError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.local.read import key_list
from tests.unit.contract.kit import CLUSTERS, only, over

needs_kafkalite = over(clusters="Kafka has no key index")

STEMS = [b"", b"a", b"a/", b"\xff", b"x" * 222, b"x" * 224, b"x" * 253, b"x" * 300, b"\xff" * 255]
"""Beginnings of keys. Some put their keys on both sides of the lengths at which the index stores a digest."""


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_list, "PAGE_ROWS", 6)
    monkeypatch.setattr(key_list, "MIN_PARTITION_ROWS", 1)
    monkeypatch.setattr(key_list, "MAX_LONG_KEYS", 3)


def sessions_of(store: kafkalite.Store, *keys: str) -> kafkalite.Topic[str, bytes | None]:
    sessions = store.topic("sessions", key=str, partitions=3, key_index=True)
    for key in keys:
        sessions.append(b"opened", key=key)
    return sessions


@needs_kafkalite
def test_each_key_is_listed_once_in_the_order_of_its_bytes(store: kafkalite.Store) -> None:
    sessions = sessions_of(store, "user-7/b", "é", "user-70/a", "user-7/a", "", "user-7/b", "Z")
    for partition in range(3):
        sessions.append(b"opened", key="user-7/", partition=partition)
    sessions.append(b"no key")

    assert list(sessions.keys()) == ["", "Z", "user-7/", "user-7/a", "user-7/b", "user-70/a", "é"]
    assert list(sessions.keys(prefix="user-7/")) == ["user-7/", "user-7/a", "user-7/b"]
    assert list(sessions.keys(prefix="")) == list(sessions.keys())
    assert list(sessions.keys(prefix="user-8")) == []


@needs_kafkalite
def test_deleted_keys_are_left_out(store: kafkalite.Store) -> None:
    sessions = sessions_of(store, "expired")
    sessions.delete_records(sessions.end_offsets())
    sessions_of(store, "erased", "closed", "reopened")
    sessions.delete_key("erased")
    sessions.append(None, key="closed")
    sessions.append(None, key="reopened")
    sessions.append(b"opened", key="reopened")

    assert list(sessions.keys()) == ["reopened"]


@needs_kafkalite
def test_earlier_sends_are_listed(store: kafkalite.Store) -> None:
    sessions = sessions_of(store)
    with store.producer(linger_ms=3_600_000) as producer:
        producer.send(sessions, b"opened", key="a")

        assert list(sessions.keys()) == ["a"]


@needs_kafkalite
def test_only_str_and_bytes_keys_have_a_prefix(store: kafkalite.Store) -> None:
    numbers = store.topic("numbers", key=int, key_index=True)
    numbers.append_many([b"", b"", b""], keys=[256, -1, 2])

    assert list(numbers.keys()) == [2, 256, -1]
    with pytest.raises(ConfigError, match=r"prefix='2'.*str or bytes"):
        list(numbers.keys(prefix="2"))
    with pytest.raises(TopicSettingsError, match="key_format='int'"):
        list(store.topic("numbers", key=str).keys(prefix="2"))
    with pytest.raises(SerializationError, match="str is expected"):
        list(sessions_of(store).keys(prefix=b"user"))


@needs_kafkalite
def test_the_iteration_continues_after_an_invalid_key(store: kafkalite.Store) -> None:
    store.topic("t", key_index=True).append_many([b"", b"", b""], keys=[b"a", b"b\xff", b"c"])
    keys = store.topic("t", key=str).keys()

    assert next(keys) == "a"
    with pytest.raises(DeserializationError, match="a key of topic 't'"):
        next(keys)
    assert list(keys) == ["c"]


@needs_kafkalite
def test_the_topic_must_exist_and_have_a_key_index(store: kafkalite.Store) -> None:
    sessions = sessions_of(store, "a")

    sessions.alter(key_index=False)
    with pytest.raises(TopicSettingsError, match="no key index"):
        list(sessions.keys())

    store.delete_topic("sessions")
    with pytest.raises(UnknownTopicError):
        list(sessions.keys())


@only("memory", "served")
def test_a_closed_store_has_no_keys(target: str, connect: Any) -> None:
    with connect(target) as store:
        sessions = sessions_of(store, "a")

    with pytest.raises(ClosedError):
        list(sessions.keys())


@only(*CLUSTERS)
def test_kafka_cannot_list_keys(store: kafkalite.Store) -> None:
    with pytest.raises(UnsupportedError, match=r"keys\(\)"):
        list(store.topic("t").keys())


@needs_kafkalite
@pytest.mark.parametrize("is_changed", [False, True])
def test_a_transaction_checks_the_keys_that_it_consumes(store: kafkalite.Store, is_changed: bool) -> None:
    sessions = sessions_of(store, "a", "b")
    reports = store.topic("reports", value=str)
    keys = sessions.keys()
    assert next(keys) == "a"
    if is_changed:
        sessions.append(b"opened", key="c")

    def report() -> None:
        with store.transaction() as transaction:
            transaction.send(reports, next(keys))

    if is_changed:
        with pytest.raises(OffsetConflictError):
            report()
    else:
        report()
    assert [record.value for record in reports.read()] == ([] if is_changed else ["b"])


@needs_kafkalite
def test_a_transaction_cannot_list_keys_after_sending_to_the_topic(store: kafkalite.Store) -> None:
    sessions = sessions_of(store)
    with store.transaction() as transaction:
        transaction.send(sessions, b"opened", key="a")

        with pytest.raises(TransactionStateError, match="would miss"):
            list(sessions.keys())


class History:
    """Random changes to a topic, and a model of the records that decide which keys it has."""

    def __init__(self, store: kafkalite.Store, seed: int) -> None:
        self.random = random.Random(seed)
        self._store = store
        compaction: dict[str, Any] = {"delete_retention_ms": 0, "min_cleanable_dirty_ratio": 0.0}
        policy = "compact,delete" if seed % 2 == 0 else "delete"
        self.topic = store.topic("t", partitions=1 + seed % 3, key_index=True, cleanup_policy=policy, **compaction)
        self._last_offsets: dict[tuple[bytes, int], int] = {}
        """By key and partition, the offset of the last record, unless that is a tombstone."""

    def key(self) -> bytes:
        return self.random.choice(STEMS) + bytes(self.random.choices(b"\0a\xff", k=self.random.randrange(4)))

    def expected(self, prefix: bytes) -> list[bytes]:
        return sorted({key for key, _ in self._last_offsets if key.startswith(prefix)})

    def change(self) -> None:
        changes = [self._commit, self._abort, self._append, self._erase, self._expire, self._store.compact]
        (change,) = self.random.choices(changes, weights=[4, 1, 3, 2, 1, 2])
        change()

    def _old_key(self) -> bytes:
        return self.random.choice(self.expected(b"") or [b"missing"])

    def _record(self, key: bytes, value: bytes | None, partition: int, offset: int) -> None:
        self._last_offsets.pop((key, partition), None)
        if value is not None:
            self._last_offsets[key, partition] = offset

    def _commit(self) -> None:
        records = [(self.key(), b"value") for _ in range(8)] + [(self._old_key(), None)]
        with self._store.transaction() as transaction:
            deliveries = [transaction.send(self.topic, value, key=key) for key, value in records]
        for (key, value), delivery in zip(records, deliveries, strict=True):
            stored = delivery.result()
            self._record(key, value, stored.partition, stored.offset)

    def _abort(self) -> None:
        with self._store.transaction() as transaction:
            transaction.send(self.topic, b"value", key=self.key())
            transaction.send(self.topic, None, key=self._old_key())
            transaction.abort()

    def _append(self) -> None:
        key = self._old_key()
        value = self.random.choice([b"value", None])
        stored = self.topic.append(value, key=key, partition=self.random.randrange(self.topic.partition_count))
        self._record(key, value, stored.partition, stored.offset)

    def _erase(self) -> None:
        erased_key = self._old_key()
        self.topic.delete_key(erased_key)
        self._last_offsets = {place: offset for place, offset in self._last_offsets.items() if place[0] != erased_key}

    def _expire(self) -> None:
        ends = self.topic.end_offsets()
        starts = {
            partition: (start + ends[partition]) // 2 for partition, start in self.topic.beginning_offsets().items()
        }
        self.topic.delete_records(starts)
        self._last_offsets = {
            place: offset for place, offset in self._last_offsets.items() if offset >= starts[place[1]]
        }


@only("memory", "served")
@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.full) for seed in range(3, 30))])
def test_the_keys_agree_with_a_model(store: kafkalite.Store, seed: int) -> None:
    history = History(store, seed)

    for _ in range(20):
        history.change()
        prefix = history.key()[: history.random.choice([1, 223, 225, 400])]

        assert list(history.topic.keys(prefix=prefix)) == history.expected(prefix)
    assert list(history.topic.keys()) == history.expected(b"")
