"""A crash of the process at each step of each operation, in process.

The engine is let go as a killed process leaves it, opened again, and held to its promises: what was acknowledged is
there, what was not is there whole or not at all, and the check finds nothing. (A real SIGKILL at each step of the
longer operations is in tests/integration/processes/test_steps.py.)
"""

from pathlib import Path

import pytest

from tests.integration.faults.operations import Work
from tests.integration.faults.steps_kit import each_case, each_layout, sweep
from tests.integration.faults.world import Tasks, World
from tests.kit.faults import crash, torn

FAULT_CLASS = "process crashes"


@pytest.mark.matrix
@each_case
@each_layout
def test_crash_at_every_step(work: Work, durability: str, layout: str, scratch: Path, tasks: Tasks) -> None:
    for kind in (crash(), torn()):
        world = World(scratch / kind.name, layout, durability, tasks)
        world.folder.mkdir()
        count = sweep(world, work, kind, f"{work.name}/{layout}/{durability}")
        world.end()
        assert count >= 1 or kind.is_short
