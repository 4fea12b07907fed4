"""When a store of format 1 is migrated, and what is left if that fails. `interactions` compares all its contents."""

import errno
import itertools
import re
import shutil

import pytest

import kafkalite
from kafkalite.errors import (
    CorruptRecordError,
    StoreFullError,
    StoreLocationError,
    StorePermissionError,
    StoreVersionError,
)
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame, superblock, upload_state
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.migration.migrate import journal_end
from kafkalite.storage.migration.old_journal import OldJournal
from kafkalite.storage.old_format import locate_migrated
from kafkalite.storage.repair import writer
from kafkalite.system import disk
from kafkalite.system.locks import Locks
from tests.kit import damage
from tests.kit.faults import Injector, failing
from tests.kit.golden_stores import NOW_MS
from tests.unit.storage.migration.kit import (
    assert_is_whole,
    every_layout,
    every_state,
    is_old,
    journal_bytes,
    last_step,
    names_beside,
    old_store,
    time_of_the_golden_stores,
)

__all__ = ["time_of_the_golden_stores"]  # fixtures


def old_frames(path):
    place = resolve(path)
    journal = OldJournal(place, superblock.read_old(place.file))
    try:
        return list(journal.scan().frames())
    finally:
        journal.close()


def find_frame(path, old_frame):
    """Return the file that has a frame, and the frame's byte in it."""
    head, _, _ = old_frame.encode()
    (file,) = [file for file in resolve(path).journal_files() if head in file.read_bytes()]
    return file, file.read_bytes().index(head)


@every_layout
@pytest.mark.parametrize(
    "read",
    [
        lambda path: kafkalite.connect(path, read_only=True),
        kafkalite.check,
        lambda path: kafkalite.repair(path, dry_run=True),
    ],
    ids=["connect", "check", "dry run"],
)
def test_a_reader_changes_nothing_and_says_what_to_do(tmp_path, layout, read):
    path = old_store(tmp_path, layout)
    names = names_beside(path)
    journal = journal_bytes(path)

    with pytest.raises(StoreVersionError, match=r"format 1.*`kafkalite repair "):
        read(path)

    assert names_beside(path) == names
    assert journal_bytes(path) == journal


@every_layout
def test_a_repair_migrates_and_finds_no_damage(tmp_path, layout):
    path = old_store(tmp_path, layout)

    report = kafkalite.repair(path)

    assert report.outcome == "healthy"
    assert str(report).endswith("it was migrated to the current format")
    assert str(kafkalite.repair(path)).endswith("nothing was changed")
    assert_is_whole(path, layout)


@every_layout
def test_a_migration_without_permission_names_the_directory(tmp_path, layout, monkeypatch):
    path = old_store(tmp_path, layout)

    def deny(*_):
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(writer.Builder, "__init__", deny)

    with pytest.raises(StorePermissionError, match=f"migrated.* {re.escape(str(path.parent))}:"):
        kafkalite.connect(path)


@every_layout
def test_a_continuous_backup_keeps_its_lag(tmp_path, layout):
    path = old_store(tmp_path, layout)
    place = resolve(path)
    name = "index-upload-" + "0" * 16
    old_file = path / name if place.is_directory else path.with_name(f"{path.name}-{name}")
    state = upload_state.UploadState(superblock.read_old(place.file).store_id, 1, 1, 1, time_ms=NOW_MS - 5000)
    upload_state.write(old_file, state, place.access())

    with kafkalite.connect(path) as store:
        assert store.admin.stats().backup_lag_seconds == 5

    assert_is_whole(path, layout)


@every_layout
@pytest.mark.parametrize(
    "write", [kafkalite.vacuum, lambda path: kafkalite.repartition(path, "recreated", 2)], ids=["vacuum", "repartition"]
)
def test_an_offline_operation_migrates_first(tmp_path, layout, write):
    path = old_store(tmp_path, layout)

    write(path)

    with kafkalite.connect(path, read_only=True) as store:
        assert [record.value for record in store.topic("recreated").read()] == [b"new"]


@every_layout
def test_a_store_that_an_old_process_has_open_is_not_migrated(tmp_path, layout):
    path = old_store(tmp_path, layout)
    journal = journal_bytes(path)

    with disk.opened(resolve(path).file, write=True) as fd:
        locks = Locks(fd)
        locks.open.share()
        with pytest.raises(StoreVersionError, match=r"migrated.* this process"):
            kafkalite.connect(path)
        locks.open.release()

    assert journal_bytes(path) == journal
    assert_is_whole(path, layout)


