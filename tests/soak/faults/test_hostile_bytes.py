"""Soak tests that extend `tests/integration/faults/test_hostile_bytes.py`."""

import hypothesis
import pytest
from hypothesis import HealthCheck, given, settings

from tests.integration.faults.hostile_bytes_kit import DECODERS, bounded, hostile
from tests.kit import budget

FAULT_CLASS = "hostile input"


@pytest.mark.release
@pytest.mark.parametrize("name", DECODERS)
def test_more_arbitrary_bytes(name: str, seed: int) -> None:
    @settings(max_examples=100, deadline=None, suppress_health_check=list(HealthCheck))
    @given(hostile())
    def check(data: bytes) -> None:
        bounded(name, data)

    for number in budget.rounds(1.5):
        hypothesis.seed(seed + number)(check)()
