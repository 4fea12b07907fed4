"""Soak tests that extend `tests/integration/processes/test_close_anywhere.py`."""

import random
from pathlib import Path

import pytest

from tests.integration.processes.close_anywhere_kit import Program, close_at, copy, iterate, lines_of, produce, share
from tests.kit import budget


@pytest.mark.parametrize("program", [iterate, copy, share, produce])
def test_close_at_every_line(tmp_path: Path, program: Program, seed: int) -> None:
    """The lines come in random order, until the time is up."""
    path = tmp_path / "s.klite"
    lines = lines_of(program, path)
    assert lines
    random.Random(seed).shuffle(lines)

    for line, _ in zip(lines, budget.rounds(6, at_least=20), strict=False):
        close_at(program, path, line)
