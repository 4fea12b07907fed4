"""Read the same topic from several processes concurrently.

Each `reader` process reads the whole topic. All are started first and then signaled together, so that they compete for
the disk and the CPU. All must read the same bytes.
"""

from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from examples.flights.child import Child


@dataclass(frozen=True, slots=True)
class Reading:
    """What one process read, and how long it took; `digests` are the SHA-256 of each partition's values."""

    pid: int
    count: int
    size: int
    seconds: float
    digests: tuple[str, ...]


def read_at_once(store: Path, topic: str, processes: int) -> list[Reading]:
    """Read the topic from several processes concurrently, and return their results."""
    with ExitStack() as stack:
        readers = [stack.enter_context(Child("reader", store, topic)) for _ in range(processes)]
        for reader in readers:
            reader.await_line()
        for reader in readers:
            reader.say("go")
        return [_reading(reader) for reader in readers]


def _reading(reader: Child) -> Reading:
    answer = reader.answer()
    return Reading(
        pid=reader.process.pid,
        count=answer["count"],
        size=answer["size"],
        seconds=answer["seconds"],
        digests=tuple(answer["digests"]),
    )
