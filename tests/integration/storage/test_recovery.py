"""Integration tests that extend `tests/unit/storage/test_recovery.py`."""

from pathlib import Path

import kafkalite
from tests.unit.storage.kit import (
    Fault,
    Killed,
    abandon,
    abandon_at,
    copied,
)
from tests.unit.storage.recovery_kit import NAMES, _new_boot, crashed, recovered

__all__ = ["_new_boot"]  # fixtures


def test_repeatedly_interrupted_recovery_completes(path: Path, tmp_path: Path) -> None:
    crashed(path)
    place = copied(path, tmp_path, "copy")
    for at in range(1, 100):
        try:
            with Fault(at, Killed):
                store = kafkalite.connect(place)
        except Killed:
            abandon_at(place)
        else:
            abandon(store)
            break
    assert recovered(place) == NAMES
