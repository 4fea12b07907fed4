"""`kafkalite backup`: its output and exit status."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

import kafkalite
from kafkalite.backup import restore
from kafkalite.cli import cli
from tests.unit.cli.commands.kit import shop
from tests.unit.storage import kit

__all__ = ["shop"]  # fixtures


def run(*arguments: object) -> Result:
    return CliRunner().invoke(cli, ["backup", *map(str, arguments)])


@pytest.mark.parametrize("name", ["copy.klite", "copy", "copy.d/"])
def test_a_backup_is_a_store(shop: Path, name: str, tmp_path: Path) -> None:
    result = run(shop, f"{tmp_path}/{name}")
    assert result.exit_code == 0
    assert result.stderr == ""
    assert str(tmp_path / name.rstrip("/")) in result.stdout
    assert (tmp_path / name).is_dir() is not name.endswith(".klite")
    with kafkalite.connect(tmp_path / name, create=False) as copy:
        assert {record.value for record in copy.topic("orders").read()} == {b"1", b"2", b"3"}
        assert copy.check().ok


def test_json_is_one_object(shop: Path, tmp_path: Path) -> None:
    result = run(shop, tmp_path / "a.klite", "--json")
    with kafkalite.connect(tmp_path / "a.klite", create=False) as copy:
        assert copy.check().ok
    said = json.loads(result.stdout)
    assert said == {"path": str(tmp_path / "a.klite"), "segments": 1, "bytes": said["bytes"]}
    assert said["bytes"] > 100
    checked = json.loads(run(shop, tmp_path / "b.klite", "--json", "--check").stdout)
    assert checked == said | {"path": str(tmp_path / "b.klite"), "checked_records": 6}  # three are facts


def test_an_existing_target_fails_with_one_line(shop: Path, tmp_path: Path) -> None:
    (tmp_path / "there.klite").write_text("not yours")
    result = run(shop, tmp_path / "there.klite")
    assert result.exit_code == 1
    assert result.stdout == ""
    assert result.stderr.startswith("kafkalite: ")
    assert "never overwrites anything" in result.stderr
    assert result.stderr.count("\n") == 1
    assert (tmp_path / "there.klite").read_text() == "not yours"


def test_a_missing_store_creates_no_backup(tmp_path: Path) -> None:
    result = run(tmp_path / "nothing.klite", tmp_path / "copy.klite")
    assert result.exit_code == 1
    assert "there is no store" in result.stderr
    assert list(tmp_path.iterdir()) == []


def test_check_fails_when_the_store_was_damaged(shop: Path, tmp_path: Path) -> None:
    frame = kit.frames_of(shop, kit.LOG)[0]
    kit.flip(shop, frame.position + 80)
    assert run(shop, tmp_path / "unchecked.klite").exit_code == 0
    result = run(shop, tmp_path / "checked.klite", "--check")
    assert result.exit_code == 1
    assert "damage" in result.stderr


def test_source_and_target_are_required(shop: Path) -> None:
    result = run(shop)
    assert result.exit_code == 2
    assert "TARGET" in result.stderr


def test_a_backup_that_has_advanced_needs_take_over_once(shop: Path, tmp_path: Path) -> None:
    url = (tmp_path / "bucket").as_uri()
    run(shop, url)
    copy = restore(url, tmp_path / "copy.klite").path
    with kafkalite.connect(shop) as store:
        store.topic("later").append(b"4")
    run(shop, url)

    refused = run(copy, url)
    told = run(copy, url, "--take-over")
    continued = run(copy, url)

    assert refused.exit_code == 1
    assert "--take-over" in refused.stderr
    assert told.exit_code == 0
    assert continued.exit_code == 0


def test_take_over_needs_a_url(shop: Path, tmp_path: Path) -> None:
    result = run(shop, tmp_path / "copy.klite", "--take-over")

    assert result.exit_code == 2
    assert "--take-over" in result.stderr
