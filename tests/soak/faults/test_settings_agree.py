"""Soak tests that extend `tests/integration/faults/test_settings_agree.py`."""

from pathlib import Path
from typing import Final

from tests.integration.faults.settings_agree_kit import LENGTH, WORLDS, World, first_difference, play, script
from tests.kit import LONG_SECONDS

FAULT_CLASS: Final = "settings"


def test_settings_agree_on_more_scripts(scratch: Path, seed: int) -> None:
    """Longer ones, a new one for each setting."""
    for number, (name, world) in enumerate(WORLDS.items()):
        steps = script(seed + number, LENGTH + round(4 * LONG_SECONDS))
        expected = play(steps, World(), scratch / f"defaults-{number}")
        actual = play(steps, world, scratch / f"found-{number}")
        print(f"{name}: script of seed {seed + number}, {sum(map(len, actual.contents.values()))} records")
        assert list(first_difference(expected, actual, steps)) == []
