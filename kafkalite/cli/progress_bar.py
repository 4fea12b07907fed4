"""A progress bar for calls that report (done, total), and learn the total only after they have started.

with progress_callback(f"copying {store}", "bytes") as on_progress:
    opened.backup(target, progress=on_progress)
"""

import contextlib
from collections.abc import Callable, Iterator

from kafkalite.cli.output import Unit, progress
from kafkalite.runtime.noop import do_nothing


@contextlib.contextmanager
def progress_callback(what: str, unit: Unit) -> Iterator[Callable[[int, int], None]]:
    """Yield a `progress` callback that draws the bar with `output.progress`."""
    with contextlib.ExitStack() as stack:
        advance: Callable[[int], None] | None = None
        reported = 0

        def on_progress(done: int, total: int) -> None:
            nonlocal advance, reported
            if advance is None:
                advance = stack.enter_context(progress(what, total, unit))
            advance(done - reported)
            reported = done

        yield on_progress


class PhaseBar:
    """A `ProgressDisplay`: a bar for the current phase of a recovery."""

    def __init__(self) -> None:
        self._stack = contextlib.ExitStack()
        self._phase: str | None = None
        self._on_progress: Callable[[int, int], None] = do_nothing

    def show(self, phase: str, percent: int) -> None:
        """Advance the bar, or replace it if the phase is a new one."""
        if phase != self._phase:
            self.close()
            self._phase = phase
            self._on_progress = self._stack.enter_context(progress_callback(phase, "percent"))
        self._on_progress(percent, 100)

    def close(self) -> None:
        """Remove the bar."""
        self._phase = None
        self._stack.close()
