"""Model-based test: a store behaves like a dictionary of lists.

All records survive closing the store, a killed process, a reboot, and the loss of the index.
"""

import pytest
from hypothesis import settings

from tests.unit.storage.model_kit import StoreMachine, _run


@pytest.mark.parametrize("durability", ["commit", "interval", "none"])
@pytest.mark.parametrize("layout", ["file", "directory", "memory"])
def test_store_matches_the_model(layout: str, durability: str) -> None:
    machine = type("Machine", (StoreMachine,), {"layout": layout, "durability": durability})
    _run(machine, settings(max_examples=12, stateful_step_count=30))
