"""Integration tests that extend `tests/unit/storage/repair/test_repair.py`."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreBusyError
from kafkalite.storage.journal import replacement
from kafkalite.system import disk
from tests.integration.storage.repair.kit import broken, damaged_shop
from tests.kit import small_store
from tests.kit.ledger import LEDGER
from tests.kit.procs import python
from tests.unit.storage.kit import (
    Fault,
    Killed,
)
from tests.unit.storage.repair.repair_kit import assert_sound, read, shop


@pytest.mark.full
@pytest.mark.parametrize(("name", "error"), [(name, error) for name in ("s.klite", "s") for error in (Killed, broken)])
def test_at_every_step_the_original_or_the_repaired_store_is_there(
    tmp_path: Path, name: str, error: Callable[[], BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    for flush in ("fdatasync", "fsync"):  # a killed process loses nothing of what it wrote, flushed or not
        monkeypatch.setattr(os, flush, lambda _: None)
    path = tmp_path / name
    damaged_shop(path)
    journal = {file.name: file.read_bytes() for file in small_store.journal_files(path)}

    step = 0
    done = False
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
            done = len(fault.fault_points) < step  # some errors do not stop a repair
        except Killed, OSError, kafkalite.KafkaliteError:
            LEDGER.fault("repair", f"{path.name} {step}", str(error))
        if done:
            break

        replacement.locate(victim)
        here = {file.name: file.read_bytes() for file in small_store.journal_files(victim)}
        beside = victim.with_name(f"{victim.name}.damaged-1")
        if here != journal:  # replaced
            kept = {file.name: file.read_bytes() for file in small_store.journal_files(beside)}
            assert list(kept.values()) == list(journal.values())

        # A second repair completes the interrupted one.
        kafkalite.repair(victim)
        assert read(victim) == [b"0", b"4", b"both", b"last", b"1", b"3", b"5", b"both", b"last"]
        assert_sound(victim)
        assert not list(place.glob("*.replacing*"))
        shutil.rmtree(place)

    assert step > 15


def test_a_store_in_use_is_refused_and_the_process_named(path: Path) -> None:
    shop(path)
    code = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    store.topic("t").append(b"x", partition=0)
    print("open", flush=True)
    input()
"""
    with python(code, path) as child:
        child.wait_for("open")
        holder = rf"process {child.pid} \(" if disk.LISTS_PROCESSES else "this process or"
        for dry_run in (True, False):
            with pytest.raises(StoreBusyError, match=f"is open in {holder}"):
                kafkalite.repair(path, dry_run=dry_run)
    assert_sound(path)


@pytest.mark.needs("proc")
def test_the_process_that_has_it_open_is_named_not_one_that_is_gone(path: Path) -> None:
    shop(path)
    code = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    print("open", flush=True)
    input()
"""
    with python(code, path) as child:
        child.wait_for("open")
        with python(code.replace("input()", "store.topic('t').append(b'x', partition=0)"), path) as gone:
            gone.wait_for("open")
        with pytest.raises(StoreBusyError, match=rf"is open in process {child.pid} \("):
            kafkalite.repair(path)
    assert_sound(path)
