"""The fixtures of `tests/default/remote`."""

from tests.default.remote.conftest import cluster, served, server

__all__ = ["cluster", "served", "server"]
