"""Closed windows free their state, so a query's memory does not grow with the records that it has read."""

from pathlib import Path

import pytest

from examples.flights.flights import read_flights
from tests.benchmarks import windows
from tests.benchmarks.sql import as_records

YEARS = 20
MAX_GROWTH_MIB = 8
"""Keeping the state of closed windows would take more than twice as much."""


@pytest.mark.parametrize(
    ("backlog", "remote"), [(False, False), (True, False), (True, True)], ids=["live", "backlog", "remote"]
)
def test_state_and_memory_stay_flat(tmp_path: Path, backlog: bool, remote: bool) -> None:
    """January is replayed in 20 years. It has 1,642 groups, and `replay` compares all rows with DuckDB's."""
    records = as_records(read_flights().rows)
    years = windows.replay(tmp_path / "flights.klite", records, YEARS, backlog=backlog, remote=remote)
    assert 0 < max(year.state_entries for year in years) <= 200, years
    assert min(year.memory_mib for year in years[-3:]) < max(year.memory_mib for year in years[:5]) + MAX_GROWTH_MIB, (
        years
    )
