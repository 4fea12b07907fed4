"""Soak tests that extend `tests/integration/processes/test_kills.py`."""

from pathlib import Path

import pytest

from tests.integration.processes.conftest import Fork
from tests.integration.processes.kills_kit import KILLS, hunt
from tests.kit import budget
from tests.kit.forks import Board


@pytest.mark.parametrize("durability", ["commit", "interval", "none"])
def test_writers_killed_for_a_long_time(
    fork: Fork, board: Board, place: Path, tmp_path: Path, durability: str, seed: int
) -> None:
    rounds = budget.rounds(3, at_least=KILLS)
    hunt(fork, board, place, tmp_path, durability=durability, seed=seed, rounds=rounds)
