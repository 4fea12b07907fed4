"""Integration tests that extend `tests/unit/cli/commands/test_group.py`."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite
from tests.unit.cli.conftest import Run

DIES = """
import os, signal, sys
import kafkalite
with kafkalite.connect(sys.argv[1]) as store, store.consumer_group("billing", "orders") as group:
    records = group.records(until="end")
    next(records), next(records)
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.parametrize("is_open_elsewhere", [True, False])
def test_a_killed_member_is_removed_and_its_offsets_stay(run: Run, orders: Path, *, is_open_elsewhere: bool) -> None:
    store = kafkalite.connect(orders) if is_open_elsewhere else None
    subprocess.run([sys.executable, "-c", DIES, str(orders)], check=False, timeout=60)
    if store is not None:
        store.close()
    assert run("group", "seek", "-s", orders, "billing", "-t", "orders", "-p", "1", "-o", "2").exit_code == 0
    described = json.loads(run("group", "list", orders, "--json").stdout)
    assert described["state"] == "Empty"
    assert described["members"] == 0
