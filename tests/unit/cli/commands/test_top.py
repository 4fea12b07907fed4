"""`kafkalite top`."""

import json
from pathlib import Path

import pytest

import kafkalite
from kafkalite.cli.commands import top
from kafkalite.system import clock, disk
from tests.kit.manual_clock import ManualClock
from tests.unit.cli.conftest import Run


def test_once_shows_one_view(
    run: Run, orders: Path, monkeypatch: pytest.MonkeyPatch, manual_clock: ManualClock
) -> None:
    monkeypatch.setattr(top, "sleep", manual_clock.advance)
    monkeypatch.setattr(top, "monotonic", clock.monotonic)
    with kafkalite.connect(orders) as store:
        store.admin.alter_offsets("billing", {kafkalite.TopicPartition("orders", 0): 1})
    result = run("top", orders, "--once", "--interval", 0.1)
    assert result.exit_code == 0
    assert [line.split()[:3] for line in result.stdout.splitlines() if line.startswith(("orders", "billing"))] == [
        ["orders", "2", "5"], ["billing", "Empty", "0"],
    ]  # fmt: skip


def test_rates_are_those_of_all_processes(
    orders: Path, run: Run, monkeypatch: pytest.MonkeyPatch, manual_clock: ManualClock
) -> None:
    def flush_slowly(step: str) -> None:
        if step == "flush":
            manual_clock.jump(0.002)

    def append(_: float) -> None:
        with kafkalite.connect(orders) as store:
            store.topic("orders").append_many([b"x"] * 10, partition=0)
            store.topic("new").append(b"y")

    monkeypatch.setattr(disk, "on_fault_point", flush_slowly)
    monkeypatch.setattr(top, "sleep", append)
    monkeypatch.setattr(top, "monotonic", iter(range(100)).__next__)
    view = json.loads(run("top", orders, "--once", "--json").stdout)
    assert [(row["topic"], row["records"], row["records_per_s"]) for row in view["topics"]] == [
        ("orders", 15, 10), ("new", 1, 1),
    ]  # fmt: skip
    assert view["records_per_s"] == 11
    assert view["removed_per_s"] == 0
    assert view["cleaning"] is False
    assert view["commits_per_s"] >= 3
    assert view["flush_ms"] > 0
