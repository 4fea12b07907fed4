"""Integration tests that extend `tests/unit/storage/cleaner/test_cleaner.py`."""

from pathlib import Path

import pytest

from tests.unit.storage.cleaner.cleaner_kit import cleaned_until, cleans_when_told, killed_at

__all__ = ["cleans_when_told"]  # fixtures


@pytest.mark.full
def test_a_cleaner_may_be_killed_at_every_step(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for step in range(1, len(cleaned_until(path, 0)) + 1):
        killed_at(path, tmp_path, step, monkeypatch)
