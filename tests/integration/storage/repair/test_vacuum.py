"""Integration tests that extend `tests/unit/storage/repair/test_vacuum.py`."""

import contextlib
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from tests.integration.storage.repair.kit import broken
from tests.unit.storage.kit import Fault, Killed
from tests.unit.storage.repair.vacuum_kit import make, verify_store


@pytest.mark.full
@pytest.mark.parametrize("error", [Killed, broken])
def test_a_vacuum_may_be_killed_or_fail_at_every_step(tmp_path: Path, error: Callable[[], BaseException]) -> None:
    step = 0
    is_struck = True
    while is_struck:
        step += 1
        path = tmp_path / f"{step}.klite"
        make(path)
        with contextlib.suppress(Killed, OSError, kafkalite.KafkaliteError), Fault(step, error) as fault:
            kafkalite.vacuum(path)
        is_struck = len(fault.fault_points) >= step
        verify_store(path)
        kafkalite.vacuum(path)
        verify_store(path)
        assert not list(tmp_path.glob("*.replac*"))
        for entry in tmp_path.glob(f"{step}.klite*"):
            if entry.is_file():
                entry.unlink()
    assert step > 20
