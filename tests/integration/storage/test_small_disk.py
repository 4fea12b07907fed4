"""Stores on a small volume: records pass through it despite kills, and a full one can be trimmed and served."""

import random
import shutil
import time
from pathlib import Path

import pytest

import kafkalite
from tests.kit.file_systems import NEEDS_BTRFS, NEEDS_XFS, fill_up, free_bytes, mount_small_disk, on_each_small_disk
from tests.kit.mounts import in_mount_namespace
from tests.kit.procs import python
from tests.kit.small_store import LAYOUTS

pytestmark = pytest.mark.needs("root", "mount", "unshare")
MEGABYTE = [b"x" * 100] * 10_000
BOUND = 50_000_000

WRITER = """
import os, random, sys
import kafkalite

with kafkalite.connect(sys.argv[1], max_store_bytes=int(sys.argv[2])) as store:
    readings, permanent = store.topic("readings", retention_bytes=10_000_000, key_index=True), store.topic("permanent")
    keys = [b"%d" % number for number in range(10_000)]
    while True:
        for _ in range(10):
            data = os.urandom(100_000)
            readings.append_many([data[at : at + 100] for at in range(0, 100_000, 100)], keys=random.sample(keys, 1000))
        for key in random.sample(keys, 50):
            readings.append(os.urandom(100), key=key)
        offset = permanent.end_offsets()[0]
        permanent.append(b"%d" % offset)
        print(readings.end_offsets()[0], offset + 1, flush=True)
"""


@in_mount_namespace
def pass_through(tmp_path: Path, kind: str, name: str, megabytes: int, seed: int) -> dict[str, int]:
    volume = mount_small_disk(tmp_path / "volume", kind, 64_000_000)
    free_at_start = free_bytes(volume)
    path = volume / name
    chooser = random.Random(seed)
    records = kept = kills = used = length = 0

    while records < megabytes * 10_000:
        with python(WRITER, path, str(BOUND)) as writer:
            for _ in range(chooser.randrange(1, 60)):
                records, kept = map(int, writer.wait_for("").split())
                if kind == "tmpfs":  # The others count space that is about to be freed, so they are measured at rest.
                    used = max(used, shutil.disk_usage(volume).used)
                length = max(length, path.stat().st_size)
            time.sleep(chooser.random() / 10)
            writer.kill()
        kills += 1
        used = max(used, free_at_start - free_bytes(volume))

    with kafkalite.connect(path) as store:
        assert store.check().ok
        assert [int(record.value) for record in store.topic("permanent").read()][:kept] == [*range(kept)]
        offsets = [record.offset for record in store.topic("readings").read()]
        assert offsets == [*range(offsets[0], offsets[-1] + 1)]
        # The key index counts toward `retention_bytes`. By docs/how-to/retention.md, a key takes at most 38 bytes,
        # and up to 500 for entries of removed records. A record takes 100 for its value, up to 20 in its batch, 4 for
        # its key, and 16 in the index.
        assert len(offsets) > (10_000_000 - 10_000 * (38 + 500)) // (100 + 20 + 4 + 16)
        assert offsets[-1] + 1 >= records
    return {"records": records, "kills": kills, "used": used, "length": length}


@pytest.mark.full
@pytest.mark.parametrize("name", LAYOUTS)
@pytest.mark.parametrize(
    ("kind", "megabytes"),
    [
        ("tmpfs", 200),
        # To save time, these disks get only enough records to reuse the store's space.
        pytest.param("xfs", 60, marks=NEEDS_XFS),
        pytest.param("btrfs", 60, marks=NEEDS_BTRFS),
        pytest.param("tmpfs", 1000, marks=pytest.mark.release),
        pytest.param("xfs", 200, marks=[NEEDS_XFS, pytest.mark.release]),
        pytest.param("btrfs", 200, marks=[NEEDS_BTRFS, pytest.mark.release]),
    ],
)
def test_a_bounded_store_accepts_many_times_its_size(
    tmp_path: Path, kind: str, name: str, megabytes: int, seed: int
) -> None:
    summary = pass_through(tmp_path, kind, name, megabytes, seed)
    print(summary)
    assert max(summary["used"], summary["length"]) <= BOUND


@in_mount_namespace
def without_a_bound(tmp_path: Path, kind: str, name: str) -> None:
    volume = mount_small_disk(tmp_path / "volume", kind, 24 << 20)
    with kafkalite.connect(volume / name, durability="none") as store:
        readings = store.topic("readings", retention_bytes=3_000_000)
        for _ in range(60):
            readings.append_many(MEGABYTE)


@on_each_small_disk
@pytest.mark.parametrize("name", LAYOUTS)
def test_segments_are_sized_by_the_free_space(tmp_path: Path, kind: str, name: str) -> None:
    without_a_bound(tmp_path, kind, name)


@in_mount_namespace
def on_a_full_disk(tmp_path: Path, kind: str, name: str, is_own: bool) -> None:
    volume = mount_small_disk(tmp_path / "volume", kind, 24 << 20)
    with kafkalite.connect(volume / name) as store:
        first = store.topic("first")
        second = store.topic("second", key_index=True)
        for _ in range(3):
            first.append_many(MEGABYTE)

        if not is_own:
            fill_up(volume)
        with pytest.raises(kafkalite.StoreFullError, match="is full"):  # noqa: PT012  (until it is)
            for number in range(1000):
                second.append_many(MEGABYTE[:2000], keys=[b"%d %d" % (number, key) for key in range(2000)])
        ends = second.end_offsets()

    # The disk is filled again before each step, in case the previous one has freed space.
    fill_up(volume)
    with kafkalite.connect(volume / name) as store, kafkalite.serve(store, port=0) as server:
        with kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
            assert remote.topic("second").end_offsets() == ends
            fill_up(volume)
            remote.topic("first").delete_records({0: 100})

        fill_up(volume)
        store.compact()
        store.delete_topic("second")
        store.delete_topic("first")
        store.topic("first").append_many(MEGABYTE[:2000])
        assert store.check().ok


@on_each_small_disk
@pytest.mark.parametrize("name", LAYOUTS)
@pytest.mark.parametrize("is_own", [True, False])
def test_a_store_on_a_full_disk_is_served_trimmed_cleaned_and_emptied(
    tmp_path: Path, kind: str, name: str, is_own: bool
) -> None:
    on_a_full_disk(tmp_path, kind, name, is_own)
