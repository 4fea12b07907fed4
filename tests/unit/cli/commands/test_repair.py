"""`kafkalite repair`."""

import json
from pathlib import Path

import pytest

import kafkalite
from tests.unit.cli.conftest import Run
from tests.unit.storage.kit import LOG, flip, frames_of, values


def damaged(orders: Path) -> Path:
    flip(orders, frames_of(orders, LOG)[0].position + 105)
    return orders


def test_a_healthy_store_is_unchanged(run: Run, orders: Path) -> None:
    before = orders.read_bytes()
    result = run("repair", orders)
    assert result.exit_code == 0
    assert result.stderr == ""
    assert "no damage" in result.stdout
    assert json.loads(run("repair", orders, "--json").stdout)["outcome"] == "healthy"
    assert orders.read_bytes() == before


def test_a_dry_run_says_what_would_be_lost_and_changes_nothing(run: Run, orders: Path) -> None:
    before = damaged(orders).read_bytes()
    result = run("repair", orders, "--dry-run")
    assert result.exit_code == 1
    assert "would be rebuilt" in result.stdout
    assert [line.split() for line in result.stdout.splitlines() if line.startswith("orders")] == [
        ["orders", "0", "16", "0", "2"]
    ]
    assert orders.read_bytes() == before
    assert run("repair", orders).exit_code == 0


def test_a_repair_keeps_the_original_and_lists_what_is_lost(run: Run, orders: Path) -> None:
    before = damaged(orders).read_bytes()
    result = run("repair", orders, "--json")
    assert result.exit_code == 0
    assert result.stderr == ""
    report = json.loads(result.stdout)
    kept = orders.with_name("shop.klite.damaged-1")
    assert report["outcome"] == "journal"
    assert report["dry_run"] is False
    assert report["kept"] == str(kept)
    assert report["lost"] == [{"topic": "orders", "partition": 0, "log": 16, "first_offset": 0, "last_offset": 2}]
    assert report["damages"][0]["size"] == report["damaged_bytes"]
    assert kept.read_bytes() == before
    with kafkalite.connect(orders, create=False) as store:
        assert values(store, "orders") == [b"d", b"e"]
    checked = run("check", orders)
    assert checked.exit_code == 0
    assert "earlier repair" in checked.stdout


def test_logs_without_a_topic_become_recovered_topics(run: Run, orders: Path) -> None:
    flip(orders, frames_of(orders, 0)[0].position + 105)
    result = run("repair", orders)
    assert result.exit_code == 0
    assert "recovered-log-16" in result.stderr
    with kafkalite.connect(orders, create=False) as store:
        assert store.topics() == ["recovered-log-16", "recovered-log-17"]


@pytest.mark.needs("processes")
def test_a_store_in_use_is_a_one_line_error(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders):
        result = run("repair", orders)
    assert result.exit_code == 1
    assert result.stdout == ""
    assert "in this process" in result.stderr
