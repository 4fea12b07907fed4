"""Integration tests that extend `tests/unit/cli/commands/test_mirror.py`."""

import signal
from pathlib import Path

import kafkalite
from tests.kit import procs
from tests.unit.cli.commands.mirror_kit import shop

__all__ = ["shop"]  # fixtures


def test_a_signal_stops_the_mirror(shop: Path, tmp_path: Path) -> None:
    code = "from kafkalite.__main__ import main; main()"
    with kafkalite.connect(tmp_path / "copy.klite") as copy:
        users = copy.topic("users").read(until=None)
        with procs.python(code, "mirror", shop, copy.path) as child:
            assert next(users).value == b"alice"
            child.signal(signal.SIGTERM)
            child.succeed()
        (line,) = child.complaints
        assert line.endswith(f"copied to {copy.path}")
        assert copy.check().ok
