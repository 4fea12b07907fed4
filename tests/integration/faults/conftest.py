"""Fixtures of the fault tests: an in-memory directory if available, and a manually driven background thread."""

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from kafkalite.local.groups import heartbeat
from kafkalite.system import background
from tests.integration.faults.world import Tasks


@pytest.fixture
def scratch(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder in memory, for what is temporary too: failures are simulated, and the disk has no part in them."""
    memory = Path("/dev/shm")
    path = Path(tempfile.mkdtemp(prefix="kafkalite-faults-", dir=memory if memory.is_dir() else None))
    monkeypatch.setattr(tempfile, "tempdir", str(path))
    yield path
    shutil.rmtree(path)


@pytest.fixture
def tasks(monkeypatch: pytest.MonkeyPatch) -> Tasks:
    """The background thread does what the test tells it, when the test tells it."""
    manual_tasks = Tasks()
    monkeypatch.setattr(background, "after", manual_tasks.after)
    monkeypatch.setattr(heartbeat, "BackgroundThread", lambda _: manual_tasks)
    return manual_tasks
