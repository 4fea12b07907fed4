"""The location of the store in the tests of statistics."""

from pathlib import Path

import pytest


@pytest.fixture(params=["s.klite", "s"])
def path(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return tmp_path / str(request.param)
