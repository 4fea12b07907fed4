"""The fixtures of `tests/integration/faults`."""

from tests.integration.faults.conftest import scratch, tasks

__all__ = ["scratch", "tasks"]
