"""The fixtures of `tests/unit/network/server`."""

from tests.unit.network.server.conftest import client, server, store

__all__ = ["client", "server", "store"]
