"""kafkalite under gevent, whenever the application patches. The scenarios are in `gevent_app.py`."""

import itertools
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite
from tests.kit.power import scratch

APP = Path(__file__).with_name("gevent_app.py")
PATCHED_LAST = "import connect patch"
STARTS = (
    "patch import connect",
    "import patch connect",
    "import connect fork patch",  # gunicorn --preload -k gevent
    "patch import connect fork",  # the same, with an application that patches in its first line
    "import connect patch fork",
    PATCHED_LAST,
)
SCENARIOS = ("writers", "lock_wait", "waits", "heartbeats", "handles", "reopens", "native_threads", "forks", "keys")
# A store that is already open keeps its native locks, and blocks while it waits for another process.
CASES = [
    (start, scenario) for start in STARTS for scenario in SCENARIOS if (start, scenario) != (PATCHED_LAST, "lock_wait")
]

SAMPLE = set(zip(itertools.cycle(STARTS), SCENARIOS))
"""Each start and each scenario at least once."""


@pytest.mark.gate
@pytest.mark.parametrize(
    ("start", "scenario"), [case if case in SAMPLE else pytest.param(*case, marks=pytest.mark.full) for case in CASES]
)
def test_greenlets_run_while_kafkalite_waits(start: str, scenario: str) -> None:
    # The store is in memory, because a flush blocks all greenlets, and on a busy disk it would count as a stall.
    with scratch() as directory:
        command = [sys.executable, str(APP), str(directory), start, scenario]
        done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.returncode == 0, done.stderr
    # Newer Pythons and gevent complain about a fork with threads, but no traceback may pass through kafkalite.
    assert str(Path(kafkalite.__file__).parent) not in done.stderr
