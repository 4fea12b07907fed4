"""A system call fails at each step of each operation, once or permanently.

The caller gets an error that says what happened, and acknowledged records survive. Once the fault is removed, the same
engine works again. After a failed flush, it rewrites the affected bytes before it acknowledges anything that depends
on them. The store is verified through that engine, and again after reopening.
"""

import contextlib
import errno
import gc
import os
from pathlib import Path

import pytest

from kafkalite.errors import KafkaliteError
from tests.integration.faults.errors_kit import sweep
from tests.integration.faults.operations import Work
from tests.integration.faults.steps_kit import each_case, each_layout
from tests.integration.faults.world import Tasks, World
from tests.kit.faults import (
    Injector,
    Kind,
    failing,
    no_descriptor,
    short,
    short_then,
)
from tests.kit.ledger import LEDGER

FAULT_CLASS = "system errors"


def is_last_of_opening(name: str) -> bool:
    """Whether a step opens the folder `run`; what happens when that fails has a test of its own."""
    return name.startswith("open ") and name.endswith("run")


FOR_A_WHILE = [
    kind(lasting=lasting)
    for lasting in (False, True)
    for kind in (
        lambda lasting: failing(errno.EIO, lasting=lasting, fails_reads=not lasting),
        lambda lasting: failing(errno.ENOSPC, lasting=lasting),
        lambda lasting: failing(errno.EDQUOT, lasting=lasting),
        lambda lasting: no_descriptor(lasting=lasting),
        lambda lasting: short(lasting=lasting),
        lambda lasting: short_then(errno.ENOSPC, lasting=lasting),
    )
]


@pytest.mark.gate
@each_case
@each_layout
def test_an_error_at_every_step(work: Work, durability: str, layout: str, scratch: Path, tasks: Tasks) -> None:
    for number, kind in enumerate(FOR_A_WHILE):
        folder = scratch / str(number)
        folder.mkdir()
        world = World(folder, layout, durability, tasks)
        sweep(world, work, kind, f"{work.name}/{layout}/{durability}")
        world.end()
    gc.collect()
    assert [name for name in open_files() if name.startswith(str(scratch))] == []


def open_files() -> list[str]:
    """What this process has open: an error must not leave a descriptor behind."""
    targets = []
    for fd in list(Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(FileNotFoundError):  # the one by which the folder is listed
            targets.append(str(fd.readlink()))
    return targets


@each_layout
@pytest.mark.parametrize("code", [errno.EMFILE, errno.EIO])
def test_an_opening_that_fails_at_its_last_step_leaves_nothing_behind(
    layout: str, code: int, scratch: Path, tasks: Tasks
) -> None:
    world = World(scratch, layout, "commit", tasks)
    kind = Kind("the last step", is_last_of_opening, code, fails_reads=True)
    with Injector(kind, 1) as fault, pytest.raises(KafkaliteError, match=os.strerror(code)):
        world.open()
    assert fault.struck
    LEDGER.fault(f"open/{layout}", fault.struck, kind.name)
    world.end()
    gc.collect()
    assert [name for name in open_files() if name.startswith(str(scratch))] == []
