"""`kafkalite vacuum`: what it prints."""

import json
from pathlib import Path

from click.testing import CliRunner

import kafkalite
from kafkalite.cli import cli


def test_the_length_before_and_after_is_printed(tmp_path: Path) -> None:
    path = tmp_path / "shop.klite"
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"1")
    before = path.stat().st_size
    result = CliRunner().invoke(cli, ["vacuum", str(path), "--json"])
    assert result.exit_code == 0
    assert result.stderr == ""
    assert json.loads(result.stdout) == {"bytes_before": before, "bytes_after": path.stat().st_size, "problems": []}
    assert "before" in CliRunner().invoke(cli, ["vacuum", str(path)]).stdout
    with kafkalite.connect(path) as store:
        assert [record.value for record in store.topic("t").read()] == [b"1"]
        assert store.check().ok
