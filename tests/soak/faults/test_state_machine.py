"""Soak tests that extend `tests/integration/faults/test_state_machine.py`."""

import time
from typing import Final

import hypothesis
import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from tests.integration.faults.state_machine_kit import PLACES, QUIET, machine_of
from tests.kit import LONG_SECONDS

FAULT_CLASS: Final = "process crashes"
pytestmark = pytest.mark.usefixtures("scratch")


def test_long_state_machine_run(seed: int) -> None:
    """Round after round, each with a seed of its own."""
    end = time.monotonic() + LONG_SECONDS
    rounds = 0
    while rounds < len(PLACES) or time.monotonic() < end:
        layout, durability = PLACES[rounds % len(PLACES)]
        print(f"round {rounds}: {layout}, {durability}, hypothesis seed {seed + rounds}")
        machine = hypothesis.seed(seed + rounds)(machine_of(layout, durability))
        run_state_machine_as_test(machine, settings=settings(QUIET, max_examples=40, stateful_step_count=60))
        rounds += 1
