"""A fixture that makes streaming queries read few records at a time."""

import pytest

from kafkalite.formats.tables import chunk


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunk, "CHUNK_RECORDS", 5)
