"""The fixtures of `tests/default/server`."""

from tests.default.server.conftest import client, server, store

__all__ = ["client", "server", "store"]
