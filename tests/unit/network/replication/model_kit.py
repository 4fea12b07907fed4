"""Runs the replication model, and reports any safety violation or stall."""

import random
from collections.abc import Sequence

from tests.unit.network.replication.model import SCENARIOS, TimedWorld, World

STEPS = 400


def harm(broken: str, worlds: int, scenarios: Sequence[str] = SCENARIOS, *, first_seed: int = 0) -> str:
    """Simulate worlds until one comes to harm; return how."""
    for seed in range(first_seed, first_seed + worlds):
        world = World(random.Random(seed), broken, scenarios[seed % len(scenarios)])
        try:
            for _ in range(STEPS):
                world.step()
        except AssertionError as error:
            return str(error)
    return ""


def stalls(broken: str, worlds: int, *, first_seed: int = 0) -> tuple[int, int]:
    """Return in how many worlds appends had to resume, and in how many of those they did not."""
    required = stalled = 0
    for seed in range(first_seed, first_seed + worlds):
        world = TimedWorld(random.Random(seed), broken)
        world.etcd_losses = 0
        for _ in range(STEPS // 2):
            world.step()
        try:
            required += world.settle()
        except AssertionError as error:
            if "accepts no appends" not in str(error):
                raise
            required += 1
            stalled += 1
    return required, stalled
