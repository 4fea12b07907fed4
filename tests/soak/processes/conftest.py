"""The fixtures of `tests/integration/processes`."""

from tests.integration.processes.conftest import board, fork, place, scratch

__all__ = ["board", "fork", "place", "scratch"]
