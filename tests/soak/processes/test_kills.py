"""Soak tests that extend `tests/integration/processes/test_kills.py`."""

from pathlib import Path

import pytest

from tests.integration.processes.conftest import Fork
from tests.integration.processes.kills_kit import KILLS, hunt
from tests.kit import LONG_SECONDS
from tests.kit.forks import Board


@pytest.mark.parametrize("durability", ["commit", "interval", "none"])
def test_writers_killed_for_a_long_time(
    fork: Fork, board: Board, place: Path, tmp_path: Path, durability: str, seed: int
) -> None:
    hunt(fork, board, place, tmp_path, durability=durability, seed=seed, kills=round(LONG_SECONDS / 4 * KILLS))
