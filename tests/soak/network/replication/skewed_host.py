"""`kafkalite` with wrong clocks: `python -m tests.soak.network.replication.skewed_host CLOCK_FILE RATE ARGUMENTS...`.

The file holds the wall clock's offset, which the test may change at any time. The other clocks run at RATE. The log
and etcd keep the real time. libfaketime is not an option, because `time.sleep` fails under its version 0.9.10.
"""

import mmap
import runpy
import struct
import sys
import time
from pathlib import Path

OFFSET_NS = struct.Struct("q")


def install(path: Path, rate: float) -> None:
    assert "kafkalite" not in sys.modules, "it would keep the real clocks"
    with path.open("rb") as file:
        offset = mmap.mmap(file.fileno(), OFFSET_NS.size, access=mmap.ACCESS_READ)
    time_ns = time.time_ns
    monotonic_ns = time.monotonic_ns
    clock_gettime_ns = time.clock_gettime_ns
    vars(time).update(
        time_ns=lambda: time_ns() + OFFSET_NS.unpack(offset)[0],
        monotonic=lambda: monotonic_ns() * rate / 1e9,
        monotonic_ns=lambda: int(monotonic_ns() * rate),
        clock_gettime_ns=lambda clock: int(clock_gettime_ns(clock) * rate),
    )


if __name__ == "__main__":
    install(Path(sys.argv.pop(1)), float(sys.argv.pop(1)))
    runpy.run_module("kafkalite", run_name="__main__")
