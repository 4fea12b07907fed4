"""A fixture for a store's path. After the test, the store must pass `check`, and its threads must have exited."""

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
