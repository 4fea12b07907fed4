"""A command that has to rebuild a store's index shows the progress on a terminal."""

import io
import sys
from pathlib import Path

import pytest

from kafkalite.cli import cli, styled
from kafkalite.storage.journal.place import resolve


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.real_time
@pytest.mark.parametrize("is_terminal", [True, False])
def test_a_rebuild_has_a_progress_bar(orders: Path, monkeypatch: pytest.MonkeyPatch, is_terminal: bool) -> None:
    resolve(orders).index.unlink()
    screen = Terminal() if is_terminal else io.StringIO()
    monkeypatch.setattr(sys, "stderr", screen)
    monkeypatch.setattr(styled, "SILENT_SECONDS", 0)
    monkeypatch.setenv("TERM", "xterm")
    for name in ("FORCE_COLOR", "TTY_COMPATIBLE", "TTY_INTERACTIVE"):
        monkeypatch.delenv(name, raising=False)

    cli.main(["topic", "list", str(orders)], standalone_mode=False)

    assert ("reading the journal" in screen.getvalue()) == is_terminal
