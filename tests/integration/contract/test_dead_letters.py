"""`kafkalite.dead_letters` and `kafkalite.resend` on every target, alone and concurrently."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import kafkalite
from kafkalite.reports import ResendReport
from tests.unit.contract.kit import blocking_only, only

pytestmark = blocking_only("`resend` takes a blocking store")
HEADERS = [("trace", b"7"), ("_dlq.errors.topic", b"orders")]


def fill(store: kafkalite.Store, keys: bytes, partitions: int) -> list[bytes]:
    """Append a dead letter from "orders" for each byte of `keys`, to the partitions in turn. Return their values."""
    store.topic("orders")
    failed = store.topic("failed", partitions=partitions)
    values = [b"%04d" % number for number in range(len(keys))]

    with store.producer() as producer:
        for number, value in enumerate(values):
            producer.send(failed, value, key=keys[number : number + 1], headers=HEADERS, partition=number % partitions)
    return values


def pending_keys(store: kafkalite.Store) -> bytes:
    """Return the keys of the letters that have not been resent, sorted and joined."""
    return b"".join(sorted(letter.record.key or b"" for letter in kafkalite.dead_letters(store, "failed")))


@only("file", "served", "plain", "kafka")
@pytest.mark.full
def test_letters_are_listed_until_they_are_resent(store: kafkalite.Store) -> None:
    values = fill(store, b"abcab", partitions=2)
    assert pending_keys(store) == b"aabbc"

    report = kafkalite.resend(store, "failed", where=lambda letter: letter.record.key == b"a")
    assert report == ResendReport(sent={"orders": 2}, skipped=3, lost=0)
    assert pending_keys(store) == b"bbc"

    store.topic("failed").delete_records({1: 1})  # this removes the skipped letter with the value 0001
    report = kafkalite.resend(store, "failed")
    assert report == ResendReport(sent={"orders": 2}, skipped=0, lost=1)
    assert pending_keys(store) == b""

    report = kafkalite.resend(store, "failed")
    assert report == ResendReport(sent={}, skipped=0, lost=0)

    records = list(store.topic("orders").read())
    assert sorted(record.value for record in records) == [value for value in values if value != b"0001"]
    for record in records:
        assert tuple(record.headers) == (("trace", b"7"),)  # the dead letter's own header is gone


@only("file", "served", "kafka")
@pytest.mark.full
@pytest.mark.real_time
@pytest.mark.parametrize("partitions", [1, 3])
def test_each_concurrent_call_resends_all_that_it_selects(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, partitions: int
) -> None:
    monkeypatch.setattr("kafkalite.api.dead_letters.MAX_BYTES", 2000)
    values = fill(store, b"abcd" * 100, partitions)
    barrier = threading.Barrier(3)

    def resend(key: bytes) -> int:
        barrier.wait()
        report = kafkalite.resend(store, "failed", where=lambda letter: letter.record.key == key)
        assert key not in pending_keys(store)
        return report.sent.get("orders", 0)

    with ThreadPoolExecutor(3) as pool:
        first_a_count, second_a_count, b_count = pool.map(resend, [b"a", b"a", b"b"])

    assert first_a_count + second_a_count == 100
    assert b_count == 100
    assert pending_keys(store) == b"c" * 100 + b"d" * 100

    report = kafkalite.resend(store, "failed")
    assert report == ResendReport(sent={"orders": 200}, skipped=0, lost=0)
    assert sorted(record.value or b"" for record in store.topic("orders").read()) == values
