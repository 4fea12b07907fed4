"""Soak tests that extend `tests/project/test_benchmarks.py`."""

from pathlib import Path

import pytest

import kafkalite
from tests.benchmarks import replicas


@pytest.mark.needs("etcd")
def test_three_hosts_are_measured_and_leave_no_process_behind(tmp_path: Path) -> None:
    figures = replicas.measure(replicas.OWN, tmp_path, records=100, kills=1)
    assert set(figures) == set(replicas.ROWS)
    assert not replicas.processes_of(tmp_path)
    for name in replicas.NAMES:
        with kafkalite.connect(tmp_path / name, create=False) as store:
            assert store.check().ok
