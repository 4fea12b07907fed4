"""A tombstone stays until the topic's groups have passed it, unless a purge overtakes them."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner import compaction
from kafkalite.storage.cleaner.scheduler import cleaner_of
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.store("file", durability="none")
DAY = 86_400


class Cache:
    """A group of either kind that keeps a copy of the topic `roles`. It is down while an admin is deleted."""

    def __init__(self, store: Store, *, is_share: bool) -> None:
        self.store = store
        self.is_share = is_share
        self.roles: dict[bytes, bytes | None] = {}

        topic = store.topic("roles", cleanup_policy="compact")
        topic.append_many([b"admin", b"reader"], keys=[b"mallory", b"alice"])
        self.update()
        topic.append(None, key=b"mallory")

    def update(self) -> None:
        join: Callable[..., Any] = self.store.share_group if self.is_share else self.store.consumer_group
        with join("cache", self.store.topic("roles")) as group:
            for record in group.records(until="end"):
                self.roles[record.key] = record.value


@pytest.fixture(params=["consumer", "share"])
def cache(request: pytest.FixtureRequest, store: Store) -> Cache:
    return Cache(store, is_share=request.param == "share")


def keys(store: Store) -> list[bytes | None]:
    return [record.key for record in store.topic("roles").read()]


def expire_tombstones(store: Store, clock: ManualClock) -> None:
    store.compact()
    clock.jump(3 * DAY)


def test_a_group_gets_a_deletion_after_an_outage(store: Store, cache: Cache, manual_clock: ManualClock) -> None:
    expire_tombstones(store, manual_clock)
    store.compact()

    cache.update()
    store.compact()

    assert cache.roles[b"mallory"] is None
    assert keys(store) == [b"alice"]


def test_only_the_tombstones_that_a_group_has_passed_are_removed(store: Store, manual_clock: ManualClock) -> None:
    store.topic("roles", cleanup_policy="compact").append_many([None] * 3, keys=[b"0", b"1", b"2"])
    store.admin.alter_offsets("slow", {TopicPartition("roles", 0): 1})
    store.admin.alter_offsets("fast", {TopicPartition("roles", 0): 3})
    expire_tombstones(store, manual_clock)

    store.compact()
    assert keys(store) == [b"1", b"2"]

    store.admin.delete_group("slow")
    store.compact()
    assert keys(store) == []


def test_regular_cleanings_wait_without_reading_the_log_each_time(
    store: Store, cache: Cache, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    cleaner = cleaner_of(engine_of(store))
    expire_tombstones(store, manual_clock)
    cleaner.clean()
    manual_clock.jump(600)

    with monkeypatch.context() as patch:
        patch.delattr(compaction, "filter_batch")
        report = cleaner.clean()
    assert report.problems == ()
    assert keys(store) == [b"alice", b"mallory"]

    cache.update()
    manual_clock.jump(DAY)
    cleaner.clean()
    assert keys(store) == [b"alice"]


@pytest.mark.usefixtures("cache")
def test_a_purge_reports_the_groups_that_it_overtakes(store: Store, manual_clock: ManualClock) -> None:
    store.admin.alter_offsets("current", {TopicPartition("roles", 0): 3})
    expire_tombstones(store, manual_clock)

    report = store.compact(purge=True)

    (note,) = report.notes
    assert "overtaken group 'cache'" in note
    assert "topic 'roles'" in note
    assert report.problems == ()
    assert keys(store) == [b"alice"]
    assert store.compact(purge=True).notes == ()


@pytest.mark.usefixtures("cache")
def test_an_interrupted_purge_logs_the_groups_that_it_has_overtaken(
    store: Store, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    def interrupt(done: int, total: int) -> None:
        if done == total:
            raise InterruptedError

    expire_tombstones(store, manual_clock)

    with pytest.raises(InterruptedError):
        store.compact(purge=True, progress=interrupt)

    assert "overtaken group 'cache'" in caplog.text


def test_a_vacuum_overtakes_no_group(
    open_store: OpenStore, tmp_path: Path, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "site.klite"
    with open_store(path, durability="none") as store:
        Cache(store, is_share=False)
        expire_tombstones(store, manual_clock)

    kafkalite.vacuum(path)

    assert keys(open_store(path)) == [b"alice", b"mallory"]
    assert "because group 'cache' has not read them" in caplog.text


def test_a_full_store_keeps_the_tombstone(open_store: OpenStore, tmp_path: Path, manual_clock: ManualClock) -> None:
    store = open_store(tmp_path / "small.klite", durability="none", max_store_bytes=8 << 20)
    cache = Cache(store, is_share=False)
    expire_tombstones(store, manual_clock)
    with pytest.raises(kafkalite.StoreFullError):  # noqa: PT012
        while True:
            store.topic("events", merge_batches=False).append(bytes(50_000))

    cache.update()

    assert cache.roles[b"mallory"] is None
