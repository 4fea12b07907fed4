"""Soak tests that extend `tests/unit/storage/test_model.py`."""

import pytest
from hypothesis import settings

from tests.kit import LONG_SECONDS
from tests.unit.storage.model_kit import StoreMachine, _run


@pytest.mark.parametrize("durability", ["commit", "none"])
@pytest.mark.parametrize("layout", ["file", "directory"])
def test_long_model_run(layout: str, durability: str) -> None:
    machine = type("Machine", (StoreMachine,), {"layout": layout, "durability": durability})
    _run(machine, settings(max_examples=round(3 * LONG_SECONDS), stateful_step_count=60))
