"""Stalls that outlast the timeouts. Each takes about a second."""

import time
from pathlib import Path
from typing import Final

import pytest

from tests.kit import budget
from tests.soak.stress.stalls import Stalls

BUDGET_S: Final = 30
MIN_STALLS: Final = 20
UNKNOWN_OUTCOME: Final = "remote copier: OutcomeUnknownError"
MAX_STALLS_FOR_UNKNOWN_OUTCOME: Final = 300
"""Only some stalls hit the copier's commit, so the run continues after its budget until one has."""


@pytest.mark.needs("signals")
@pytest.mark.timeout(budget.seconds(BUDGET_S) + 1200)
def test_nothing_is_repeated_or_skipped(seed: int, tmp_path: Path) -> None:
    stalls = Stalls(seed, tmp_path)
    deadline = time.monotonic() + budget.seconds(BUDGET_S)

    def is_enough() -> bool:
        min_stalls = MIN_STALLS if stalls.counts[UNKNOWN_OUTCOME] else MAX_STALLS_FOR_UNKNOWN_OUTCOME
        return stalls.counts["stalls"] >= min_stalls and time.monotonic() >= deadline

    stalls.run(is_enough)

    print(f"{dict(sorted(stalls.counts.items()))}; repeated: 0, skipped: 0")
    assert stalls.counts[UNKNOWN_OUTCOME]
    assert is_enough()
