"""The fixtures of `tests/default/contract`."""

from tests.default.contract.conftest import broker, store, target

__all__ = ["broker", "store", "target"]
