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
        advance: Callable[[int], None] | None = None
        reported = 0

        def on_progress(done: int, total: int) -> None:
            nonlocal advance, reported
            if advance is None:
                advance = stack.enter_context(progress(what, total, unit))
            advance(done - reported)
            reported = done

        yield on_progress
