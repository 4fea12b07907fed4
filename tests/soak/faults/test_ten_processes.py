"""Soak tests that extend `tests/integration/faults/test_ten_processes.py`."""

from pathlib import Path
from typing import Final

from tests.integration.faults.ten_processes_kit import MIN_SIGNALS, create, hold
from tests.kit import budget

FAULT_CLASS: Final = "concurrency"


def test_ten_processes_for_a_long_time(tmp_path: Path, seed: int) -> None:
    """On the disk, not in memory; the seed chooses the layout as well."""
    path = tmp_path / ("store.klite" if seed % 2 else "store")
    create(path)
    statistics, verdict = hold(path, tmp_path, seed, budget.seconds(6), pause_s=0.02)
    assert min(statistics.kills, statistics.stops) >= MIN_SIGNALS
    assert verdict.acknowledged >= 200
