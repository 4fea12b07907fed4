"""After any damage, a repaired store opens and is consistent, keeps every undamaged batch, and reports the losses.

Each damaged copy of a store is repaired, and compared with an undamaged copy.
"""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.repair import salvage
from tests.unit.storage.repair.salvage_kit import (
    Twin,
    damage_and_repair,
    go_through,
    twin,
)

__all__ = ["twin"]  # fixtures


# Damage at random


def test_after_random_damage_every_undamaged_batch_is_in_its_place(twin: Twin, tmp_path: Path) -> None:
    go_through(twin, tmp_path, 1, range(40))


@pytest.mark.parametrize("broken", ["search", "fillers", "claims"])
def test_incorrect_repair_is_detected(twin: Twin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, broken: str) -> None:
    whole = salvage.valid_frames
    if broken == "search":  # gives up at the first damage
        monkeypatch.setattr(salvage, "valid_frames", lambda data, number, at=96: _unbroken(whole(data, number, at)))
    elif broken == "fillers":  # tells of no loss
        monkeypatch.setattr(salvage, "_merged", lambda _: [])
    else:  # takes no header within the damage at its word, and does not say so
        monkeypatch.setattr(salvage.Salvage, "_read_damaged_headers", lambda *_: (None, None))
    with pytest.raises((AssertionError, kafkalite.KafkaliteError)):
        damage_and_repair_many(twin, tmp_path)


def damage_and_repair_many(twin: Twin, tmp_path: Path) -> None:
    for number in range(200):
        damage_and_repair(twin, tmp_path / str(number), random.Random(f"1 {number}"))


def _unbroken(frames: Iterator[Frame]) -> Iterator[Frame]:
    end = None
    for stored in frames:
        if end not in (None, stored.position):
            return
        yield stored
        end = stored.end
