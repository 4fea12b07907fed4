"""Closed windows free their state, so a query's memory does not grow with the records that it has read."""

from pathlib import Path

import pytest

from examples.flights.flights import read_flights
from tests.benchmarks import windows

YEARS = 20
MAX_GROWTH_MIB = 20
"""The producer's bounded cache of keys takes about 5 MiB. Keeping 50 bytes of each record would exceed this."""


@pytest.mark.parametrize(
    ("backlog", "remote"),
    [
        pytest.param(False, False, id="live"),
        pytest.param(True, False, id="backlog", marks=pytest.mark.release),
        pytest.param(True, True, id="remote"),
    ],
)
def test_state_and_memory_stay_flat(tmp_path: Path, backlog: bool, remote: bool) -> None:
    """January is replayed in 20 years. Each has about 1,600 groups, and `replay` compares all rows with DuckDB's."""
    records = windows.as_records(read_flights().rows)
    earlier = [time_ms - YEARS * windows.YEAR_MS for time_ms in records.timestamps_ms]  # the future closes no window
    records = records._replace(timestamps_ms=earlier)
    years = windows.replay(tmp_path / "flights.klite", records, YEARS, backlog=backlog, remote=remote)
    assert 0 < max(year.state_entries for year in years) <= 500, years
    assert min(year.memory_mib for year in years[-3:]) < max(year.memory_mib for year in years[:5]) + MAX_GROWTH_MIB, (
        years
    )
