"""Soak tests that extend `tests/integration/processes/test_groups.py`."""

import random
from pathlib import Path

from tests.integration.processes.conftest import Fork
from tests.integration.processes.groups_kit import run_turmoil
from tests.kit import budget
from tests.kit.forks import Board


def test_members_come_and_go_for_long(fork: Fork, board: Board, scratch: Path, seed: int) -> None:
    run_turmoil(fork, board, scratch, random.Random(seed), budget.rounds(6, at_least=15), 0.3)
