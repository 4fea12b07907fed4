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

HOLDER = """
import os, signal, sys, kafkalite

store = kafkalite.connect(sys.argv[1])
store.topic("numbers", value=kafkalite.JSON).append_many({"x": x} for x in range(30_000))
query, read_count = sys.argv[2], int(sys.argv[3])
result = store.sql(query)
rows = [next(result) for _ in range(read_count)]

for child_queries in (False, True) * 3:
    if os.fork() == 0:
        signal.alarm(30)
        if child_queries:
            with kafkalite.connect(sys.argv[1]) as own_store:
                assert list(own_store.sql("SELECT count(*) FROM numbers")) == [(30_000,)]
        sys.exit(0)
    assert os.wait()[1] == 0
"""

GARBAGE = """
import gc, os, signal, sys

gc.disable()
os.register_at_fork(after_in_child=lambda: (signal.alarm(30), gc.collect()))  # before kafkalite's own hook

import kafkalite

with kafkalite.connect(sys.argv[1]) as store:
    cycle = [store.sql("EXPLAIN SELECT 1"), store.sql("SELECT * FROM duckdb_settings()")]
    cycle.append(cycle)
    del cycle
    if os.fork() == 0:
        os._exit(0)
    assert os.wait()[1] == 0
"""

pytestmark = [pytest.mark.full, pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")]


def test_parent_and_child_query_and_exit(tmp_path):
    command = [sys.executable, "-W", "ignore", "-c", PROGRAM, tmp_path / "shop.klite"]

    output = subprocess.check_output(command, text=True, timeout=60)

    assert output.split() == ["1000000", "2000000", "3000000", "4000000", "5000000"]


@pytest.mark.parametrize(
    ("query", "read_count"),
    [
        ("SELECT x FROM numbers", 1),
        ("SELECT x FROM numbers", 30_000),
        ("EXPLAIN SELECT x FROM numbers", 1),
        ("SELECT x FROM numbers EMIT CHANGES", 1),
    ],
)
def test_a_child_exits_while_its_parent_holds_a_result(tmp_path, query, read_count):
    command = [sys.executable, "-W", "ignore", "-c", HOLDER, tmp_path / "shop.klite", query, str(read_count)]

    assert subprocess.run(command, timeout=100, check=False).returncode == 0


def test_a_child_survives_collecting_a_result_that_its_parent_dropped(tmp_path):
    command = [sys.executable, "-W", "ignore", "-c", GARBAGE, tmp_path / "shop.klite"]

    assert subprocess.run(command, timeout=100, check=False).returncode == 0
