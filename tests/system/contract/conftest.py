"""The fixtures of `tests/default/contract`."""

from tests.default.contract.conftest import broker, replicated, store, target

__all__ = ["broker", "replicated", "store", "target"]
