"""Freeing space when hole punching fails temporarily, or the file system does not support it."""

import contextlib
import errno
import logging
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.cleaner import cleaner
from kafkalite.storage.journal import segment
from kafkalite.system import disk
from tests.kit import independent_reader
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.cleaner.cleaner_kit import SEGMENT_BYTES, VALUE, fill, used
from tests.unit.storage.kit import abandon, copied, flip, frames_of, journal_of, reboot, values

Open = Callable[..., kafkalite.Store]
KEPT = [VALUE] * 5


def filled(open_store: Open, path: Path) -> kafkalite.Store:
    """A store whose first segment stays in use when the topic `gone` is deleted."""
    store = open_store(path, segment_bytes=SEGMENT_BYTES, durability="none")
    fill(store.topic("t"), len(KEPT))
    fill(store.topic("gone"), 26)
    return store


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def test_a_directory_store_needs_no_holes(
    open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    path = tmp_path / "s"
    backup = tmp_path / "backup"
    store = filled(open_store, path)
    store.delete_topic("gone")
    store.backup(backup)
    for directory in (path, backup):
        assert sum(file.stat().st_size for file in directory.glob("*.segment")) < 4 * SEGMENT_BYTES
    assert warnings(caplog) == []
    assert values(open_store(backup)) == KEPT
    rebuilt = copied(path, tmp_path, "rebuilt")
    with kafkalite.connect(rebuilt) as again:
        assert values(again) == KEPT
    assert [record[3] for record in independent_reader.read(rebuilt)["t", 0]] == KEPT
    flip(rebuilt, frames_of(rebuilt, 16)[0].position + 200)
    assert [(loss.topic, loss.first, loss.last) for loss in kafkalite.repair(rebuilt).lost] == [("t", 0, 0)]


def test_a_single_file_without_holes_reuses_its_space_and_removed_records_stay_removed(
    open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    path = tmp_path / "s.klite"
    store = filled(open_store, path)
    store.topic("gone").delete_records({0: 13})
    store.topic("gone").alter(retention_bytes=1)
    store.compact()
    length = path.stat().st_size
    fill(store.topic("gone"), 13)
    store.compact()
    assert path.stat().st_size == length
    assert warnings(caplog) == []
    abandon(store)
    reboot(monkeypatch)
    with kafkalite.connect(path) as store:
        assert values(store) == KEPT
        assert values(store, "gone") == [VALUE]
    assert kafkalite.vacuum(path).bytes_after < 5 * SEGMENT_BYTES


@pytest.mark.parametrize("name", ["s", pytest.param("s.klite", marks=pytest.mark.needs("holes"))])
def test_a_hole_that_a_map_prevents_is_punched_later(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture, name: str
) -> None:
    def refuse(step: str) -> None:
        if step == "punch hole":
            raise BlockingIOError(errno.EAGAIN, "the file is mapped")

    path = tmp_path / name
    store = filled(open_store, path)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "on_fault_point", refuse)
        store.delete_topic("gone")
        manual_clock.advance(cleaner.RETRY_SECONDS)
    assert used(path) > 6 * SEGMENT_BYTES
    assert store.check().ok
    (warning,) = warnings(caplog)
    assert "is mapped" in warning
    manual_clock.advance(cleaner.RETRY_SECONDS)
    assert used(path) < 4 * SEGMENT_BYTES


def test_a_scan_continues_in_a_removed_file(
    open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, manual_clock: ManualClock
) -> None:
    """Where the scan's map prevents the removal, the file is removed after the scan."""
    file = tmp_path / "s" / segment.file_name(3)
    monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    store = filled(open_store, tmp_path / "s")
    with contextlib.closing(journal_of(tmp_path / "s")) as other:
        scan = other.search(other.header(3).start)
        store.delete_topic("gone")
        assert file.exists() == disk.MAPS_PIN_SPACE
        assert len(list(scan)) > 1
    manual_clock.advance(cleaner.RETRY_SECONDS)
    assert not file.exists()
