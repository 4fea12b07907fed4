"""The promises about space on btrfs, where overwriting takes space. `kafkalite.system.disk` explains why."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.index.reader_table import LOCK_FILE_SIZE
from kafkalite.storage.journal.place import resolve
from tests.kit.file_systems import NEEDS_BTRFS, fill_up, free_bytes, mount_small_disk
from tests.kit.mounts import in_mount_namespace
from tests.kit.small_store import LAYOUTS

pytestmark = [pytest.mark.full, NEEDS_BTRFS, pytest.mark.parametrize("name", LAYOUTS)]

DISK_BYTES = 32 << 20
BOUND = 8 << 20
RECORD_COUNT = 50


def create_store(path: Path) -> None:
    """Create a store that is large enough to have a reserve."""
    with kafkalite.connect(path) as store:
        store.topic("orders").append_many([os.urandom(100_000) for _ in range(RECORD_COUNT)])


def copies_on_write(file: Path) -> bool:
    attributes, _ = subprocess.check_output(["lsattr", file], text=True).split(maxsplit=1)
    return "C" not in attributes


@pytest.mark.parametrize("record_bytes", [5000, 300_000])
@in_mount_namespace
def test_a_store_stays_within_its_bound_whatever_the_size_of_its_commits(
    tmp_path: Path, name: str, record_bytes: int
) -> None:
    volume = mount_small_disk(tmp_path / "volume", "btrfs", DISK_BYTES)
    free_at_start = free_bytes(volume)

    with kafkalite.connect(volume / name, max_store_bytes=BOUND) as store:
        events = store.topic("events")
        with pytest.raises(kafkalite.StoreFullError, match="max_store_bytes"):  # noqa: PT012  (until it is full)
            while True:
                events.append(os.urandom(record_bytes))
        used_bytes = free_at_start - free_bytes(volume)

    assert BOUND // 2 < used_bytes <= BOUND


@pytest.mark.parametrize("is_copy", [False, True])
@in_mount_namespace
def test_writes_through_maps_survive_a_full_disk(tmp_path: Path, name: str, is_copy: bool) -> None:
    """The shared page, the table of readers and a member's file are written again after their write-back."""
    volume = mount_small_disk(tmp_path / "volume", "btrfs", DISK_BYTES)
    if is_copy:
        (tmp_path / "original").mkdir()
        create_store(tmp_path / "original" / name)
        shutil.copytree(tmp_path / "original", volume, dirs_exist_ok=True)
    else:
        create_store(volume / name)

    with kafkalite.connect(volume / name) as store:
        orders = store.topic("orders")
        with store.consumer_group("billing", orders) as group:
            records = iter(group)
            next(records)
            fill_up(volume)
            offsets = [next(records).offset for _ in range(RECORD_COUNT - 1)]
        fill_up(volume)
        read_count = len(list(orders.read()))

    assert offsets == [*range(1, RECORD_COUNT)]
    assert read_count == RECORD_COUNT


@in_mount_namespace
def test_a_closed_store_is_opened_and_emptied_while_another_program_fills_the_disk(tmp_path: Path, name: str) -> None:
    volume = mount_small_disk(tmp_path / "volume", "btrfs", DISK_BYTES)
    create_store(volume / name)

    fill_up(volume)
    with kafkalite.connect(volume / name) as store:
        fill_up(volume)
        store.topic("orders").delete_records({0: 1})
        fill_up(volume)
        store.delete_topic("orders")
        store.topic("new").append(os.urandom(1_000_000))
        report = store.check()

    assert report.ok


@in_mount_namespace
def test_a_store_without_a_reserve_is_closed_on_a_full_disk(tmp_path: Path, name: str) -> None:
    volume = mount_small_disk(tmp_path / "volume", "btrfs", DISK_BYTES)

    with kafkalite.connect(volume / name) as store:
        store.topic("orders").append(b"kept")
        fill_up(volume)
    (volume / "ballast").unlink()

    with kafkalite.connect(volume / name) as store:
        assert [record.value for record in store.topic("orders").read()] == [b"kept"]


@pytest.mark.needs("lsattr", "chattr")
@pytest.mark.parametrize("is_compressed", [False, True])
@in_mount_namespace
def test_the_journal_keeps_its_checksums_and_the_index_is_overwritten_in_place(
    tmp_path: Path, name: str, is_compressed: bool
) -> None:
    volume = mount_small_disk(tmp_path / "volume", "btrfs", DISK_BYTES)
    if is_compressed:
        subprocess.run(["chattr", "+c", volume], check=True)
    create_store(volume / name)
    place = resolve(volume / name)
    # A copy of an open store has a lock file without the attribute.
    place.index_lock.write_bytes(bytes(LOCK_FILE_SIZE))

    with kafkalite.connect(volume / name):
        assert all(map(copies_on_write, [place.file, *volume.rglob("*.segment")]))
        assert not copies_on_write(place.index)
        assert not copies_on_write(place.index_lock)


@in_mount_namespace
def test_a_read_only_snapshot_of_a_running_store_is_read_and_checked(tmp_path: Path, name: str) -> None:
    volume = mount_small_disk(tmp_path / "volume", "btrfs", DISK_BYTES)
    subprocess.run(["btrfs", "subvolume", "create", volume / "live"], check=True)
    snapshot = volume / "snapshot" / name

    with kafkalite.connect(volume / "live" / name) as store:
        store.topic("orders").append(b"before")
        subprocess.run(["btrfs", "subvolume", "snapshot", "-r", volume / "live", snapshot.parent], check=True)
        store.topic("orders").append(b"after")

        report = kafkalite.check(snapshot)
        with kafkalite.connect(snapshot, read_only=True) as reader:
            values = [record.value for record in reader.topic("orders").read()]

    assert report.ok
    assert values == [b"before"]
