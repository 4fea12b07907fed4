"""The emitted changes add up to the plain query's result. `tests/soak/sql` runs many more seeds."""

import pytest

pytest.importorskip("duckdb")

from tests.conftest import OpenStore
from tests.integration.sql.generated import check_persistent, check_transient
from tests.integration.sql.kit import small_chunks

__all__ = ["small_chunks"]  # fixtures


@pytest.mark.parametrize("number", [*range(5), 164])  # 164: no record matches an aggregate without GROUP BY
def test_the_target_is_the_plain_result_after_every_restart(open_store: OpenStore, number: int) -> None:
    check_persistent(open_store(":memory:"), number)


@pytest.mark.parametrize("number", range(5))
def test_the_rows_add_up_to_the_plain_result(open_store: OpenStore, number: int) -> None:
    check_transient(open_store(":memory:"), number)
