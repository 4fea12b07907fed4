"""The crash test: kill a writer, and verify in another process that nothing is missing.

The writer (`writer`) logs its acknowledgements outside the store, so the test does not depend on what it verifies.
Several writers are killed in turn, each at a random moment. No other process has the store open, so each new writer
must recover it. Finally, `checker` must find every acknowledged record with the correct offset and value. It may find
one extra record per kill: an append that was committed but not yet logged.
"""

import random
from dataclasses import dataclass
from pathlib import Path
from time import monotonic, sleep
from typing import Final

from examples.flights import DemoFailedError
from examples.flights.child import Child

FIRST_ACKNOWLEDGEMENT_TIMEOUT_S: Final = 60.0
LIFE_S: Final = (0.05, 0.4)
"""The range of the random delay between a writer's first acknowledgement and its kill."""


@dataclass(frozen=True, slots=True)
class Crashed:
    """The checker's findings after `kills` writers were killed. `missing` holds the first few lost records."""

    kills: int
    seconds: float
    acknowledged: int
    found: int
    missing_count: int
    missing: list[list[int]]
    gaps: list[int]
    is_clean: bool
    report: str

    @property
    def unacknowledged(self) -> int:
        """The number of records that were found but not acknowledged."""
        return self.found + self.missing_count - self.acknowledged

    @property
    def is_proved(self) -> bool:
        """Whether no record is missing or unexpected, offsets are dense, and the store passes its check."""
        return self.missing_count == 0 and not self.gaps and self.is_clean and 0 <= self.unacknowledged <= self.kills


def crash(store: Path, topic: str, acknowledgement_path: Path, *, kills: int) -> Crashed:
    """Kill `kills` writers to `topic` one after another, then let another process check it.

    No process, including this one, should have the store open.
    """
    acknowledgement_path.touch()
    seconds = sum(_kill_one(store, topic, acknowledgement_path) for _ in range(kills))
    with Child("checker", store, topic, acknowledgement_path) as checker:
        return Crashed(kills=kills, seconds=seconds, **checker.answer())


def _kill_one(store: Path, topic: str, acknowledgement_path: Path) -> float:
    """Start and kill a writer. Return the seconds between its first acknowledgement and the kill."""
    size = acknowledgement_path.stat().st_size
    with Child("writer", store, topic, acknowledgement_path) as writer:
        deadline = monotonic() + FIRST_ACKNOWLEDGEMENT_TIMEOUT_S
        while acknowledgement_path.stat().st_size == size:
            if not writer.is_running():
                writer.answer()
            if monotonic() > deadline:
                raise DemoFailedError(f"writer acknowledged nothing in {FIRST_ACKNOWLEDGEMENT_TIMEOUT_S:g} s")
            sleep(0.005)
        started = monotonic()
        sleep(random.uniform(*LIFE_S))
        writer.kill()
        return monotonic() - started
