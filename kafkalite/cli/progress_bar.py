"""A progress bar for calls that report (done, total), and learn the total only after they have started.

with progress_callback(f"copying {store}", "bytes") as on_progress:
    opened.backup(target, progress=on_progress)
"""

import contextlib
from collections.abc import Callable, Iterator

from kafkalite.cli.output import Unit, progress


@contextlib.contextmanager
def progress_callback(what: str, unit: Unit) -> Iterator[Callable[[int, int], None]]:
    """Yield a `progress` callback that draws the bar with `output.progress`."""
    with contextlib.ExitStack() as stack:
        step: Callable[[int], None] | None = None
        reached = 0

        def on_progress(done: int, total: int) -> None:
            nonlocal step, reached
            if step is None:
                step = stack.enter_context(progress(what, total, unit))
            step(done - reached)
            reached = done

        yield on_progress
