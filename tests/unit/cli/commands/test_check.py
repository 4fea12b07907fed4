"""`kafkalite check`."""

import json
import re
from pathlib import Path

from tests.unit.cli.conftest import Run
from tests.unit.storage.kit import LOG, copy, flip, frames_of


def test_a_healthy_store_exits_with_status_0(run: Run, orders: Path) -> None:
    result = run("check", orders)
    assert result.exit_code == 0
    assert result.stderr == ""
    shown = dict(line.split(None, 1) for line in result.stdout.splitlines())
    assert shown["result"] == "ok"
    assert shown["records"] == "8"
    assert shown["topics"] == "1"


def test_the_store_may_come_from_the_option_or_the_environment(run: Run, orders: Path) -> None:
    assert run("check", "--store", orders).exit_code == 0
    assert run("check", env={"KAFKALITE_STORE": str(orders)}).exit_code == 0
    result = run("check")
    assert result.exit_code == 2
    assert "no store was specified" in result.stderr


def test_json_has_the_full_report(run: Run, orders: Path) -> None:
    result = run("check", orders, "--json")
    report = json.loads(result.stdout)
    assert report.pop("bytes") > 100
    assert report.pop("index_rows") > 5
    assert report == {
        "store": str(orders), "ok": True, "cannot_open": None, "segments": 1, "batches": 3, "records": 8,
        "topics": 1, "logs": 3, "problems": [], "lost": [], "notes": [],
    }  # fmt: skip


def test_damage_ends_with_status_1_and_is_located(run: Run, orders: Path) -> None:
    at = frames_of(orders, LOG)[0].position
    flip(orders, at + 105)
    result = run("check", orders)
    assert result.exit_code == 1
    assert "unreadable: topic 'orders', partition 0: offsets 0 to 2" in result.stdout
    report = json.loads(run("check", orders, "--json").stdout)
    assert report["ok"] is False
    assert report["cannot_open"] is None
    flip(orders, at + 105)


def test_a_store_that_cannot_be_opened_is_explained(run: Run, orders: Path, tmp_path: Path) -> None:
    damaged = copy(orders, tmp_path / "damaged.klite")
    flip(damaged, frames_of(orders, LOG)[0].position + 105)
    result = run("check", damaged)
    assert result.exit_code == 1
    assert "Cannot be opened" in result.stdout
    assert "discard topic 'orders', partition 0: offsets 0 to 2" in result.stdout
    assert "kafkalite repair --dry-run" in result.stderr
    assert json.loads(run("check", damaged, "--json").stdout)["cannot_open"]


def test_a_file_that_is_not_a_store_is_a_one_line_error(run: Run, tmp_path: Path) -> None:
    result = run("check", tmp_path / "absent.klite")
    assert result.exit_code == 1
    assert result.stdout == ""
    assert re.match(r"kafkalite: .*no store", result.stderr)
    assert not (tmp_path / "absent.klite").exists()
