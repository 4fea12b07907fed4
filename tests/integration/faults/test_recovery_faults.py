"""Faults during recovery, and during the recovery from those faults.

Each case starts after a machine crash: the store was open, the boot ID has changed, and the journal's end is torn or
the index is missing. The first recovery gets a crash or an error at each step in turn. The second gets one too, at a
step that advances with the first. The third must find everything that was acknowledged, and leave a usable store.
"""

import errno
from pathlib import Path

import pytest

from tests.integration.faults.recovery_faults_kit import (
    DAMAGES,
    sweep,
)
from tests.integration.faults.steps_kit import each_layout
from tests.integration.faults.world import Tasks, World
from tests.kit.faults import (
    crash,
    failing,
    no_descriptor,
    short_then,
    torn,
)

FAULT_CLASS = "recovery faults"

KINDS = [
    crash(),
    torn(),
    failing(errno.EIO, lasting=False, fails_reads=True),
    failing(errno.ENOSPC, lasting=False),
    failing(errno.ENOSPC, lasting=True),
    no_descriptor(lasting=False),
    short_then(errno.ENOSPC, lasting=False),
]


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("durability", ["commit", "none"])
@each_layout
def test_a_fault_at_every_step_of_recovery_and_of_the_recovery_after_it(
    damage: str, durability: str, layout: str, scratch: Path, tasks: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    pairs = list(zip(KINDS, [*KINDS[3:], *KINDS[:3]], strict=True))
    for number, kinds in enumerate(pairs if durability == "commit" else pairs[:2]):
        folder = scratch / str(number)
        folder.mkdir()
        world = World(folder, layout, durability, tasks)
        world.open()
        count = sweep(world, DAMAGES[damage], kinds, f"recovery: {damage}/{layout}/{durability}", monkeypatch)
        assert count >= 1
        world.end()
