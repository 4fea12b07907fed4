"""The fixtures of `tests/system/faults`."""

from tests.system.faults.conftest import scratch, tasks

__all__ = ["scratch", "tasks"]
