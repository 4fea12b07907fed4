"""The same operations give the same results under different settings.

A seed generates a script of appends of all kinds, sends, reads, flushes, and topic creations and deletions. The script
specifies partitions or keys, and timestamps, so that no result depends on a setting. It runs once with the defaults.
With every other setting, layout and number of processes, each result and the final records must be the same.
"""

import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from tests.integration.faults.settings_agree_kit import (
    WORLDS,
    Actor,
    Outcome,
    Step,
    World,
    first_difference,
    play,
    script,
)

FAULT_CLASS: Final = "settings"


# The script


# Who plays it


SEEDS: Final = (20260201, 20260202)


@pytest.fixture(scope="module")
def expected() -> Callable[[int], Outcome]:
    """What a script gives under the defaults."""
    known = {}
    for seed in SEEDS:
        with tempfile.TemporaryDirectory() as directory:
            known[seed] = play(script(seed), World(), Path(directory))
    return known.__getitem__


@pytest.mark.parametrize("seed", [SEEDS[0], pytest.param(SEEDS[1], marks=pytest.mark.release)])
@pytest.mark.parametrize("name", WORLDS)
def test_results_do_not_depend_on_settings(
    expected: Callable[[int], Outcome], scratch: Path, name: str, seed: int
) -> None:
    actual = play(script(seed), WORLDS[name], scratch)
    assert list(first_difference(expected(seed), actual, script(seed))) == []
    assert sum(map(len, actual.contents.values())) >= 100


def test_script_covers_every_operation() -> None:
    """And is the same each time."""
    steps = [step for seed in SEEDS for step in script(seed)]
    acts = {name for name in vars(Actor) if not name.startswith("_")} - {"play", "contents"}
    assert {step.what for step in steps} == acts
    assert script(SEEDS[0]) == script(SEEDS[0]) != script(SEEDS[1])


def test_canary_an_answer_and_a_record_that_differ(expected: Callable[[int], Outcome], scratch: Path) -> None:
    """One record more at the end; another partition in the middle."""
    steps = script(SEEDS[0])
    longer = [*steps, Step("append", {"name": "a", "value": b"x", "key": b"k", "timestamp_ms": 1})]
    actual = play(longer, World("memory"), scratch)
    changed = Outcome(actual.answers[:-1], actual.contents)
    assert [said[:15] for said in first_difference(expected(SEEDS[0]), changed, steps)] == ["the contents of"]
    number = next(number for number, step in enumerate(steps) if step.what == "append")
    other = steps[number]._replace(given=steps[number].given | {"key": b"another key than before"})
    actual = play([*steps[:number], other, *steps[number + 1 :]], World("memory"), scratch)
    said = next(first_difference(expected(SEEDS[0]), actual, steps))
    assert said.startswith((f"step {number}, append", "the contents"))
