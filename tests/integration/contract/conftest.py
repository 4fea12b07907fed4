"""The fixtures of `tests/unit/contract`."""

from tests.unit.contract.conftest import connect, pytest_itemcollected, served_store, store, target

__all__ = ["connect", "pytest_itemcollected", "served_store", "store", "target"]
