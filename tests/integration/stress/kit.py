"""A fixture that makes the stress tests cross the boundaries between chunks."""

import pytest

from kafkalite.formats.tables import chunk


@pytest.fixture
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a statement commit every few records, so that it can be stopped while it is behind."""
    monkeypatch.setattr(chunk, "CHUNK_RECORDS", 5)
