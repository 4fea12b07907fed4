"""Soak tests that extend `tests/unit/local/groups/test_state_machine_simulation.py`."""

import time

from tests.kit import LONG_SECONDS
from tests.unit.local.groups.simulation import EVERY_ENTRY, World
from tests.unit.local.groups.state_machine_simulation_kit import EVENTS, SEEDS


def test_random_events_reach_every_transition() -> None:
    """The table allows nothing that cannot happen."""
    seen = set()
    refused = 0
    for seed in SEEDS:
        world = World(seed)
        world.run(EVENTS)
        seen |= world.seen
        refused += world.refused
    assert seen == EVERY_ENTRY, f"never taken: {sorted(map(str, EVERY_ENTRY - seen))}"
    assert refused > len(SEEDS)


def test_long_simulation(seed: int) -> None:
    """KAFKALITE_LONG_SECONDS says for how long."""
    end = time.monotonic() + LONG_SECONDS
    while time.monotonic() < end:
        seed += 1
        print(f"group simulation: seed {seed}")
        World(seed).run(EVENTS * 4)
