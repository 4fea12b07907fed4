"""Reports the progress of an index rebuild to the user, and to other processes, which wait while it advances.

A rebuild reports its phases to a `RebuildProgress`. That logs the reason at INFO, and the progress as warnings once the
rebuild has taken a few seconds. It also advances a counter in the shared page. Other processes wait for RECOVER for as
long as that counter changes.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final, Self

from kafkalite.errors import StoreBusyError
from kafkalite.runtime.log import log, progress_display
from kafkalite.system import clock, shared_page
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import ProcessLock

SILENT_SECONDS: Final = 3.0
WARNING_INTERVAL_SECONDS: Final = 10.0
POLL_SECONDS: Final = 1.0
"""How often a waiting process reads the counter."""

Report = Callable[[str, int, int], object]
"""Takes a phase's description, and how much of its total is done."""


class RebuildProgress:
    """The progress of one rebuild, for a `with` block. `steps` is the counter in the shared page."""

    def __init__(
        self, path: Path, reason: str, steps: memoryview | None = None, *, action: str = "rebuilding the index of"
    ) -> None:
        self._subject = f"{action} {path}"
        self._reason = reason
        self._steps = steps
        self._display = progress_display.get()
        self._started = clock.monotonic()
        self._next_warning = self._started + SILENT_SECONDS
        self._has_warned = False
        self._status = ("starting", 0)
        """The phase, and the percentage of it that is done."""

    def __enter__(self) -> Self:
        log().info("%s, because %s", self._subject, self._reason)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if self._display is not None:
            self._display.close()
        if error is not None:
            return

        message = f"finished {self._subject} in {clock.monotonic() - self._started:.1f} s"
        if self._has_warned:
            log().warning(message)
        else:
            log().info("%s", message)

    def report(self, phase: str, done: int, total: int) -> None:
        """Record the progress of a phase. This is cheap enough to call once per batch."""
        self._status = (phase, min(100, 100 * done // max(total, 1)))
        self.step()

    def step(self) -> None:
        """Record that the current phase has advanced by an unknown amount."""
        if self._steps is not None:
            self._steps[0] += 1

        phase, percent = self._status
        if self._display is not None:
            self._display.show(phase, percent)

        now = clock.monotonic()
        is_display_enough = self._has_warned and self._display is not None
        if now >= self._next_warning and not is_display_enough:
            self._next_warning = now + WARNING_INTERVAL_SECONDS
            self._has_warned = True
            log().warning(
                f"{self._subject}, because {self._reason}: {phase}, {percent} % done. Let it finish: a restart "
                "would begin again"
            )


def take_after_rebuild(recover: ProcessLock, path: Path, run: Path, timeout: float) -> None:
    """Take RECOVER. Raises `StoreBusyError` once its holder has made no progress for `timeout` seconds."""
    deadline = Deadline(timeout)
    next_warning = Deadline(SILENT_SECONDS)
    last_steps = None
    while True:
        try:
            recover.take(min(POLL_SECONDS, deadline.left()))
        except StoreBusyError:
            steps = shared_page.read_rebuild_steps(run)
            is_progressing = last_steps is not None and steps != last_steps
            if not is_progressing and deadline.passed():
                raise
        else:
            return

        last_steps = steps
        if is_progressing:
            deadline = Deadline(timeout)
        if is_progressing and next_warning.passed():
            next_warning = Deadline(WARNING_INTERVAL_SECONDS)
            log().warning(f"waiting for another process, which is rebuilding the index of {path}")
