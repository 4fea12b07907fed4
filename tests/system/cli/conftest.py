"""The fixtures of `tests/default/cli`."""

from tests.default.cli.conftest import layout_path, orders, path, run

__all__ = ["layout_path", "orders", "path", "run"]