@pytest.mark.parametrize(("index_schema", "is_old_index"), [(16, True), (index.SCHEMA, False)])
def test_an_index_beside_a_file_of_format_2_is_replaced_only_if_the_store_has_written_it(
    tmp_path, index_schema, is_old_index
):
    path = old_store(tmp_path, "file")
    index_file = path.with_name(f"{path.name}-index")
    lmdb_bytes = index_file.read_bytes()
    locate_migrated(path)
    shutil.rmtree(index_file)
    index_file.write_bytes(lmdb_bytes)
    with disk.opened(path, write=True) as fd:
        block = superblock.read_existing(fd, "the store")
        for step in (1, 2):
            superblock.write(fd, block._replace(write_number=block.write_number + step, index_schema=index_schema))

    with pytest.raises(StoreVersionError if is_old_index else StoreLocationError):
        kafkalite.connect(path, read_only=True)

    if is_old_index:
        assert_is_whole(path, "file")
    else:
        with pytest.raises(StoreLocationError):
            kafkalite.connect(path)
        assert index_file.read_bytes() == lmdb_bytes


@every_layout
def test_the_users_files_and_the_mode_stay(tmp_path, layout):
    path = old_store(tmp_path, layout)
    resolve(path).file.chmod(0o600)
    notes = path / "notes.txt" if path.is_dir() else path.with_name(f"{path.name}-index-new")
    notes.write_text("mine")
    path.chmod(0o700 if path.is_dir() else 0o600)

    kafkalite.connect(path).close()

    assert notes.read_text() == "mine"
    assert not any(file.stat().st_mode & 0o077 for file in [path, *resolve(path).journal_files()])


@every_layout
@pytest.mark.parametrize("suffix", [".replacing", ".replaced"])
def test_a_users_file_with_a_name_that_the_migration_needs_is_not_replaced(tmp_path, layout, suffix):
    path = old_store(tmp_path, layout)
    notes = path.with_name(path.name + suffix)
    notes.write_text("mine")

    with pytest.raises(StoreLocationError, match="format 1"):
        kafkalite.connect(path)

    assert notes.read_text() == "mine"
    assert is_old(path)


@every_layout
@every_state
def test_a_damaged_store_is_left_as_it_is(tmp_path, layout, state):
    path = old_store(tmp_path, layout, state)
    frames = old_frames(path)
    file, byte = find_frame(path, frames[len(frames) // 2])
    damage.flip(file, byte + frame.HEADER_SIZE + 30)
    journal = journal_bytes(path)
    names = names_beside(path)

    with pytest.raises(CorruptRecordError, match=r"format 1.*damaged"):
        kafkalite.connect(path)

    assert journal_bytes(path) == journal
    assert names_beside(path) == names


@every_layout
@every_state
def test_a_store_with_any_damaged_segment_header_is_whole_or_refused(tmp_path, layout, state):
    path = old_store(tmp_path, layout, state)
    place = resolve(path)
    block = superblock.read_old(place.file)
    end = journal_end(place, block)
    refusals = 0

    for file in place.journal_files():
        data = file.read_bytes()
        for start in (byte for byte in range(0, len(data), damage.PAGE) if data.startswith(b"klsegmnt", byte)):
            with damage.flip(file, start + 33):
                try:
                    assert journal_end(place, block) == end
                except CorruptRecordError:
                    refusals += 1

    assert refusals


@every_layout
@every_state
def test_a_truncated_store_is_refused(tmp_path, layout, state):
    path = old_store(tmp_path, layout, state)
    file, byte = find_frame(path, old_frames(path)[-1])
    damage.cut(file, byte)

    with pytest.raises(CorruptRecordError):
        kafkalite.connect(path)


@every_layout
def test_a_commit_that_a_kill_has_torn_is_dropped(tmp_path, layout):
    path = old_store(tmp_path, layout, "killed")
    last_frame = old_frames(path)[-1]
    file, byte = find_frame(path, last_frame)
    # The start of another frame follows the last one, as if its write had been interrupted.
    damage.duplicate_block(file, byte, byte + frame.padded_size(last_frame.length), frame.HEADER_SIZE + 8)

    assert_is_whole(path, layout, "killed")


@every_layout
@pytest.mark.full
def test_a_full_disk_leaves_the_old_store_or_the_new_one(tmp_path, layout):
    outcomes = set()
    original = old_store(tmp_path, layout)
    for number in itertools.count(1):
        path = shutil.copytree(original.parent, tmp_path / "run") / original.name
        journal = journal_bytes(path)
        with Injector(failing(errno.ENOSPC, lasting=False), number) as fault:
            try:
                locate_migrated(path)
            except StoreFullError:
                outcomes.add(is_old(path))

        if path.exists() and is_old(path):
            assert journal_bytes(path) == journal, fault.struck
        assert_is_whole(path, layout)
        shutil.rmtree(tmp_path / "run")
        if fault.struck in (None, last_step(path)):
            break

    assert outcomes == {True, False}
