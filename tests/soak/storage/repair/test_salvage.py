"""Soak tests that extend `tests/unit/storage/repair/test_salvage.py`."""

from pathlib import Path

from tests.kit import budget
from tests.unit.storage.repair.salvage_kit import Twin, go_through, twin

__all__ = ["twin"]  # fixtures


def test_after_much_random_damage_every_undamaged_batch_is_in_its_place(twin: Twin, tmp_path: Path, seed: int) -> None:
    go_through(twin, tmp_path, seed, budget.rounds(4, at_least=10))
