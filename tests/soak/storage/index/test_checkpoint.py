"""Soak tests that extend `tests/unit/storage/index/test_checkpoint.py`."""

from pathlib import Path

import pytest

from tests.kit import budget
from tests.unit.storage.index.checkpoint_kit import Recoveries, recoveries
from tests.unit.storage.index.history_kit import recover_after_histories

__all__ = ["recoveries"]  # fixtures


def test_recovery_restores_the_store_after_any_history(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries, seed: int
) -> None:
    recover_after_histories(path, monkeypatch, seed, budget.rounds(10, at_least=40))

    assert recoveries.count(True) > len(recoveries) * 3 // 4
