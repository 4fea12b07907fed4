"""`examples/stream_processing` equals plain Polars on a backlog. `tests/soak` adds faults, servers and January."""

import pytest

import kafkalite

pytest.importorskip("polars")

from examples.stream_processing.load import load
from tests.integration.examples.stream_processing_kit import assert_equals_polars, first_days, run_to_the_end

pytestmark = pytest.mark.store("file")


@pytest.mark.parametrize(("partitions", "max_periods"), [(1, 1000), (4, 1), (16, 7)])
def test_a_backlog_equals_polars(store: kafkalite.Store, partitions: int, max_periods: int) -> None:
    tables = first_days(2)
    load(store, tables, partitions)

    counts = run_to_the_end(store, max_periods)

    assert_equals_polars(store, tables)
    assert counts.late_count > 0
    assert counts.record_count + counts.late_count == len(tables.flights) + len(tables.weather)
