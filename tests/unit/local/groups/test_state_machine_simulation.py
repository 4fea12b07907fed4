"""Random groups: one owner per partition after every event, convergence after faults, and bugs that are detected."""

from tests.unit.local.groups.simulation import World
from tests.unit.local.groups.state_machine_simulation_kit import EVENTS, SEEDS


def test_random_events_leave_each_partition_with_one_owner() -> None:
    for seed in SEEDS[:15]:
        World(seed).run(EVENTS)


def test_target_computed_before_an_unnoticed_topic_deletion_is_installed() -> None:
    World(99016857117).run(EVENTS * 4)


# Canaries: each breaks one rule of the group
