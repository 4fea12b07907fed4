"""`kafkalite info`."""

import json
import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.system import disk
from kafkalite.system.disk import processes_with
from tests.unit.cli.conftest import Run


def test_info_describes_both_layouts(run: Run, layout_path: Path) -> None:
    with kafkalite.connect(layout_path, durability="interval") as store:
        store.topic("a", partitions=3).append_many([b"x"] * 10)
        store.topic("b")
        size = sum(partition.size_bytes or 0 for partition in store.admin.partition_stats("a"))

    result = run("info", layout_path, "--json")
    info = json.loads(result.stdout)

    assert info["store"] == str(layout_path)
    assert info["state"] == "sealed"
    assert info["layout"] == ("single file" if layout_path.suffix else "directory")
    assert info["settings"]["durability"] == "interval"
    assert info["topics"] == [
        {"topic": "a", "partitions": 3, "records": 10, "bytes": size},
        {"topic": "b", "partitions": 1, "records": 0, "bytes": 0},
    ]
    assert [entry["segment"] for entry in info["segments"]] == [1]
    assert info["positions"]["unflushed"] is False
    assert info["positions"]["tail"] == info["positions"]["durable"]
    assert info["disk_bytes"]["topics"] == size

    shown = run("info", layout_path).stdout
    holders = "no other process" if disk.LISTS_PROCESSES else "unknown on this system"
    for expected in ("2 topics, 4 partitions, 10 records", "closed cleanly", "1 segment, era 0", holders):
        assert expected in shown


@pytest.mark.needs("processes")
def test_info_names_who_has_it_open(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders):
        info = json.loads(run("info", orders, "--json").stdout)
        assert [process["pid"] for process in info["open_by"]] == [os.getpid()]
        shown = run("info", orders).stdout
    assert "state       in use" in shown
    assert f"open by     {os.getpid()} " in shown
    assert processes_with(orders) == []


def test_info_of_a_store_without_topics(run: Run, path: Path) -> None:
    kafkalite.connect(path).close()
    result = run("info", path)
    assert result.exit_code == 0
    assert "0 topics, 0 partitions, 0 records" in result.stdout


def test_no_process_has_a_missing_file_open(tmp_path: Path) -> None:
    assert processes_with(tmp_path / "absent") == []
