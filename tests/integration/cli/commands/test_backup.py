"""Integration tests that extend `tests/unit/cli/commands/test_backup.py`."""

import sys
from pathlib import Path

import kafkalite
from tests.kit.procs import Child
from tests.unit.cli.commands.kit import shop

__all__ = ["shop"]  # fixtures


def test_a_store_in_use_is_copied_as_it_is(shop: Path, tmp_path: Path) -> None:
    with kafkalite.connect(shop) as store:
        store.topic("orders").append(b"4")
        child = Child([sys.executable, "-m", "kafkalite", "backup", str(shop), str(tmp_path / "copy.klite")])
        with child:
            child.succeed()
        assert store.check().ok
    with kafkalite.connect(tmp_path / "copy.klite", create=False) as copy:
        assert sum(copy.topic("orders").end_offsets().values()) == 4
        assert copy.check().ok
