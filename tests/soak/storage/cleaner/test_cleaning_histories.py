"""Soak tests that extend `tests/unit/storage/cleaner/test_cleaning_histories.py`."""

from pathlib import Path

import pytest

from tests.kit import LONG_SECONDS
from tests.unit.storage.cleaner.cleaning_histories_kit import small_segments, tell

__all__ = ["small_segments"]  # fixtures


def test_cleaned_stores_match_the_model_for_many_histories(
    path: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for seed in range(100, 100 + round(LONG_SECONDS)):
        tell(path.with_stem(f"s{seed}"), seed, monkeypatch, 100)
