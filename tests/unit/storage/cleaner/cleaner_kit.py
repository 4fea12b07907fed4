"""Fills and cleans a store, and kills a cleaning at a chosen fault point."""

from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner import cleaner
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.system import disk
from tests.conftest import has
from tests.unit.storage.kit import Fault, Killed, abandon, copied, reboot, values

SEGMENT_BYTES = 512 * 1024
VALUE = bytes(100_000)
"""Five go into a segment."""


@pytest.fixture(autouse=True)
def cleans_when_told(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """No cleaning begins by itself because the journal grows."""
    if "grows" not in request.node.name:
        monkeypatch.setattr(cleaner.Cleaner, "clean_for_space", lambda _: None)


def clean(store: kafkalite.Store) -> None:
    cleaner_of(engine_of(store)).clean()


def used(path: Path) -> int:
    """Disk that a store's journal takes."""
    if path.is_file() and not has("holes"):
        pytest.skip("a single file needs holes to free space, which this file system lacks")
    files = path.glob("*.segment") if path.is_dir() else [path]
    return sum(map(disk.used_bytes, files))


def fill(topic: kafkalite.Topic[Any, Any], count: int, partition: int = 0) -> None:
    for _ in range(count):
        topic.append(VALUE, partition=partition)


def cleaned_until(path: Path, step: int) -> list[str]:
    """A store with much to be cleaned, whose cleaner is killed at a step; returns the steps that it took."""
    with kafkalite.connect(path, segment_bytes=SEGMENT_BYTES) as store:
        store.topic("gone")
        kept = store.topic("kept")
        topic = store.topic("t", retention_bytes=len(VALUE))
        fill(store.topic("gone"), 6)
        fill(topic, 6)
        kept.append(b"1")
        fill(topic, 6)
        store.delete_topic("gone")
    store = kafkalite.connect(path)
    fault = Fault(step)
    try:
        with fault:
            clean(store)
    except Killed:
        abandon(store)
    else:
        store.close()
    return fault.fault_points


def verify_store(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        assert store.check().ok
        assert values(store, "kept") == [b"1"]
        assert topic.end_offsets() == {0: 12}
        assert values(store)[-1] == VALUE
        clean(store)
        assert topic.beginning_offsets() == {0: 11}
        assert store.check().ok
    assert used(path) < 4 * SEGMENT_BYTES


def killed_at(path: Path, tmp_path: Path, step: int, monkeypatch: pytest.MonkeyPatch) -> None:
    place = path.with_stem(f"killed-{step}")
    cleaned_until(place, step)
    copy = copied(place, tmp_path, f"copy-{step}")
    verify_store(place)
    verify_store(copy)
    with monkeypatch.context() as patch:
        reboot(patch)
        verify_store(place)
