"""Soak tests that extend `tests/unit/storage/cleaner/test_cleaning_histories.py`."""

from pathlib import Path

import pytest

from tests.kit import budget
from tests.unit.storage.cleaner.cleaning_histories_kit import small_segments, tell

__all__ = ["small_segments"]  # fixtures


def test_cleaned_stores_match_the_model_for_many_histories(
    path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    for number in budget.rounds(8, at_least=3):
        print(f"history of seed {seed + number}")
        tell(path.with_stem(f"s{number}"), seed + number, monkeypatch, 100)
