"""The fixtures of `tests/default/remote`."""

from tests.default.remote.conftest import cluster, plain, plain_server, served, server

__all__ = ["cluster", "plain", "plain_server", "served", "server"]
