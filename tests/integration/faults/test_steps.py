"""A simulated process crash at each step of each operation.

The engine is abandoned in the state that a killed process leaves, and the store is reopened. Acknowledged commits must
be present, others must be complete or absent, and the check must find no problem.
`tests/integration/processes/test_steps.py` sends a real SIGKILL at each step of the longer operations.
"""

from pathlib import Path

import pytest

from tests.integration.faults.operations import Work
from tests.integration.faults.steps_kit import each_case, each_layout, sweep
from tests.integration.faults.world import Tasks, World
from tests.kit.faults import crash, torn

FAULT_CLASS = "process crashes"


@pytest.mark.gate
@each_case
@each_layout
def test_crash_at_every_step(work: Work, durability: str, layout: str, scratch: Path, tasks: Tasks) -> None:
    for kind in (crash(), torn()):
        world = World(scratch / kind.name, layout, durability, tasks)
        world.folder.mkdir()
        count = sweep(world, work, kind, f"{work.name}/{layout}/{durability}")
        world.end()
        assert count >= 1 or kind.is_short
