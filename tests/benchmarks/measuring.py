"""How the benchmarks measure. A single measurement is unreliable on a shared machine, so the peers take turns."""

import contextlib
import gc
import random
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.benchmarks.peers import Peer

PROJECT = Path(__file__).parents[2]


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table; of a cost, less is better."""

    name: str
    unit: str
    is_cost: bool = True


def in_turns(measure: Callable[[type[Peer], Path, Any], object]) -> Any:
    """An experiment that measures one peer after the other. It passes its `effort` on to `measure`."""

    def measure_all(peers: Sequence[type[Peer]], directory: Path | None, effort: object) -> Mapping[type[Peer], Any]:
        metrics = {}
        for peer in random.sample(peers, len(peers)):
            with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=directory) as place:
                gc.collect()
                metrics[peer] = measure(peer, Path(place), effort)
        return metrics

    return measure_all


def seconds_of(step: Callable[[], object]) -> float:
    begin = time.perf_counter()
    step()
    return time.perf_counter() - begin


def percentile(values: Sequence[float], share: float) -> float:
    """The value that `share` (0 to 1) of the values do not exceed."""
    return sorted(values)[min(len(values) - 1, int(len(values) * share))]


def cpu_ns_of(pid: int) -> int:
    """Return the CPU time of a running process. This needs Linux."""
    clock_id = ~pid << 3 | 2  # This is what `clock_getcpuclockid` computes.
    return time.clock_gettime_ns(clock_id)


def cpu_ns_in(directory: Path) -> int:
    """Return the CPU time of the processes that run in a directory."""
    total = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # It has exited, or belongs to another user.
            if (process / "cwd").readlink() == directory:
                total += cpu_ns_of(int(process.name))
    return total
