"""Soak tests that extend `tests/unit/local/groups/test_state_machine_simulation.py`."""

from tests.kit import budget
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
    for number in budget.rounds(5, at_least=3):
        print(f"group simulation: seed {seed + number}")
        World(seed + number).run(EVENTS * 4)
