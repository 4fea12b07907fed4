"""Soak tests that extend `tests/integration/faults/test_hostile_bytes.py`."""

import pytest
from hypothesis import HealthCheck, given, settings

from tests.integration.faults.hostile_bytes_kit import DECODERS, bounded, hostile
from tests.kit import LONG_SECONDS

FAULT_CLASS = "hostile input"


@pytest.mark.parametrize("name", DECODERS)
def test_more_arbitrary_bytes(name: str) -> None:
    @settings(max_examples=round(33 * LONG_SECONDS), deadline=None, suppress_health_check=list(HealthCheck))
    @given(hostile())
    def check(data: bytes) -> None:
        bounded(name, data)

    check()
