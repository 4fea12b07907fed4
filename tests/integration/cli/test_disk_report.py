"""Disk space is shown and reclaimed while another process has the store open."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite
from tests.kit.disk_space import PREALLOCATED_BYTES, delete_a_topic, du


def output_of(*arguments: str) -> bytes:
    return subprocess.run([sys.executable, "-m", *arguments], capture_output=True, check=True).stdout


@pytest.mark.needs("holes")
@pytest.mark.skipif(sys.platform == "win32", reason="the reference is st_blocks")
@pytest.mark.parametrize("name", ["my shop.klite", "shop"])
def test_space_is_reclaimed_in_a_store_that_is_in_use(tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    with kafkalite.connect(path) as store:
        delete_a_topic(store)
        report = json.loads(output_of("kafkalite", "info", str(path), "--json"))
        bytes_before = du(path)

        output_of(*shlex.split(report["reclaim_command"]))

        assert report["disk_bytes"]["runtime"] > 0
        assert sum(report["disk_bytes"].values()) == pytest.approx(bytes_before, rel=0.05)
        assert bytes_before - du(path) >= report["disk_bytes"]["reclaimable"] - PREALLOCATED_BYTES
        assert len(list(store.topic("kept").read())) == 100
