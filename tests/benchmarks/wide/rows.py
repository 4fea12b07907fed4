"""What a row is, and how it is measured.

A row's function takes an input, and returns two *sides*: kafkalite's and the peer's. A side takes a `Clock`, does the
work inside its `with` block, and returns an answer, which must equal the other side's.
"""

import gc
import itertools
import resource
import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from tests.benchmarks.measuring import cpu_ns_of

TURNS = 3
ENOUGH_SECONDS = 2.0
"""A row that has used this much CPU time gets no further turn."""
SCRATCH = "scratch"
"""The folder, in the working directory, that is removed after each row."""


class Row(NamedTuple):
    name: str
    peer_name: str
    data: Any
    make_sides: Callable[[Any], Any]


ROWS: list[Row] = []
SERVER_PIDS: list[int] = []
"""The running processes whose CPU time counts too."""
cleanup = ExitStack()
"""What has to be stopped after the current row."""
_numbers = itertools.count()


def row(name, peer_name, *inputs):
    """Register a function as one row for each input."""

    def register(make_sides):
        ROWS.extend(Row(name, peer_name, data, make_sides) for data in inputs)
        return make_sides

    return register


def _cpu_seconds():
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    server_seconds = sum(map(cpu_ns_of, SERVER_PIDS)) / 1e9
    return time.process_time() + children.ru_utime + children.ru_stime + server_seconds


def _peak_bytes():
    """Return the most memory that this process has had since `Clock` last reset that number."""
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


class Clock:
    """Measures the CPU time of a `with` block, and how far this process's memory grows in it."""

    seconds = 0.0
    grown_bytes = 0

    def __enter__(self):
        gc.collect()
        gc.freeze()  # Otherwise the collector's walks over the inputs would count.
        Path("/proc/self/clear_refs").write_text("5")  # This resets the peak to the current memory.
        self._bytes_before = _peak_bytes()
        self._seconds_before = _cpu_seconds()

    def __exit__(self, *_):
        self.seconds = _cpu_seconds() - self._seconds_before
        self.grown_bytes = max(0, _peak_bytes() - self._bytes_before)
        gc.unfreeze()


class Result(NamedTuple):
    own_seconds: float
    peer_seconds: float
    own_bytes: int


def measure(measured_row: Row) -> Result:
    """Let both sides take turns. The best turn of each counts, and the most memory."""
    own_clocks = []
    peer_clocks = []
    with cleanup:
        Path(SCRATCH).mkdir()
        cleanup.callback(shutil.rmtree, SCRATCH)
        ours, peer = measured_row.make_sides(measured_row.data)

        while len(own_clocks) < TURNS and sum(clock.seconds for clock in own_clocks + peer_clocks) < ENOUGH_SECONDS:
            own_clocks.append(Clock())
            peer_clocks.append(Clock())
            own_answer = ours(own_clocks[-1])
            peer_answer = peer(peer_clocks[-1])
            if own_answer != peer_answer:
                raise RuntimeError(
                    f"{measured_row.name} answers {own_answer!r:.200}, but its peer {peer_answer!r:.200}"
                )

    return Result(
        own_seconds=min(clock.seconds for clock in own_clocks),
        peer_seconds=min(clock.seconds for clock in peer_clocks),
        own_bytes=max(clock.grown_bytes for clock in own_clocks),
    )


def fresh(suffix, folder=SCRATCH):
    """Return an unused path."""
    return f"{folder}/{next(_numbers)}{suffix}"


def new_name():
    return f"name-{next(_numbers)}"


def count(things):
    return sum(1 for _ in things)
