"""Soak tests that extend `tests/integration/faults/test_state_machine.py`."""

from typing import Final

import hypothesis
import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from tests.integration.faults.state_machine_kit import PLACES, QUIET, machine_of
from tests.kit import budget

FAULT_CLASS: Final = "process crashes"
pytestmark = pytest.mark.usefixtures("scratch")


def test_long_state_machine_run(seed: int) -> None:
    """Round after round, each with a seed of its own."""
    for number in budget.rounds(8):
        round_seed = seed + number
        layout, durability = PLACES[round_seed % len(PLACES)]
        print(f"round {number}: {layout}, {durability}, hypothesis seed {round_seed}")
        machine = hypothesis.seed(round_seed)(machine_of(layout, durability))
        run_state_machine_as_test(machine, settings=settings(QUIET, max_examples=40, stateful_step_count=60))
