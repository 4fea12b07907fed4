"""System tests that extend `tests/default/maintenance/test_repair.py`."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from tests.default.maintenance.test_repair import BODY, assert_sound, batch_at, read, shop
from tests.default.storage.kit import (
    LOG,
    Fault,
    Killed,
    flip,
)
from tests.kit import small_store
from tests.kit.ledger import LEDGER


def damaged_shop(path: Path) -> None:
    flip(path, batch_at(shop(path), LOG, 1) + BODY)


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "error"), [("s.klite", Killed), ("s", Killed), ("s.klite", lambda: OSError(5, "the disk is broken"))]
)
def test_at_every_step_the_original_or_the_repaired_store_is_there(
    tmp_path: Path, name: str, error: Callable[[], BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    for flush in ("fdatasync", "fsync"):  # a killed process loses nothing of what it wrote, flushed or not
        monkeypatch.setattr(os, flush, lambda _: None)
    path = tmp_path / name
    damaged_shop(path)
    journal = {file.name: file.read_bytes() for file in small_store.journal_files(path)}
    step, done = 0, False
    while not done:
        step += 1
        place = tmp_path / f"step {step}"
        place.mkdir()
        victim = place / path.name
        (shutil.copytree if path.is_dir() else shutil.copy)(path, victim)
        fault = Fault(step, error)
        try:
            with fault:
                kafkalite.repair(victim)
            done = len(fault.steps) < step  # some errors do not stop a repair
        except (Killed, OSError, kafkalite.KafkaliteError):
            LEDGER.fault("repair", f"{path.name} {step}", str(error))
        if done:
            break
        here = {file.name: file.read_bytes() for file in small_store.journal_files(victim)}
        beside = victim.with_name(f"{victim.name}.damaged-1")
        if here != journal:  # exchanged
            kept = {file.name: file.read_bytes() for file in small_store.journal_files(beside)}
            assert list(kept.values()) == list(journal.values())
        kafkalite.repair(victim)
        assert read(victim) == [b"0", b"4", b"both", b"last", b"1", b"3", b"5", b"both", b"last"]
        assert_sound(victim)
        assert not list(place.glob("*.repairing*"))
        shutil.rmtree(place)
    assert step > 15
