"""Integration tests that extend `tests/unit/storage/cleaner/test_compaction.py`."""

from pathlib import Path

import pytest

from kafkalite.storage.cleaner import compaction
from tests.unit.storage.cleaner.compaction_kit import compacted_until, killed_at


@pytest.mark.full
def test_a_compaction_may_be_killed_at_every_step(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "ROWS_PER_COMMIT", 20)
    for step in range(1, len(compacted_until(path, 0)[0]) + 1):
        killed_at(path, tmp_path, step, monkeypatch)
