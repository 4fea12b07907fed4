"""`kafkalite backup` to a URL, and `kafkalite restore`."""

import json
from pathlib import Path

import pytest

import kafkalite
from tests.kit.manual_clock import ManualClock
from tests.unit.cli.conftest import Run


def test_upload_twice_and_restore_each(run: Run, orders: Path, tmp_path: Path, manual_clock: ManualClock) -> None:
    url = (tmp_path / "bucket").as_uri()
    assert run("backup", orders, url, "--retention", "2d").stdout.split() == ["uploaded", url]
    manual_clock.advance(600)
    with kafkalite.connect(orders) as store:
        assert store.admin.stats().backup_lag_bytes is None
        store.topic("orders").append(b"f")
    assert json.loads(run("backup", orders, url, "--json").stdout) == {"uploaded": url}
    assert "check       ok" in run("restore", url, tmp_path / "old", "--until", "-5m").stdout
    assert json.loads(run("restore", url, tmp_path / "new.klite", "--json").stdout)["generation"] == 1
    for name, values in [("old", b"abcde"), ("new.klite", b"abcdef")]:
        with kafkalite.connect(tmp_path / name, create=False) as store:
            assert b"".join(sorted(record.value for record in store.topic("orders").read())) == values


def test_bad_arguments(run: Run, orders: Path, tmp_path: Path) -> None:
    url = (tmp_path / "bucket").as_uri()
    for arguments, status, text in [
        (["backup", orders, tmp_path / "copy", "--follow"], 2, "need a URL"),
        (["backup", orders, url, "--check"], 2, "needs a path"),
        (["backup", orders, url, "--interval", "soon"], 2, "not a duration"),
        (["backup", orders, "ftp://host/x"], 1, "must begin with s3://"),
        (["serve", orders, "--backup-retention", "1d"], 2, "needs --backup"),
        (["restore", url, tmp_path / "new"], 1, "no complete snapshot"),
        (["restore", url, tmp_path / "new", "--until", "noon"], 2, "not a time"),
    ]:
        result = run(*arguments)
        assert result.exit_code == status, result.stderr
        assert text in result.stderr, result.stderr


def test_the_settings_of_a_file_do_not_prevent_a_backup_to_a_path(run: Run, orders: Path, tmp_path: Path) -> None:
    (tmp_path / "k.toml").write_text('[backup]\nfollow = true\nretention = "30d"\n')
    assert run("backup", orders, tmp_path / "copy.klite", "--config-file", tmp_path / "k.toml").exit_code == 0
    assert run("backup", orders, tmp_path / "other.klite", "--follow").exit_code == 2


def test_a_snapshot_is_recognized_without_the_extra(
    run: Run, orders: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("backup", orders, tmp_path / "backup.klite")
    monkeypatch.setattr("kafkalite.cli.commands.restore.require_extra", pytest.fail)

    done = run("restore", tmp_path / "backup.klite", tmp_path / "new.klite")

    assert done.exit_code == 1
    assert "with cp" in " ".join(done.stderr.split())
