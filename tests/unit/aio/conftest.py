"""A place for a store that is proved sound when the test is over, and must have left nothing behind."""

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from tests.kit.manual_clock import until
from tests.unit.aio.kit import ours


@pytest.fixture
def path(tmp_path: Path) -> Iterator[Path]:
    place = tmp_path / "store.klite"
    yield place
    until(lambda: ours() == [], "the threads of the closed store have ended")
    assert threading.main_thread() is threading.current_thread()
    with kafkalite.connect(place) as store:
        assert store.check().ok
