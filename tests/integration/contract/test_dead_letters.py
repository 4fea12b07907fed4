"""`kafkalite.dead_letters` and `kafkalite.resend` on every target, alone and concurrently."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import kafkalite
from tests.unit.contract.kit import blocking_only, only

pytestmark = blocking_only("`resend` takes a blocking store")
SOURCE = [("trace", b"7"), ("_dlq.errors.topic", b"orders")]


def fill(store: kafkalite.Store, keys: bytes, partitions: int) -> list[bytes]:
    """Append a letter for each key, and return their values."""
    store.topic("orders")
    failed, values = store.topic("failed", partitions=partitions), [b"%04d" % number for number in range(len(keys))]
    with store.producer() as producer:
        for number, value in enumerate(values):
            producer.send(failed, value, key=keys[number : number + 1], headers=SOURCE, partition=number % partitions)
    return values


def left(store: kafkalite.Store) -> bytes:
    return b"".join(sorted(letter.record.key or b"" for letter in kafkalite.dead_letters(store, "failed")))


@only("file", "served", "plain", "kafka")
@pytest.mark.full
def test_letters_are_listed_until_they_are_resent(store: kafkalite.Store) -> None:
    values = fill(store, b"abcab", 2)
    assert left(store) == b"aabbc"
    assert kafkalite.resend(store, "failed", where=lambda one: one.record.key == b"a") == ({"orders": 2}, 3, 0)
    assert left(store) == b"bbc"
    store.topic("failed").delete_records({1: 1})
    assert kafkalite.resend(store, "failed") == ({"orders": 2}, 0, 1)
    assert (left(store), kafkalite.resend(store, "failed")) == (b"", ({}, 0, 0))
    found = sorted((one.value, tuple(one.headers)) for one in store.topic("orders").read())
    assert found == [(value, (("trace", b"7"),)) for value in values if value != b"0001"]


@only("file", "served", "kafka")
@pytest.mark.full
@pytest.mark.real_time
@pytest.mark.parametrize("partitions", [1, 3])
def test_each_concurrent_call_resends_all_that_it_selects(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, partitions: int
) -> None:
    monkeypatch.setattr("kafkalite.api.dead_letters.MAX_BYTES", 2000)
    values, barrier = fill(store, b"abcd" * 100, partitions), threading.Barrier(3)

    def resend(key: bytes) -> int:
        barrier.wait()
        report = kafkalite.resend(store, "failed", where=lambda one: one.record.key == key)
        assert key not in left(store)
        return report.sent.get("orders", 0)

    with ThreadPoolExecutor(3) as pool:
        first, second, other = pool.map(resend, [b"a", b"a", b"b"])
    assert (first + second, other, left(store)) == (100, 100, b"c" * 100 + b"d" * 100)
    assert kafkalite.resend(store, "failed") == ({"orders": 200}, 0, 0)
    assert sorted(one.value or b"" for one in store.topic("orders").read()) == values
