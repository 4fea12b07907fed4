"""A few stalls that outlast the timeouts. `tests/soak/stress` injects hundreds."""

from pathlib import Path

import pytest

from tests.system.stress.stalls import Stalls


@pytest.mark.needs("signals")
def test_nothing_is_repeated_or_skipped(seed: int, tmp_path: Path) -> None:
    stalls = Stalls(seed, tmp_path)
    stalls.run(lambda: stalls.counts["stalls"] >= 8)
    assert stalls.counts["stalls"] == 8
