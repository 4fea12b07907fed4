"""A cluster under random faults loses no record and duplicates none; see `stress`.

KAFKALITE_CLUSTER_SECONDS sets the duration (300), and KAFKALITE_SEED repeats the order of the faults.
"""

import os
from pathlib import Path

import pytest

from tests.soak.network.replication.network import NEEDS, run_isolated

SECONDS = int(os.environ.get("KAFKALITE_CLUSTER_SECONDS", "300"))


@pytest.mark.needs(*NEEDS)
@pytest.mark.timeout(SECONDS + 900)
def test_no_record_is_lost_or_duplicated(tmp_path: Path, seed: int, capfd: pytest.CaptureFixture[str]) -> None:
    with capfd.disabled():  # the report is printed even if the test passes
        run_isolated("stress", tmp_path, SECONDS, seed)
