"""Interrupts a recipe of the documentation at each of its fault points."""

import contextvars
import itertools
import multiprocessing
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from kafkalite.system import disk

RECIPE = "<recipe>"
Work = Callable[[Path], None]


def interrupted(work: Work, directory: Path, step: int, interruption: str) -> bool:
    """Do the work in a child, and interrupt it at that step. Return whether it has that many steps."""
    steps = itertools.count()

    def on_fault_point(_: str) -> None:
        if next(steps) == step:
            (directory / "interrupted").touch()
            if interruption == "kill":
                os.kill(os.getpid(), signal.SIGKILL)
            # A rival is outside any transaction that it interrupts. Python does not trace calls of a trace function.
            contextvars.Context().run(work, directory)

    def trace(frame, event, _):
        if event == "line":
            on_fault_point(event)
        return trace if frame.f_code.co_filename == RECIPE else None

    def main() -> None:
        if interruption == "kill":
            disk.on_fault_point = on_fault_point
        sys.settrace(trace)
        work(directory)

    child = multiprocessing.get_context("fork").Process(target=main, daemon=True)
    child.start()
    child.join()
    was_interrupted = (directory / "interrupted").exists()
    assert child.exitcode == (-signal.SIGKILL if was_interrupted and interruption == "kill" else 0)
    return was_interrupted


def sweep(root: Path, interruption: str, prepare: Work, work: Work, verify: Work) -> None:
    for step in itertools.count():
        (directory := root / str(step)).mkdir()
        prepare(directory)
        was_interrupted = interrupted(work, directory, step, interruption)
        verify(directory)
        if not was_interrupted:
            assert step > 10
            return
