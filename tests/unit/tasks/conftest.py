"""An application on a temporary store."""

from collections.abc import Iterator

import pytest

import kafkalite
from kafkalite.tasks import Tasks


@pytest.fixture
def app(kafkalite_store: kafkalite.Store) -> Iterator[Tasks]:
    found = Tasks(kafkalite_store.path, queues=["mail"])
    yield found
    found.close()


def pytest_itemcollected(item: pytest.Item) -> None:
    item.add_marker(pytest.mark.slow)
