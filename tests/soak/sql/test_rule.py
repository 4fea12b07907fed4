"""Generated pairs of query and data, most of them with restarts. The reference is DuckDB's plain query."""

import pytest

import kafkalite

pytest.importorskip("duckdb")

from tests.integration.sql.generated import check_persistent, check_transient
from tests.integration.sql.kit import small_chunks
from tests.kit import budget

__all__ = ["small_chunks"]  # fixtures

SHARDS = budget.size(3, release=6)
"""The shards can run in parallel. Each has its own id, and therefore its own seed."""


@pytest.mark.parametrize("shard", range(SHARDS))
def test_the_target_is_the_plain_result_after_every_restart(shard: int, seed: int) -> None:
    for number in budget.rounds(50, at_least=10):
        print(f"shard {shard}, case {seed + number}")
        with kafkalite.connect(":memory:") as store:
            check_persistent(store, seed + number)


def test_the_rows_add_up_to_the_plain_result(seed: int) -> None:
    for number in budget.rounds(30, at_least=10):
        print(f"case {seed + number}")
        with kafkalite.connect(":memory:") as store:
            check_transient(store, seed + number)
