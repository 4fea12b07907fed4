"""The fixtures of `tests/default/aio`."""

from tests.default.aio.conftest import path

__all__ = ["path"]
