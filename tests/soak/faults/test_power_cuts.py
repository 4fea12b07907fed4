"""Soak tests that extend `tests/integration/faults/test_power_cuts.py`."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from kafkalite.storage.journal import segment
from tests.integration.faults.outage import RecoveryChecker, ScenarioWriter, cuts, record
from tests.integration.faults.power_cuts_kit import (
    DURABILITIES,
    LAYOUTS,
    SMALL_SEGMENT,
    STORIES,
    cut_again,
    told,
    workshop,
)
from tests.kit import budget

__all__ = ["workshop"]  # fixtures

FAULT_CLASS = "power cuts"
TORN_FATES = budget.size(2, release=12)
SHARE_OF_CUTS = 0.1
LARGE_SEGMENT = 512 * 1024


# `tests/integration` tries every cut with the durability "commit".
@pytest.mark.parametrize(
    ("durability", "size"),
    [
        ("interval", LARGE_SEGMENT),
        ("none", SMALL_SEGMENT),
        pytest.param("interval", SMALL_SEGMENT, marks=pytest.mark.release),
        pytest.param("none", LARGE_SEGMENT, marks=pytest.mark.release),
        pytest.param("commit", SMALL_SEGMENT, marks=pytest.mark.release),
        pytest.param("commit", LARGE_SEGMENT, marks=pytest.mark.release),
    ],
)
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("story", STORIES)
def test_every_scenario_survives_many_power_cuts(
    workshop: Path, monkeypatch: pytest.MonkeyPatch, story: str, layout: str, durability: str, size: int, seed: int
) -> None:
    monkeypatch.setattr(segment, "FIRST_SIZE", size)
    recording = told(story, layout, durability, workshop)
    judge = RecoveryChecker(f"{story} {layout} {durability} {size}", workshop / "place")
    draw = random.Random(seed)
    chosen_cuts = (cut for cut in cuts(recording, seed, TORN_FATES) if draw.random() < SHARE_OF_CUTS)

    judge.judge_all(recording, chosen_cuts)

    assert judge.complaints == []
    assert judge.judged > 0


def test_random_scenarios_survive_random_power_cuts(workshop: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    for round_number in budget.rounds(10):
        draw = random.Random(seed + round_number)
        monkeypatch.setattr(segment, "FIRST_SIZE", draw.choice((4096, SMALL_SEGMENT, 1 << 16, 1 << 19)))
        steps = [draw.randrange(2**32) for _ in range(draw.randrange(5, 25))]
        root = workshop / f"machine {round_number}"
        layout = draw.choice(LAYOUTS)
        durability = draw.choice(DURABILITIES)
        recording = record(
            root / layout, root, lambda scribe, steps=steps: at_random(scribe, steps), durability=durability
        )
        judge = RecoveryChecker(f"round {round_number} {layout} {durability}", workshop / "place")
        all_cuts = list(cuts(recording, seed + round_number, torn_fates=4))
        judge.judge_all(recording, all_cuts)
        cut_again(judge, recording, draw.choice(all_cuts), seed + round_number, depth=3)
        assert judge.complaints == [], f"round {round_number}"


def at_random(scribe: ScenarioWriter, steps: list[int]) -> None:
    """A story that a list of numbers tells."""
    scribe.create_topic("t", 3)
    for step in steps:
        if scribe.topics:
            one_step(scribe, step, random.Random(step))
        else:
            scribe.create_topic(f"t{step}", 2)


def one_step(scribe: ScenarioWriter, step: int, draw: random.Random) -> None:
    """One commit, or a flush, or a life's end."""
    name = draw.choice(sorted(scribe.topics))
    many = [draw.randbytes(draw.choice((5, 100, 900, 5000))) for _ in range(draw.randrange(1, 9))]
    rare: list[Callable[[], object]] = [
        lambda: scribe.create_topic(f"t{step}", draw.randrange(1, 4)),
        lambda: scribe.alter_topic(name, draw.randrange(10**9)),
        lambda: scribe.delete_topic(name),
        lambda: scribe.alter_store(durability=draw.choice(DURABILITIES)),
        lambda: (scribe.close(), scribe.open()),
        scribe.flush,
    ]
    common: list[Callable[[], object]] = [
        lambda: scribe.append_many(name, many),
        lambda: scribe.append(name, 0, draw.randbytes(draw.randrange(3000))),
        lambda: scribe.append(name, 0, None, key=b"k"),
    ]
    draw.choice(rare if draw.random() < 0.3 else common)()
