"""A served store, and connections to it. The ports are reserved, because tests stop and restart the servers."""

from collections.abc import Callable, Iterator

import pytest

import kafkalite
from tests.kit.plain_server import without_extensions
from tests.kit.ports import reserve_port


@pytest.fixture
def served(open_store: Callable[..., kafkalite.Store]) -> kafkalite.Store:
    return open_store(":memory:")


@pytest.fixture
def server(served: kafkalite.Store) -> Iterator[kafkalite.Server]:
    with kafkalite.serve(served, port=reserve_port()) as running:
        yield running


@pytest.fixture
def cluster(server: kafkalite.Server) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(f"kafka://{server.bootstrap}") as remote_store:
        yield remote_store


@pytest.fixture
def plain_server(served: kafkalite.Store) -> Iterator[kafkalite.Server]:
    """A server that clients treat as Apache Kafka."""
    with without_extensions():
        running = kafkalite.serve(served, port=reserve_port())
    with running:
        yield running


@pytest.fixture
def plain(plain_server: kafkalite.Server) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(f"kafka://{plain_server.bootstrap}") as remote_store:
        yield remote_store
