"""Retention bounds the disk use, although another process has read the segments and keeps the store open."""

import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.system import disk
from tests.kit import budget
from tests.kit.procs import function

MIB = 1 << 20


@pytest.mark.parametrize("name", ["store", pytest.param("store.klite", marks=pytest.mark.needs("holes"))])
def test_disk_use_is_bounded_under_retention(tmp_path: Path, name: str, pytestconfig: pytest.Config) -> None:
    rounds = budget.size(15, release=50) if pytestconfig.getoption("full") else 6
    used = []
    with kafkalite.connect(tmp_path / name, segment_bytes=MIB, durability="none") as store:
        topic = store.topic("expiring", retention_bytes=2 * MIB)
        with function("tests.integration.platforms.roles:follow", tmp_path / name) as reader:
            for _ in range(rounds):
                reader.wait_for("read")
                store.compact()
                used.append(sum(disk.used_bytes(file) for file in tmp_path.rglob("*") if file.is_file()))
                for _ in range(40):
                    topic.append(os.urandom(100 << 10))
                reader.say("")
        assert store.check().ok
    print(f"written: {4 * rounds} MiB, most used: {max(used) / MIB:.1f} MiB")
    assert max(used) < 10 * MIB
