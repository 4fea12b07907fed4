"""Helpers for tests that kill a process at a fault point."""

import shutil
import signal
from pathlib import Path

from kafkalite.api.groups.acquisitions import Acquisitions
from kafkalite.storage.cleaner.scheduler import CleanerScheduler
from kafkalite.system import background
from tests.kit.forks import Forked


def keep_at_once() -> None:
    """Let the background thread do what it is asked for in the thread that asks: the same steps in every run."""
    background.after = lambda seconds, task: task()

    # These timers restart themselves, so they would never end.
    CleanerScheduler._check_after = lambda *_: None  # type: ignore[method-assign]
    Acquisitions._schedule_renewal = lambda *_: None


def note_beside(acks: Path) -> Path:
    """Where a victim writes the name of its last step."""
    return acks.with_suffix(".step")


def last_step(victim: Forked, acks: Path) -> str | None:
    """The first word of the step that a victim died at; None if it ran through."""
    if victim.wait() == -signal.SIGKILL:
        return note_beside(acks).read_text().split()[0]
    assert victim.result() >= 0
    return None


def remove(path: Path) -> None:
    for file in path.parent.glob(f"{path.name}*"):
        if file.is_dir():
            shutil.rmtree(file)
        else:
            file.unlink()
