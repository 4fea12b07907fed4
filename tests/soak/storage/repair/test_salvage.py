"""Soak tests that extend `tests/default/storage/repair/test_salvage.py`."""

from pathlib import Path

from tests.default.storage.repair.test_salvage import Twin, go_through, twin
from tests.kit import LONG_SECONDS

__all__ = ["twin"]  # fixtures


def test_after_much_random_damage_every_undamaged_batch_is_in_its_place(twin: Twin, tmp_path: Path, seed: int) -> None:
    go_through(twin, tmp_path, seed, round(10 * LONG_SECONDS))
