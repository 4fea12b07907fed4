"""A served store, and a connection to it."""

from collections.abc import Callable, Iterator

import pytest

import kafkalite


@pytest.fixture
def served(open_store: Callable[..., kafkalite.Store]) -> kafkalite.Store:
    return open_store(":memory:")


@pytest.fixture
def server(served: kafkalite.Store) -> Iterator[kafkalite.Server]:
    with kafkalite.serve(served, port=0) as running:
        yield running


@pytest.fixture
def cluster(server: kafkalite.Server) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(f"kafka://{server.bootstrap}") as found:
        yield found
