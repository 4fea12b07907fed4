"""Soak tests that extend `tests/integration/faults/test_settings_agree.py`."""

from pathlib import Path
from typing import Final

from tests.integration.faults.settings_agree_kit import LENGTH, WORLDS, World, first_difference, play, script
from tests.kit import budget

FAULT_CLASS: Final = "settings"


def test_settings_agree_on_more_scripts(scratch: Path, seed: int) -> None:
    """Longer ones, a new one for each setting. The seed chooses the setting to start with."""
    names = list(WORLDS)
    for number in budget.rounds(8, at_least=2):
        round_seed = seed + number
        name = names[round_seed % len(names)]
        steps = script(round_seed, 2 * LENGTH)

        expected = play(steps, World(), scratch / f"defaults-{number}")
        actual = play(steps, WORLDS[name], scratch / f"found-{number}")

        print(f"{name}: script of seed {round_seed}, {sum(map(len, actual.contents.values()))} records")
        assert list(first_difference(expected, actual, steps)) == []
