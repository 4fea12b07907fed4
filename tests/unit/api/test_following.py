"""Readers that follow a key with `until=None`, when the thread that scans the topic for them lags or fails."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.api.following import Scan
from kafkalite.errors import ClosedError, CorruptRecordError, OffsetOutOfRangeError
from kafkalite.system import background
from tests.kit.following import follow, sleepers, until_scanned
from tests.kit.manual_clock import until
from tests.unit.storage.kit import LOG, flip, frames_of

pytestmark = [pytest.mark.real_time, pytest.mark.store("file", "directory")]
with_and_without_index = pytest.mark.parametrize("key_index", [True, False])


@pytest.fixture
def start_scans(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], None]]:
    """Scans read nothing until this is called."""
    started = threading.Event()
    run = Scan._run
    monkeypatch.setattr(Scan, "_run", lambda *arguments: started.wait() and run(*arguments))
    yield started.set
    started.set()


@with_and_without_index
def test_a_timeout_does_not_hide_an_earlier_append(store: Store, start_scans: Any, key_index: bool) -> None:
    topic = store.topic("t", key_index=key_index)
    records = topic.read(key=b"a", until=None, timeout=0)
    for offset in range(3):
        topic.append(b"", key=b"a")
        assert [record.offset for record in records] == [offset]
    start_scans()
    until_scanned(3)
    assert list(records) == []


@with_and_without_index
def test_followers_continue_after_damage(store: Store, start_scans: Any, key_index: bool) -> None:
    topic = store.topic("t", key_index=key_index)
    followers = [follow(topic, b"a") for _ in range(3)]
    for _ in range(3):
        topic.append(b"value", key=b"a")
    damaged = frames_of(store.path, LOG)[1].position + 103
    flip(store.path, damaged)
    start_scans()
    for follower in followers:
        assert next(follower).offset == 0
        with pytest.raises(CorruptRecordError, match="offsets 1 to 1"):
            next(follower)
        assert next(follower).offset == 2
    topic.append(b"value", key=b"a")
    assert [next(resumed).offset for resumed in followers] == [3] * 3
    flip(store.path, damaged)


@with_and_without_index
def test_retention_that_overtakes_the_scan_spares_new_followers(
    store: Store, start_scans: Any, key_index: bool
) -> None:
    topic = store.topic("t", key_index=key_index)
    early = follow(topic, b"a")
    topic.append(b"", key=b"a")
    topic.delete_records({0: 1})
    late = follow(topic, b"a")
    topic.append(b"", key=b"a")
    start_scans()
    assert next(late).offset == 1
    for _ in range(2):
        with pytest.raises(OffsetOutOfRangeError):
            next(early)


def test_a_slow_follower_reads_the_current_history(store: Store) -> None:
    topic = store.topic("t", key_index=True)
    records = follow(topic, b"a")
    topic.append(b"erased", key=b"a")
    until_scanned(1)
    topic.delete_key(b"a")
    for is_indexed in (True, False):
        topic.append(b"new", key=b"a")
        topic.alter(key_index=is_indexed)
        assert next(record.value for record in records if record.value) == b"new"


def test_closing_a_handle_wakes_only_its_followers(store: Store, open_store: Callable[..., Store]) -> None:
    other = open_store(store.path)
    with ThreadPoolExecutor() as pool:
        kept, closed = (pool.submit(next, follow(handle.topic("t"), b"a")) for handle in (store, other))
        until(lambda: sleepers() == 2)
        other.close()
        assert isinstance(closed.exception(), ClosedError)
        store.topic("t").append(b"", key=b"a")
        assert kept.result().offset == 0


def test_a_scans_thread_ends_with_it(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("t")
    before = set(threading.enumerate())
    monkeypatch.setattr(background, "IDLE_SECONDS", 90)
    records = follow(topic, b"a")
    (thread,) = (candidate for candidate in set(threading.enumerate()) - before if candidate.name == "kafkalite-scan")
    del records
    topic.append(b"")
    until(lambda: not thread.is_alive())
