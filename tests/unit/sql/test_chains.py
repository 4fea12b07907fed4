"""Random chains of persistent queries and Python stages give the same result under `--run` as under `--once`.

The stages take random turns in one thread, and the manual clock passes as they work. A query may also be down for
minutes. The reference is the count of the input's records by hour.
"""

import random
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import pytest

import kafkalite
from kafkalite import Store

pytest.importorskip("duckdb")

from kafkalite.formats.tables import chunk
from kafkalite.sql.catalog import Catalog
from kafkalite.sql.persistent import QueryExecution
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.sql.persistent_kit import MINUTE_MS, run

RECORD_COUNT = 60
"""In each partition."""
QUERIES = {
    "copy": "SELECT * FROM {}",
    "filter": "SELECT n FROM {} WHERE n >= 0",
    "join": "SELECT s.n FROM {} s JOIN known ON s.n % 3 = known.id",
}
HOURLY = """
    CREATE TABLE hourly AS SELECT windowstart AS start_ms, count(*) AS n
    FROM {} WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 0 SECONDS) EMIT FINAL
"""


class Chain:
    """The topics `t0`, `t1` and so on, each filled from the one before by a stage, and windows over the last."""

    def __init__(self, store: Store, kinds: list[str], partition_count: int) -> None:
        self.store = store
        self.kinds = kinds
        store.topic("ids", value=kafkalite.JSON).append_many([{"id": number} for number in range(3)])
        store.sql("CREATE TABLE known AS SELECT id, count(*) AS uses FROM ids GROUP BY id")
        store.sql(f"CREATE STREAM t0 (n BIGINT) WITH (partitions = {partition_count})")
        for index, kind in enumerate(kinds):
            store.sql(f"CREATE STREAM t{index + 1} (n BIGINT) WITH (partitions = {partition_count})")
            if kind != "python":
                store.sql(f"INSERT INTO t{index + 1} {QUERIES[kind].format(f't{index}')} EMIT CHANGES")
        store.sql(HOURLY.format(f"t{len(kinds)}"))

    def load(self, minutes: list[list[int]]) -> None:
        source = self.store.topic("t0", value=kafkalite.JSON)
        for partition, part in enumerate(minutes):
            times_ms = [minute * MINUTE_MS for minute in part]
            source.append_many([{"n": minute} for minute in part], partition=partition, timestamps_ms=times_ms)

    def python_stage(self, index: int, stack: ExitStack, max_records: int) -> Callable[[], object]:
        """Return a function that copies the next records of a topic."""
        store = self.store
        group = stack.enter_context(
            store.consumer_group(f"g{index}", store.topic(f"t{index}"), enable_auto_commit=False)
        )
        target = store.topic(f"t{index + 1}")

        def step() -> None:
            with store.transaction(group) as tx:
                for record in group.records(timeout=0, max_records=max_records):
                    tx.send(target, record.value, partition=record.partition, timestamp_ms=record.timestamp_ms)

        return step

    def result(self) -> dict[int, int]:
        return {row["start_ms"] // (60 * MINUTE_MS): row["n"] for row in self.store.sql("SELECT * FROM hourly")}

    def run_once(self) -> None:
        """Run each stage after the earlier ones have finished."""
        for index, kind in enumerate(self.kinds):
            if kind == "python":
                self._catch_up_before(index)
                with ExitStack() as stack:
                    self.python_stage(index, stack, 10**6)()
        run(self.store)

    def _catch_up_before(self, index: int) -> None:
        queries = Catalog(self.store).queries
        for name in ["known", *(f"insert_t{number + 1}_from_t{number}" for number in range(index))]:
            if name in queries:
                with QueryExecution(self.store, queries[name], (), is_finite=True) as execution:
                    while execution.lag:
                        execution.step()

    def run_live(self, chance: random.Random, manual_clock: ManualClock, total: int) -> None:
        """Run all stages side by side, until the windows have read everything and all partitions are idle."""
        with ExitStack() as stack:
            queries = Catalog(self.store).queries
            executions = {
                name: stack.enter_context(QueryExecution(self.store, query, ())) for name, query in queries.items()
            }
            steps: list[Callable[[], Any]] = [execution.step for execution in executions.values()]
            python_indexes = [index for index, kind in enumerate(self.kinds) if kind == "python"]
            steps += [self.python_stage(index, stack, 4) for index in python_indexes]
            hourly = executions["hourly"]

            # The windows cannot know of a query before a Python stage, so only a chain without one has outages.
            if not python_indexes:
                for _ in range(4):
                    chance.choice(steps)()
                    hourly.step()
                    manual_clock.advance(45)

            for _ in range(1000):
                if hourly.counts["read"] == total:
                    break
                for step in chance.sample(steps, len(steps)):
                    step()
                manual_clock.advance(2)

            for _ in range(4):
                hourly.step()
                manual_clock.advance(30)


@pytest.mark.parametrize("has_python_stage", [False, True])
def test_a_live_chain_equals_one_that_runs_once(
    open_store: OpenStore, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch, seed: int, has_python_stage: bool
) -> None:
    monkeypatch.setattr(chunk, "CHUNK_RECORDS", 20)
    chance = random.Random(seed)
    kinds = chance.choices(list(QUERIES), k=chance.randint(1, 2))
    if has_python_stage:
        kinds.insert(chance.randint(0, len(kinds)), "python")
    minutes = [sorted(chance.sample(range(600), RECORD_COUNT)) for _ in range(chance.randint(3, 4))]
    expected = Counter(minute // 60 for part in minutes for minute in part)
    del expected[max(expected)]  # The last window stays open.
    once, live = (Chain(open_store(":memory:"), kinds, len(minutes)) for _ in range(2))
    once.load(minutes)
    live.load(minutes)

    once.run_once()
    live.run_live(chance, manual_clock, RECORD_COUNT * len(minutes))

    assert once.result() == expected
    assert live.result() == expected
    assert "hourly.late" not in live.store.topics()
