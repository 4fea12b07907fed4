"""A forked child neither uses nor closes the databases that its parent keeps for queries."""

import os
import subprocess
import sys

import pytest

pytest.importorskip("duckdb")

PROGRAM = """
import os, sys, kafkalite

def total():
    with kafkalite.connect(sys.argv[1]) as store:
        store.topic("orders", value=kafkalite.JSON).append({"amount": 1})
        print(*next(store.sql("SELECT sum(amount) FROM orders, range(1000000)")), flush=True)

total()
if os.fork() == 0:
    for _ in range(3):
        total()
    sys.exit(0)

assert os.wait()[1] == 0
total()
"""


@pytest.mark.full
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_parent_and_child_query_and_exit(tmp_path):
    command = [sys.executable, "-W", "ignore", "-c", PROGRAM, tmp_path / "shop.klite"]

    output = subprocess.check_output(command, text=True, timeout=60)

    assert output.split() == ["1000000", "2000000", "3000000", "4000000", "5000000"]
