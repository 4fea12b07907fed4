"""The fixtures of `tests/unit/network/client`."""

from tests.unit.network.client.conftest import cluster, plain, plain_server, served, server

__all__ = ["cluster", "plain", "plain_server", "served", "server"]
