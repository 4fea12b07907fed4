"""A fixture for modules whose tests a finalizer would disturb, for example by receiving their simulated interrupt."""

import gc
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True)
def _no_chance_collection() -> Iterator[None]:
    """Let the garbage collector run only where a test calls it."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()
