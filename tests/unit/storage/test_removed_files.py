"""Files that are removed or replaced while a store is open: no append is acknowledged, and errors give advice."""

import contextlib
import os
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.errors import KafkaliteError, StoreFailedError, StoreGoneError
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.opening import opener
from kafkalite.system import clock, disk
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.needs("movable")

SEGMENT = f"s/{1:020d}.segment"


def remove(path: Path) -> None:
    shutil.rmtree(path) if path.is_dir() else path.unlink()


@pytest.mark.parametrize("durability", ["commit", "interval", "none"])
@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("name", ["s.klite", "s", "s/superblock", SEGMENT])
def test_no_append_to_an_unlinked_file_is_acknowledged(
    tmp_path: Path, name: str, is_replaced: bool, durability
) -> None:
    path = tmp_path / name.partition("/")[0]
    victim = tmp_path / name
    copy = tmp_path / "copy"
    store = kafkalite.connect(path, durability=durability)
    os.utime(path, (1, 1))
    store.topic("t").append(b"v")
    (shutil.copytree if victim.is_dir() else shutil.copy)(victim, copy)
    remove(victim)
    if is_replaced:
        copy.rename(victim)
    if durability == "interval":  # The next flush notices it.
        with pytest.raises(StoreGoneError, match="restore a backup"):
            store.flush()

    for value in (b"lost", b"again", bytes(600_000)):  # the last one needs another segment
        with pytest.raises(StoreGoneError, match="restore a backup"):
            store.topic("t").append(value)
    with contextlib.suppress(StoreGoneError):
        store.close()


def test_appends_stop_once_the_background_flush_has_found_the_store_deleted(
    path: Path, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    with contextlib.suppress(StoreGoneError), kafkalite.connect(path, durability="interval") as store:
        topic = store.topic("t")
        store.flush()
        remove(path)
        topic.append(b"not flushed yet")

        manual_clock.advance(store.settings["flush_interval_ms"] / 1000 + 1)

        with pytest.raises(StoreGoneError):
            topic.append(b"refused")
    assert "was deleted" in caplog.text


def test_a_removal_within_one_tick_of_the_file_systems_clock_is_noticed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "modified_ns", lambda _: clock.wall_ns())
    with contextlib.suppress(StoreGoneError), kafkalite.connect(tmp_path / "s") as store:
        topic = store.topic("t")
        remove(tmp_path / SEGMENT)
        with pytest.raises(StoreGoneError):
            topic.append(b"lost")


def test_the_check_takes_one_system_call(path: Path, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = open_store(path, durability="none").topic("t")
    os.utime(path, (1, 1))
    topic.append(b"v")
    calls = Mock(wraps=os)
    for name in ("stat", "fstat", "readlink"):
        monkeypatch.setattr(os, name, getattr(calls, name))
    topic.append(b"v")
    assert len(calls.mock_calls) == 1


@pytest.mark.parametrize("part", ["", "members", "page"])
def test_a_removed_run_directory_is_named_and_loses_no_record(path: Path, open_store: OpenStore, part: str) -> None:
    store = open_store(path)
    place = resolve(path)
    remove(place.run / part)
    store.topic("t").append(b"v")
    with pytest.raises(StoreFailedError, match=r"run, .* was removed.*reopen"):
        opener.open_store(place, create=False, read_only=False)
    for join in (store.consumer_group, store.share_group) if part != "page" else ():
        with pytest.raises(StoreFailedError, match="was removed"), join("g", "t") as group:
            group.poll(timeout=0)
    store.close()
    with open_store(path).consumer_group("g", "t") as reopened:
        assert [record.value for record in reopened.poll(timeout=1)] == [b"v"]


@pytest.mark.parametrize(
    "name",
    [
        "s.klite",
        "s.klite-index/run",
        "s.klite-index/index",
        "s.klite-index",
        "s",
        "s/run",
        "s/index",
        "s/superblock",
        SEGMENT,
    ],
)
def test_every_failure_is_a_kafkalite_error(tmp_path: Path, name: str, manual_clock: ManualClock) -> None:
    path = tmp_path / name.partition("/")[0].partition("-")[0]
    store = kafkalite.connect(path)
    topic = store.topic("t", key_index=True)
    topic.append(b"v", key=b"k")
    group = store.consumer_group("g", topic).__enter__()
    queue = store.share_group("q", topic).__enter__()
    assert group.poll(timeout=1)
    assert queue.poll(timeout=1)
    remove(tmp_path / name)
    for call in (
        lambda: group.poll(timeout=1), lambda: queue.poll(timeout=1), lambda: list(topic.read()), store.admin.stats,
        store.admin.groups, store.check, lambda: store.backup(tmp_path / "backup"), lambda: topic.delete_key(b"k"),
        store.compact, lambda: store.compact(purge=True), lambda: topic.append(bytes(600_000)), store.flush,
        lambda: manual_clock.advance(20), group.close, queue.close, store.close,
        lambda: kafkalite.connect(path, create=False).close(),
    ):  # fmt: skip
        with contextlib.suppress(KafkaliteError):
            call()
