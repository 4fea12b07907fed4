"""The fixtures of `tests/default/contract`."""

from tests.default.contract.conftest import (
    broker,
    connect,
    pytest_itemcollected,
    replicated,
    served_store,
    store,
    target,
)

__all__ = ["broker", "connect", "pytest_itemcollected", "replicated", "store", "served_store", "target"]
