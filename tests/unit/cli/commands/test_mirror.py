"""`kafkalite mirror`: its output and exit status."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner

import kafkalite
from kafkalite.cli import cli
from tests.unit.cli.commands.mirror_kit import shop

__all__ = ["shop"]  # fixtures


def values(path: Path, topic: str) -> list[bytes | None]:
    with kafkalite.connect(path, create=False) as store:
        assert store.check().ok
        return [record.value for record in store.topic(topic, create=False).read()]


def test_once_copies_the_chosen_topics_and_ends(shop: Path, tmp_path: Path) -> None:
    copy = tmp_path / "copy.klite"
    result = CliRunner().invoke(cli, ["mirror", str(shop), str(copy), "--once", "-x", "users"])
    assert result.exit_code == 0
    assert result.stdout == ""
    assert result.stderr == f"3 records copied to {copy}\n"
    assert values(copy, "orders") == [b"1", b"2", b"3"]
    with kafkalite.connect(copy) as store:
        assert "users" not in store.topics()


def test_topics_are_renamed_and_settings_follow_on_request(shop: Path, tmp_path: Path) -> None:
    copy = tmp_path / "copy.klite"
    command = ["mirror", str(shop), str(copy), "--once", "--rename", "users=people", "--prefix", "a.", "--name", "a"]
    with kafkalite.connect(copy) as store:
        people = store.topic("people", retention_ms=10**12)
        for flags, retention_ms in (([], 10**12), (["--sync-settings"], -1)):
            assert CliRunner().invoke(cli, [*command, *flags]).exit_code == 0
            assert people.settings["retention_ms"] == retention_ms
    assert values(copy, "a.orders") == [b"1", b"2", b"3"]
    assert values(copy, "people") == [b"alice"]
    for rename in ("orders", "orders=", "users=other"):
        assert CliRunner().invoke(cli, [*command, "--rename", rename]).exit_code == 2


def test_errors_are_one_line(shop: Path) -> None:
    result = CliRunner().invoke(cli, ["mirror", str(shop), str(shop)])
    assert result.exit_code == 1
    assert re.match(r"kafkalite: .*same store", result.stderr)


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [("sasl.username=alice", 1, "unknown store setting 'sasl.username'"), ("alice", 2, "line 3 is not NAME=VALUE")],
)
def test_settings_of_a_connection_come_from_a_file(
    shop: Path, tmp_path: Path, line: str, status: int, message: str
) -> None:
    (tmp_path / "client.properties").write_text(f"# a login\n\n{line}\n")
    options = ["--to-config", f"{tmp_path}/client.properties"]
    result = CliRunner().invoke(cli, ["mirror", str(shop), f"{tmp_path}/copy", *options])
    assert result.exit_code == status
    assert message in " ".join(result.stderr.split())
