"""Random histories of a cleaned store with occasional index rebuilds, compared with a model."""

from pathlib import Path

import pytest

from tests.unit.storage.cleaner.cleaning_histories_kit import small_segments, tell

__all__ = ["small_segments"]  # fixtures


@pytest.mark.parametrize("seed", range(4))
def test_cleaned_store_matches_the_model(path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    tell(path, seed, monkeypatch, 60)
