"""System tests that extend `tests/default/storage/maintenance/test_vacuum.py`."""

from pathlib import Path

import pytest

import kafkalite
from tests.default.storage.kit import Fault, Killed
from tests.default.storage.maintenance.test_vacuum import make, prove


@pytest.mark.full
def test_a_vacuum_may_be_killed_at_every_step(tmp_path: Path) -> None:
    step, is_killed = 0, True
    while is_killed:
        step += 1
        path = tmp_path / f"{step}.klite"
        make(path)
        try:
            with Fault(step):
                kafkalite.vacuum(path)
            is_killed = False
        except Killed:
            pass
        prove(path)
        kafkalite.vacuum(path)
        prove(path)
        assert not list(tmp_path.glob("*.replaced*"))
        for one in tmp_path.glob(f"{step}.klite*"):
            if one.is_file():
                one.unlink()
    assert step > 20
