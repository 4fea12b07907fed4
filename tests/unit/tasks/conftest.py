"""An application on a temporary store."""

from collections.abc import Iterator

import pytest

import kafkalite
from kafkalite.tasks import Tasks


@pytest.fixture
def app(kafkalite_store: kafkalite.Store) -> Iterator[Tasks]:
    tasks = Tasks(kafkalite_store.path, queues=["mail"])
    yield tasks
    tasks.close()
