"""Injects a fault at each fault point of an operation, one at a time."""

from collections.abc import Iterator

import pytest

from tests.integration.faults.operations import CASES, Work
from tests.integration.faults.world import World
from tests.kit.faults import Crash, Injector, Kind
from tests.kit.ledger import LEDGER

MAX_STEPS = 2000
each_case = pytest.mark.parametrize(
    ("work", "durability"), CASES, ids=[f"{work.name}-{level}" for work, level in CASES]
)
each_layout = pytest.mark.parametrize("layout", ["directory", "file"])


def thinning(whole: int) -> Iterator[int]:
    """1, 2, 3, … up to `whole`, then further and further apart: long runs of one step, as a scan is, are sampled."""
    at = 1
    while at < MAX_STEPS:
        yield at
        at += 1 + at // whole
    raise AssertionError(f"it did not run through in {MAX_STEPS} steps")


def sweep(world: World, work: Work, kind: Kind, name: str) -> int:
    """Crash at step 1, 2, … until the work runs through; how many crashes there were."""
    count = 0
    for at in thinning(MAX_STEPS):
        work.prepare(world)
        with Injector(kind, at) as fault:
            try:
                work.act(world)
                world.tasks.run()
            except Crash:
                assert fault.struck
        if fault.struck is None:
            break
        LEDGER.fault(name, f"{at} {fault.struck}", kind.name)
        world.crash()
        world.verify_store()
        world.renew()
        count += 1
    return count
