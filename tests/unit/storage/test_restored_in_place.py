"""An archive of a running store, extracted over its files, has their inodes, but an index of a later moment."""

import contextlib
import shutil
from functools import partial
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError
from kafkalite.storage.cleaner import segment_space
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk
from tests.kit.cost import cost_of
from tests.unit.storage.index.checkpoint_kit import recoveries, take
from tests.unit.storage.kit import LOG, abandon, flip, frames_of, journal_of, reboot, values

__all__ = ["recoveries"]  # fixtures

Archive = dict[Path, bytes]


def read_journal(path: Path) -> Archive:
    return {file: file.read_bytes() for file in (resolve(path).file, *path.glob("*.segment"))}


def extract_in_place(path: Path, archive: Archive) -> None:
    """Replace the journal, and keep the inodes of its files. The index stays, as if it had been archived last."""
    for file in set(path.glob("*.segment")) - set(archive):
        file.unlink()
    for file, contents in archive.items():
        file.write_bytes(contents)


def restore_session_file(path: Path) -> None:
    """Extract `run/session` in place too, as any archive of all files does."""
    session = resolve(path).session
    original_ns = disk.changed_ns(session)
    while disk.changed_ns(session) == original_ns:  # The kernel's clock is coarse.
        session.write_bytes(b"")


def open_and_close(path: Path) -> None:
    kafkalite.connect(path).close()


def assert_appends_survive_a_rebuild(path: Path, expected: list[bytes]) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"after the restore")
        assert store.check().ok

    resolve(path).index.unlink()
    with kafkalite.connect(path) as store:
        assert values(store) == [*expected, b"after the restore"]


def test_an_index_that_is_ahead_of_the_journal_is_refused_until_a_repair(path: Path) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"archived")
    archive = read_journal(path)
    store.topic("t").append(b"written while the archiver runs")
    abandon(store)

    extract_in_place(path, archive)

    with pytest.raises(CorruptRecordError, match="kafkalite repair"):
        kafkalite.connect(path)
    kafkalite.repair(path)
    assert_appends_survive_a_rebuild(path, [b"archived"])


def test_a_crash_that_lacks_the_last_segment_of_its_index_is_refused_until_a_repair(path: Path) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"archived")
    archive = read_journal(path)
    segment_space.roll(engine_of(store))
    store.topic("t").append(b"written while the archiver runs")
    abandon(store)

    extract_in_place(path, archive)

    with pytest.raises(CorruptRecordError, match="kafkalite repair"):
        kafkalite.connect(path)
    kafkalite.repair(path)
    assert_appends_survive_a_rebuild(path, [b"archived"])


def test_an_index_of_another_history_of_the_same_length_is_rebuilt_by_a_repair(path: Path) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"common")
    common_files = read_journal(path) | {resolve(path).index: resolve(path).index.read_bytes()}
    store.topic("t").append(b"this", timestamp_ms=1)
    archive = read_journal(path)
    abandon(store)

    extract_in_place(path, common_files)
    store = kafkalite.connect(path)
    store.topic("t").append(b"that", timestamp_ms=2)
    abandon(store)
    extract_in_place(path, archive)

    assert kafkalite.repair(path).outcome == "index"

    with kafkalite.connect(path) as store:
        assert values(store) == [b"common", b"this"]
        assert store.check().ok


@pytest.mark.needs("modes")
def test_a_torn_last_commit_of_an_archive_is_truncated(path: Path) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"archived")
    store.topic("t").append(b"torn" * 100)
    abandon(store)

    *_, last_frame = frames_of(path, LOG)
    flip(path, last_frame.position + 200)
    restore_session_file(path)

    assert_appends_survive_a_rebuild(path, [b"archived"])


def test_a_hole_before_an_outdated_end_is_refused(path: Path) -> None:
    store = kafkalite.connect(path)
    for value in (b"missed" * 100, b"archived"):
        store.topic("t").append(value)
    archive = read_journal(path)
    store.topic("t").append(b"written while the archiver runs")
    abandon(store)
    extract_in_place(path, archive)

    first_frame, _ = frames_of(path, LOG)
    flip(path, first_frame.position + 200)

    with pytest.raises(CorruptRecordError):
        kafkalite.connect(path)


