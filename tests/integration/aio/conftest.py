"""The fixtures of `tests/unit/aio`."""

from tests.unit.aio.conftest import path

__all__ = ["path"]
