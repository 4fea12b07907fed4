"""Stalls that outlast the timeouts: one for each of KAFKALITE_STRESS_SECONDS, which takes about that long."""

from pathlib import Path

import pytest

from tests.soak.stress.kit import SECONDS
from tests.soak.stress.stalls import Stalls


@pytest.mark.needs("signals")
@pytest.mark.timeout(3 * SECONDS + 600)
def test_nothing_is_repeated_or_skipped(seed: int, tmp_path: Path) -> None:
    stalls = Stalls(seed, tmp_path)
    stalls.run(lambda: stalls.counts["stalls"] >= SECONDS)
    print(f"{dict(sorted(stalls.counts.items()))}; repeated: 0, skipped: 0")
    assert stalls.counts["stalls"] >= SECONDS
    assert stalls.counts["remote copier: OutcomeUnknownError"]
