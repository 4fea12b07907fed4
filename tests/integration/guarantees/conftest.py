"""The fixtures of `tests/unit/guarantees`."""

from tests.unit.guarantees.conftest import connect, owner, site, store, target

__all__ = ["connect", "owner", "site", "store", "target"]
