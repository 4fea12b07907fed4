"""`QueryRunner` in the background: it follows the catalog, survives failures, and shares a store with other runners."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import QueryError
from kafkalite.sql import catalog

pytest.importorskip("duckdb")

from kafkalite.sql import runner
from kafkalite.sql.runner import QueryRunner
from tests.kit.manual_clock import until
from tests.unit.sql.persistent_kit import add, values


@pytest.fixture
def store(tmp_path: Path) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(tmp_path / "shop.klite") as opened:
        add(opened, "1")
        yield opened


def wait_for(store: kafkalite.Store, topic: str, numbers: list[int]) -> None:
    until(lambda: len(values(store, topic)) >= len(numbers), f"{topic} has {numbers}")
    assert sorted(value["n"] for value in values(store, topic)) == numbers


def test_it_follows_create_replace_and_drop(store: kafkalite.Store) -> None:
    with QueryRunner(store):
        store.sql("CREATE STREAM out AS SELECT amount::INT AS n FROM orders")
        wait_for(store, "out", [1])
        add(store, "x", "2")
        until(lambda: next(store.sql("SHOW QUERIES"))["status"] == "failed", "the query has failed")
        store.sql("CREATE OR REPLACE STREAM out WITH (on_error = 'skip') AS SELECT amount::INT * 10 AS n FROM orders")
        wait_for(store, "out", [1, 20])
        store.sql("DROP STREAM out")
        store.sql("CREATE STREAM other AS SELECT 0 AS n FROM orders")
        add(store, "3")
        wait_for(store, "other", [0] * 4)
    assert len(values(store, "out")) == 2


@pytest.mark.parametrize(
    ("statement", "left"), [("CREATE OR REPLACE STREAM out AS SELECT 2 AS n FROM orders", 1), ("DROP QUERY out", 0)]
)
def test_a_runner_that_starts_does_not_fail_a_statement(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, statement: str, left: int
) -> None:
    store.sql("CREATE STREAM out AS SELECT 1 AS n FROM orders")

    def start_runner(store: kafkalite.Store) -> Any:
        monkeypatch.undo()
        QueryRunner(store).run(until="end")
        return catalog.catalog_topic(store)

    monkeypatch.setattr(catalog, "catalog_topic", start_runner)
    store.sql(statement)
    add(store, "2")
    QueryRunner(store).run(until="end")
    assert values(store, "out") == [{"n": 1}, *[{"n": 2}] * left]


@pytest.mark.gate
def test_a_runner_takes_over_from_one_that_has_stopped(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(runner, "TAKEOVER_SECONDS", 0.2)
    caplog.set_level("INFO", "kafkalite.sql")
    store.sql("CREATE STREAM out AS SELECT amount::INT AS n FROM orders")
    with QueryRunner(store):
        wait_for(store, "out", [1])
        QueryRunner(store).run(until="end")
        add(store, "2")
        wait_for(store, "out", [1, 2])
    assert "standing by" in caplog.text


def test_run_raises_when_every_query_has_failed(store: kafkalite.Store) -> None:
    add(store, "x")
    store.sql("CREATE STREAM out AS SELECT amount::INT AS n FROM orders")
    with pytest.raises(QueryError, match="offset 1"):
        QueryRunner(store).run()
