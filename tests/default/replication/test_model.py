"""The rules of `model` hold. The system tier shows that each of them is needed."""

import random
from collections.abc import Sequence

import pytest

from tests.default.replication.model import SCENARIOS, World

STEPS = 400


def harm(broken: str, worlds: int, scenarios: Sequence[str] = SCENARIOS) -> str:
    """Simulate worlds until one comes to harm; return how."""
    for seed in range(worlds):
        world = World(random.Random(seed), broken, scenarios[seed % len(scenarios)])
        try:
            for _ in range(STEPS):
                world.step()
        except AssertionError as error:
            return str(error)
    return ""


@pytest.mark.slow
def test_rules_hold() -> None:
    assert harm("", 200) == ""
