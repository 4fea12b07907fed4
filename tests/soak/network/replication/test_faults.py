"""A cluster under random faults loses no record and duplicates none; see `stress`."""

from pathlib import Path

import pytest

from tests.kit import budget
from tests.soak.network.replication.network import NEEDS, run_isolated

BUDGET_S = 30


@pytest.mark.needs(*NEEDS)
@pytest.mark.timeout(budget.seconds(BUDGET_S) + 900)
def test_no_record_is_lost_or_duplicated(tmp_path: Path, seed: int, capfd: pytest.CaptureFixture[str]) -> None:
    with capfd.disabled():  # the report is printed even if the test passes
        run_isolated("stress", tmp_path, BUDGET_S, seed)
