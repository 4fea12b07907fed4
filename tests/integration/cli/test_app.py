"""Integration tests that extend `tests/unit/cli/test_app.py`."""

import subprocess
import sys


def test_command_is_imported_when_it_is_used() -> None:
    program = (
        "import sys; from kafkalite.cli import cli; cli(['completion', 'bash'], standalone_mode=False);"
        "print(sorted(name for name in sys.modules if name.startswith('kafkalite.cli.')), file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60)
    names = ("app", "command", "commands", "commands.completion", "output")
    assert done.stderr == f"{[f'kafkalite.cli.{name}' for name in names]}\n"
