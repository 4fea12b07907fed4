"""2,400 generated pairs of query and data, 2,000 of them with restarts. The reference is DuckDB's plain query."""

import pytest

import kafkalite

pytest.importorskip("duckdb")

from tests.integration.sql.generated import check_persistent, check_transient
from tests.integration.sql.kit import small_chunks

__all__ = ["small_chunks"]  # fixtures

CASES_PER_TEST = 100


@pytest.mark.parametrize("first", range(0, 2000, CASES_PER_TEST))
def test_the_target_is_the_plain_result_after_every_restart(first: int) -> None:
    for number in range(first, first + CASES_PER_TEST):
        with kafkalite.connect(":memory:") as store:
            check_persistent(store, number)


@pytest.mark.parametrize("first", range(2000, 2400, CASES_PER_TEST))
def test_the_rows_add_up_to_the_plain_result(first: int) -> None:
    for number in range(first, first + CASES_PER_TEST):
        with kafkalite.connect(":memory:") as store:
            check_transient(store, number)
