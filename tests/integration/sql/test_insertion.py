"""Integration tests that extend `tests/unit/sql/test_insertion.py`."""

import random
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

import kafkalite
from tests.kit import budget

pytest.importorskip("duckdb")

from tests.unit.sql.kit import LARGE, TOTALS, catch_up, latest

pytestmark = pytest.mark.store("memory")


def test_parameters_may_be_a_list_or_a_tuple(store: kafkalite.Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"n": 5})
    text = "INSERT INTO few SELECT * FROM orders WHERE n > {} EMIT CHANGES"
    for parameters in ([4, 3], (4, 3)):
        rows = store.sql(text.format("? AND n > ?"), parameters)
        assert next(row["lag"] for row in rows if row["lag"] == 0) == 0
    for named in ({"a": 4, "b": 3}, {"b": 3, "a": 4}):
        rows = store.sql(text.format("$a AND n > $b"), named)
        assert next(row["lag"] for row in rows if row["lag"] == 0) == 0
    assert len(list(store.topic("few").read())) == 1


TURNS = budget.size(8, release=20)
KILLED = """
import sys, kafkalite
from kafkalite.formats.tables import chunk
chunk.CHUNK_RECORDS = 20  # so that there are many commits
with kafkalite.connect(sys.argv[1], create=False) as store:
    for progress in store.sql(sys.argv[2]):
        print(progress["lag"], flush=True)
"""


@pytest.mark.full
def test_killed_many_times_it_writes_what_one_run_writes(tmp_path: Path, seed: int) -> None:
    """Two statements are killed in each turn, at any moment, while records are appended."""
    chance = random.Random(seed)
    path = tmp_path / "shop.klite"
    items = [f"item {number}" for number in range(20)]
    with kafkalite.connect(path, durability="interval") as store:
        orders = store.topic("orders", partitions=3, value=kafkalite.JSON)

        interrupted = 0
        for _ in range(TURNS):
            values = [{"item": chance.choice(items), "amount": chance.randrange(100)} for _ in range(300)]
            for start in range(0, 300, 10):
                orders.append_many(values[start : start + 10])
            for text in (LARGE, TOTALS):
                child = subprocess.Popen([sys.executable, "-c", KILLED, str(path), text], stdout=subprocess.PIPE)
                assert child.stdout is not None
                child.stdout.readline()  # it has begun
                time.sleep(chance.random() * 0.05)
                child.send_signal(signal.SIGKILL)
                child.wait()
                child.stdout.close()
            interrupted += any(group.lag for group in store.admin.groups())
        assert interrupted > TURNS / 4

        catch_up(store, LARGE)
        catch_up(store, TOTALS)

        expected = [record.value for record in orders.read()]
        large = store.topic("large", value=kafkalite.JSON)
        expected_counts = Counter((value["item"], value["amount"]) for value in expected if value["amount"] > 50)
        assert Counter((record.value["item"], record.value["amount"]) for record in large.read()) == expected_counts

        totals = {key: (value["n"], value["total"]) for key, value in latest(store, "totals").items()}
        counts = Counter(value["item"] for value in expected)
        sums = {item: sum(value["amount"] for value in expected if value["item"] == item) for item in items}
        assert totals == {item.encode(): (counts[item], sums[item]) for item in items}
        assert store.check().ok
