"""Budgets of time for random runs, so that a slow machine tries fewer cases instead of taking longer.

A test states its budget for `.ci/full`. `KAFKALITE_SOAK_FACTOR` multiplies all budgets, and `--release` sets it to
`RELEASE_FACTOR`. A seed gives the same rounds in the same order, so a larger factor replays a failure on a slower
machine.
"""

import itertools
import os
import time
from collections.abc import Iterator
from typing import Final

FACTOR_VARIABLE: Final = "KAFKALITE_SOAK_FACTOR"
RELEASE_FACTOR: Final = 10


def factor() -> float:
    """Return the number by which this run multiplies all budgets."""
    return float(os.environ.get(FACTOR_VARIABLE, "1"))


def seconds(budget_s: float) -> float:
    """Return how long a random run with this budget may take."""
    return budget_s * factor()


def rounds(budget_s: float, *, at_least: int = 1) -> Iterator[int]:
    """Yield 0, 1, 2 and so on, until the budget is spent and `at_least` rounds have begun."""
    deadline = time.monotonic() + seconds(budget_s)
    for number in itertools.count():
        if number >= at_least and time.monotonic() >= deadline:
            return
        yield number


def size[Size](short: Size, *, release: Size) -> Size:
    """Choose the size of a workload that cannot stop when its time is up, such as a store to copy."""
    return release if factor() >= RELEASE_FACTOR else short
