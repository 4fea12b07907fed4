"""Soak tests that extend `tests/integration/processes/test_close_anywhere.py`."""

import random
from pathlib import Path

import pytest

from tests.integration.processes.close_anywhere_kit import Program, close_at_each, copy, iterate, produce, share
from tests.kit import LONG_SECONDS


@pytest.mark.parametrize("program", [iterate, copy, share, produce])
def test_close_at_every_line(tmp_path: Path, program: Program, seed: int) -> None:
    """Every line if KAFKALITE_LONG_SECONDS is at least 120, otherwise a random share of them."""
    draw = random.Random(seed)
    close_at_each(program, tmp_path / "s.klite", lambda _: 120 * draw.random() < LONG_SECONDS)
