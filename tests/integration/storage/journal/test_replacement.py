"""Replacing a closed store under power cuts, kills, and other processes."""

import contextlib
import itertools
import shutil
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from kafkalite.cli.journal_walk import open_journal
from kafkalite.errors import StoreBusyError, StoreFailedError
from kafkalite.storage.journal import replacement
from kafkalite.storage.repair import sole_access, writer
from kafkalite.storage.repair.salvage import Salvage
from kafkalite.system import disk
from tests.kit.ledger import LEDGER
from tests.kit.procs import python
from tests.unit.storage.journal.replacement_kit import kept_place, killed, make, read
from tests.unit.storage.kit import Fault, Killed

Names = dict[str, str]


def record_names(root: Path, action: Callable[[], object]) -> list[tuple[Names, list[dict[str, str | None]]]]:
    """Return, for each step and the end, the flushed names of a directory and the changes since.

    A name maps to the name that its file had at first.
    """
    origins = {entry.stat().st_ino: entry.name for entry in root.iterdir()}
    flushed = now = {name: name for name in origins.values()}
    pending: list[dict[str, str | None]] = []
    moments = []
    last = ""

    def on_fault_point(step: str) -> None:
        nonlocal flushed, now, pending, last
        before = now
        now = {entry.name: origins.get(entry.stat().st_ino, "") for entry in root.iterdir()}
        if change := {name: now.get(name) for name in before | now if before.get(name) != now.get(name)}:
            pending = [*pending, change]
        if last == "flush directory":
            flushed = now
            pending = []
        moments.append((flushed, pending))
        last = step

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "on_fault_point", on_fault_point)
        action()
    on_fault_point("")
    return moments


@pytest.mark.parametrize("is_directory", [False, True])
def test_a_power_cut_at_any_step_leaves_the_old_store_or_both(tmp_path: Path, is_directory: bool) -> None:
    """Each change of a name since the last flush of the directory is kept or lost, in every combination."""
    root = tmp_path / "root"
    originals = tmp_path / "originals"
    after = tmp_path / "after"
    old = make(root / "s.db", b"old", is_directory=is_directory)
    make(old.replacement, b"new", is_directory=is_directory)
    shutil.copytree(root, originals)

    def action() -> None:
        with sole_access.exclusive_access(old) as release:
            replacement.replace(old, kept_place(old), release)

    states = []
    for step, (flushed, pending) in enumerate(record_names(root, action)):
        for kept in itertools.product((False, True), repeat=len(pending)):
            names: dict[str, str | None] = dict(flushed)
            for change in itertools.compress(pending, kept):
                names |= change
            after.mkdir()
            for name, origin in names.items():
                if origin:
                    (shutil.copytree if (originals / origin).is_dir() else shutil.copy)(
                        originals / origin, after / name
                    )
                elif origin is not None and name.endswith("-index"):
                    (after / name).mkdir()
                elif origin is not None:
                    (after / name).touch()
            LEDGER.fault(f"replace {is_directory}", step, f"power cut {kept}")
            states.append(read(after / "s.db"))
            assert states[-1] == [b"old"] or (states[-1], read(after / "s.db.kept")) == ([b"new"], [b"old"])
            shutil.rmtree(after)
    assert states[0] == [b"old"]
    assert states[-2:] == [[b"new"]] * 2


@pytest.mark.parametrize("error", [Killed, lambda: OSError(5, "the disk is broken")])
@pytest.mark.parametrize("is_directory", [False, True])
def test_finishing_may_fail_at_every_step(
    tmp_path: Path, is_directory: bool, error: Callable[[], BaseException]
) -> None:
    for step in itertools.count(1):
        old = make(tmp_path / str(step) / "s.db", b"old", is_directory=is_directory)
        make(old.replacement, b"new", is_directory=is_directory)
        killed(old)
        with contextlib.suppress(Killed, StoreFailedError), Fault(step, error) as fault:
            replacement.locate(old.path)
        assert read(old.path) == [b"new"]
        if len(fault.fault_points) < step:
            break
        LEDGER.fault(f"finish {is_directory}", step, "kill" if error is Killed else "EIO")
    assert step > 4


def test_commands_that_read_the_journal_alone_finish_it_too(tmp_path: Path) -> None:
    old = make(tmp_path / "s.db", b"old", is_directory=True)
    make(old.replacement, b"new", is_directory=True)
    killed(old)
    with open_journal(str(old.path)):
        assert not old.intent.exists()


APPEND = """
import sys, time, kafkalite
print("ready", flush=True)
for number in range(int(sys.argv[2])):
    with kafkalite.connect(sys.argv[1]) as store:
        store.topic("t", create=False).append(b"%d" % number)
    time.sleep(0.03)
print("done", flush=True)
"""


@pytest.mark.parametrize("is_directory", [False, True])
def test_a_writer_that_keeps_connecting_loses_nothing_to_replacements(tmp_path: Path, is_directory: bool) -> None:
    old = make(tmp_path / "s.db", b"first", is_directory=is_directory)
    kept = kept_place(old)
    count = 0
    with python(APPEND, old.path, "40") as appender:
        appender.wait_for("ready")
        while appender.is_running():
            with contextlib.suppress(StoreBusyError), sole_access.exclusive_access(old) as release:
                with writer.new_store(old) as work:
                    writer.build(work, Salvage(old))
                    replacement.replace(old, kept, release)
                writer.remove(kept)
                count += 1
            time.sleep(0.01)  # locks are polled, and not fair
        appender.wait_for("done")
    assert count
    assert read(old.path) == [b"first", *(b"%d" % number for number in range(40))]
