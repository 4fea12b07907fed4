"""The fixtures of `tests/system/processes`."""

from tests.system.processes.conftest import board, fork, place, scratch

__all__ = ["board", "fork", "place", "scratch"]
