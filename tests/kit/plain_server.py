"""A kafkalite server that does not advertise its extension APIs, so that clients treat it as Apache Kafka."""

import contextlib
from collections.abc import Iterator
from unittest.mock import patch

from kafkalite.network.protocol.apis.commit import COMMIT
from kafkalite.network.server import server
from kafkalite.network.server.apis import ENDPOINTS


@contextlib.contextmanager
def without_extensions() -> Iterator[None]:
    """Servers that are started in this block advertise only Kafka's own APIs."""
    # Commit has the lowest key of the extension APIs.
    kafka_endpoints = {key: endpoint for key, endpoint in ENDPOINTS.items() if key < COMMIT.key}
    with patch.object(server, "ENDPOINTS", kafka_endpoints):
        yield
