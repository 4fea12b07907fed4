"""Soak tests that extend `tests/unit/storage/test_model.py`."""

import hypothesis
import pytest
from hypothesis import settings

from tests.kit import budget
from tests.unit.storage.model_kit import StoreMachine, _run


@pytest.mark.parametrize("durability", ["commit", "none"])
@pytest.mark.parametrize("layout", ["file", "directory"])
def test_long_model_run(layout: str, durability: str, seed: int) -> None:
    machine = type("Machine", (StoreMachine,), {"layout": layout, "durability": durability})
    for number in budget.rounds(5):
        seeded_machine = hypothesis.seed(seed + number)(machine)
        _run(seeded_machine, settings(max_examples=15, stateful_step_count=60))
