"""The fixtures of `tests/unit/cli`."""

from tests.unit.cli.conftest import layout_path, orders, path, run

__all__ = ["layout_path", "orders", "path", "run"]
