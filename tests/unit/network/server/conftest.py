"""A served store, and a client that speaks Kafka's protocol."""

from collections.abc import Callable, Iterator

import pytest

import kafkalite
from kafkalite.network.server.server import Server, serve
from tests.kit.wire_client import WireClient

pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")


@pytest.fixture
def store(open_store: Callable[..., kafkalite.Store]) -> kafkalite.Store:
    return open_store(":memory:")


@pytest.fixture
def server(store: kafkalite.Store) -> Iterator[Server]:
    with serve(store, port=0) as running:
        yield running


@pytest.fixture
def client(server: Server) -> Iterator[WireClient]:
    with WireClient(server.host, server.port) as connected:
        yield connected
