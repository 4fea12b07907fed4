"""Counts the work that kafkalite does for an operation, so that a test can compare two store sizes without a clock.

    with metered() as measure:      # before the store is opened: only threads that start inside are counted
        ...
        small = measure(lambda: store.topic("a"))
    assert_flat(small, large)

Work inside one C call, such as `sorted` or `dict.copy`, is not counted.
"""

import contextlib
import gc
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

import kafkalite
from kafkalite.storage.index import index

PACKAGE: Final = str(Path(kafkalite.__file__).parent)
SCANS: Final = {index.rows.__code__, index.batches.__code__, index.batches_backward.__code__}
"""The generators that scan the index. Python traces each resumption as a call, which is counted as one row."""


@dataclass
class Cost:
    """What an operation did in kafkalite's own code, in all threads."""

    rows: int = 0
    """Index rows that its scans read. Lookups by key count as calls."""
    calls: int = 0
    """Function calls, and resumptions of generators and coroutines."""
    called: Counter[str] = field(default_factory=Counter, repr=False)
    """The calls, by the function's qualified name."""
    by_function: Counter[CodeType] = field(default_factory=Counter, repr=False)
    """The executed lines of each function."""

    @property
    def lines(self) -> int:
        """Executed lines. Each iteration of a loop or a comprehension counts, so this also finds loops in memory."""
        return self.by_function.total()


Measure = Callable[[Callable[[], object]], Cost]


@contextlib.contextmanager
def metered() -> Iterator[Measure]:
    """Provide a function that calls an operation and returns its cost."""
    current: Cost | None = None

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        cost = current  # Another thread may end the measurement at any moment.
        if cost is None or not frame.f_code.co_filename.startswith(PACKAGE):
            return None
        cost.calls += 1
        cost.called[frame.f_code.co_qualname] += 1
        if frame.f_code in SCANS:
            cost.rows += 1
        return on_line

    def on_line(frame: FrameType, event: str, _argument: object) -> Any:
        cost = current
        if cost is not None and event == "line":
            cost.by_function[frame.f_code] += 1
        return on_line

    def measure(operation: Callable[[], object]) -> Cost:
        nonlocal current
        cost = Cost()
        previous_tracer = sys.gettrace()

        # A collection would run the finalizers of unrelated objects, and their calls would count for this operation.
        was_collecting = gc.isenabled()
        gc.disable()

        current = cost
        sys.settrace(on_call)
        try:
            operation()
        finally:
            sys.settrace(previous_tracer)
            current = None
            if was_collecting:
                gc.enable()
        return cost

    previous_thread_tracer = threading.gettrace()
    threading.settrace(on_call)
    try:
        yield measure
    finally:
        threading.settrace(previous_thread_tracer)


def cost_of(operation: Callable[[], object]) -> Cost:
    """Return the cost of an operation in this thread, and in the threads that it starts."""
    with metered() as measure:
        return measure(operation)


def assert_flat(small: Cost, large: Cost, *, slack: int = 0) -> None:
    """Assert that `large` has at most `slack` more lines. A failure names the functions that grew most."""
    growth = (large.by_function - small.by_function).most_common(5)
    places = ", ".join(f"{Path(code.co_filename).name}:{code.co_qualname} +{count}" for code, count in growth)
    assert large.lines <= small.lines + slack, (
        f"{small.lines} lines and {small.rows} rows grew to {large.lines} and {large.rows}: {places}"
    )
