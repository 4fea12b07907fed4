"""Stores on a small volume: records pass through it despite kills, and a full one can be trimmed and served."""

import contextlib
import random
import shutil
import time
from pathlib import Path

import pytest

import kafkalite
from tests.kit.mounts import in_mount_namespace, mount_tmpfs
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


def fill_up(volume: Path) -> None:
    """Let another program take all the space that is left."""
    with (volume / "ballast").open("ab", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(65_536))


@in_mount_namespace
def pass_through(tmp_path: Path, name: str, megabytes: int, seed: int) -> dict[str, int]:
    mount_tmpfs(volume := tmp_path / "volume", "64000000")
    path = volume / name
    chooser = random.Random(seed)
    records = kept = kills = used = length = 0

    while records < megabytes * 10_000:
        with python(WRITER, path, str(BOUND)) as writer:
            for _ in range(chooser.randrange(1, 60)):
                records, kept = map(int, writer.wait_for("").split())
                used = max(used, shutil.disk_usage(volume).used)
                length = max(length, path.stat().st_size)
            time.sleep(chooser.random() / 10)
            writer.kill()
        kills += 1

    with kafkalite.connect(path) as store:
        assert store.check().ok
        assert [int(record.value) for record in store.topic("permanent").read()][:kept] == [*range(kept)]
        offsets = [record.offset for record in store.topic("readings").read()]
        assert offsets == [*range(offsets[0], offsets[-1] + 1)]
        # The key index counts toward `retention_bytes`. By docs/how-to/sizing.md, a key takes at most 38 bytes, and up
        # to 500 for entries of removed records. A record takes 100 for its value, up to 20 in its batch, 4 for its key,
        # and 16 in the index.
        assert len(offsets) > (10_000_000 - 10_000 * (38 + 500)) // (100 + 20 + 4 + 16)
        assert offsets[-1] + 1 >= records
    return {"records": records, "kills": kills, "used": used, "length": length}


@pytest.mark.full
@pytest.mark.parametrize("name", LAYOUTS)
@pytest.mark.parametrize("megabytes", [200, pytest.param(1000, marks=pytest.mark.release)])
def test_a_bounded_store_accepts_many_times_its_size(tmp_path: Path, name: str, megabytes: int, seed: int) -> None:
    summary = pass_through(tmp_path, name, megabytes, seed)
    print(summary)
    assert max(summary["used"], summary["length"]) <= BOUND


@in_mount_namespace
def without_a_bound(tmp_path: Path, name: str) -> None:
    mount_tmpfs(volume := tmp_path / "volume", "24m")
    with kafkalite.connect(volume / name, durability="none") as store:
        readings = store.topic("readings", retention_bytes=3_000_000)
        for _ in range(60):
            readings.append_many(MEGABYTE)


@pytest.mark.parametrize("name", LAYOUTS)
def test_segments_are_sized_by_the_free_space(tmp_path: Path, name: str) -> None:
    without_a_bound(tmp_path, name)


@in_mount_namespace
def on_a_full_disk(tmp_path: Path, name: str, is_own: bool) -> None:
    mount_tmpfs(volume := tmp_path / "volume", "24m")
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


@pytest.mark.parametrize("name", LAYOUTS)
@pytest.mark.parametrize("is_own", [True, False])
def test_a_store_on_a_full_disk_is_served_trimmed_cleaned_and_emptied(tmp_path: Path, name: str, is_own: bool) -> None:
    on_a_full_disk(tmp_path, name, is_own)