@pytest.mark.parametrize("last_change", ["append", "roll"])
def test_the_index_of_a_killed_process_is_trusted(path: Path, last_change: str) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(frame.MAGIC * 1000)  # A value may look like the start of a frame.
    if last_change == "roll":
        segment_space.roll(engine_of(store))
    abandon(store)

    with kafkalite.connect(path) as store:
        assert store.admin.stats().era == 0


def test_opening_after_a_kill_does_not_read_the_whole_last_segment(tmp_path: Path) -> None:
    decoded_frames = []
    for count in (2, 40):
        path = tmp_path / f"{count}.klite"
        store = kafkalite.connect(path, durability="none")
        for _ in range(count):
            store.topic("t").append(b"value")
        store.flush()
        abandon(store)

        cost = cost_of(partial(open_and_close, path))
        decoded_frames.append(cost.called["decode"])

    assert decoded_frames[0] == decoded_frames[1]


@pytest.mark.needs("modes")
def test_an_archive_whose_index_is_a_segment_ahead_opens(path: Path) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"archived")
    archive = read_journal(path)
    segment_space.roll(engine_of(store))
    store.topic("t").append(b"written while the archiver runs")
    abandon(store)

    extract_in_place(path, archive)
    restore_session_file(path)

    assert_appends_survive_a_rebuild(path, [b"archived"])


@pytest.mark.needs("modes")
def test_an_archive_with_a_torn_index_opens(path: Path) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"archived")
    abandon(store)

    # The index's header is intact, and leads to pages that are not the tree's.
    with resolve(path).index.open("r+b") as index_file:
        index_file.seek(2 * disk.PAGE)
        index_file.write(b"\xff" * 4 * disk.PAGE)
    restore_session_file(path)

    assert_appends_survive_a_rebuild(path, [b"archived"])


@pytest.mark.needs("modes")
@pytest.mark.usefixtures("recoveries")
@pytest.mark.parametrize("restored", ["in place", "in place after a reboot", "elsewhere"])
def test_a_hole_is_refused_although_the_index_and_its_checkpoint_match_the_end(
    path: Path, monkeypatch: pytest.MonkeyPatch, restored: str
) -> None:
    original = path.parent / "volume" / path.name
    original.parent.mkdir()
    store = kafkalite.connect(original)
    store.topic("t").append(b"missed" * 1000)
    segment_space.roll(engine_of(store))
    take(store)
    store.topic("t").append(b"archived")
    abandon(store)
    first_frame, _ = frames_of(original, LOG)
    flip(original, first_frame.position + 200)

    copy = original
    if restored == "elsewhere":
        copy = shutil.copytree(original.parent, path.parent / "copy", ignore=shutil.ignore_patterns("run")) / path.name
    else:
        restore_session_file(original)
    if restored == "in place after a reboot":
        reboot(monkeypatch)

    for _ in range(2):  # The first attempt must leave nothing that the second would trust.
        with pytest.raises(CorruptRecordError, match="kafkalite repair"):
            kafkalite.connect(copy)
    kafkalite.repair(copy)
    assert_appends_survive_a_rebuild(copy, [b"archived"])


@pytest.mark.usefixtures("recoveries")
def test_a_copy_that_lacks_a_freed_segment_and_the_moved_batches_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "volume" / "s"
    path.parent.mkdir()
    with kafkalite.connect(path) as store:
        engine = engine_of(store)
        store.topic("t").append(b"first")
        segment_space.roll(engine)
        store.topic("t").append(b"in the freed segment")
        freed_number = segment.number_of(engine.positions().tail)
        segment_space.roll(engine)
        store.topic("t").append(b"last")
        take(store)
        copy = shutil.copytree(path, tmp_path / "copy", ignore=shutil.ignore_patterns("run"))

    # The archiver has read the last segment's frames before the cleaner ran, and its header afterward.
    with contextlib.closing(journal_of(copy)) as journal:
        journal.link(journal.header(freed_number + 1), journal.header(freed_number).previous)
    (copy / segment.file_name(freed_number)).unlink()

    with pytest.raises(CorruptRecordError):
        kafkalite.connect(copy)
