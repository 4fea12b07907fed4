"""Integration tests that extend `tests/unit/cli/commands/test_log.py`."""

import subprocess
import sys
from pathlib import Path

from kafkalite.storage.journal import segment
from tests.unit.cli.commands.kit import flip, journal_file, positions
from tests.unit.cli.conftest import Run


def killed(path: Path) -> list[int]:
    """A store whose process ended without a word, and where its frames lie."""
    program = (
        "import os, sys, kafkalite; store = kafkalite.connect(sys.argv[1]); topic = store.topic('t');"
        "[topic.append(b'x' * 100) for _ in range(5)]; os._exit(9)"
    )
    subprocess.run([sys.executable, "-c", program, path], check=False, timeout=60)
    return positions(path)


def test_what_follows_the_tail_of_a_killed_store_is_no_damage(run: Run, path: Path) -> None:
    whole = killed(path)
    file, start = journal_file(path, 1)
    with file.open("r+b") as stream:
        stream.seek(start + segment.byte_of(whole[-1]) + 300)
        stream.write(b"klfr a write that was not finished")
    result = run("log", "verify", path)
    assert result.exit_code == 0
    assert result.stderr == ""
    assert positions(path) == whole


def test_damage_before_the_tail_of_a_killed_store_is_reported(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "damaged.klite"  # not proved sound at the end: it is not
    whole = killed(path)
    file, start = journal_file(path, 1)
    flip(file, start + segment.byte_of(whole[2]) + 60)
    result = run("log", "verify", path)
    assert result.exit_code == 1
    assert result.stderr.startswith(f"kafkalite: segment 1, byte {segment.byte_of(whole[2])}: ")
    assert positions(path) == [line for line in whole if line != whole[2]]
