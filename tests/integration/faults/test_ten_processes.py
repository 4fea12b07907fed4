"""Ten processes write, read, alter, crash and are stopped; their history must be serializable.

Each is a client with its own seed, and records its requests and their results (`tests.kit.history`). Some are killed or
suspend themselves at a disk operation that is chosen when they start. Others get the signal from outside, at any time.
A suspended client is soon resumed, and one that exits or is killed is replaced. Finally, another process checks the
store, reads all of it, and verifies all histories together (`tests.kit.serial`).

`tests/soak` runs it on the disk, and prints its seed and its counts.
"""

from pathlib import Path
from typing import Final

import pytest

from tests.integration.faults.client import Client, Forgetful, Halving, Impatient, Losing, TooEarly
from tests.integration.faults.ten_processes_kit import MIN_SIGNALS, create, hold, run
from tests.kit import budget
from tests.kit.ledger import LEDGER

FAULT_CLASS: Final = "concurrency"


@pytest.mark.full
@pytest.mark.parametrize(("name", "durability"), [("store", "commit"), ("store.klite", "interval")])
def test_ten_processes_with_crashes_and_stops_are_serializable(
    scratch: Path, name: str, durability: str, seed: int
) -> None:
    create(scratch / name, durability=durability)
    statistics, verdict = hold(scratch / name, scratch, seed, budget.seconds(6))
    assert statistics.own["SIGKILL"] >= 1
    assert statistics.own["SIGSTOP"] >= 1
    assert min(statistics.kills, statistics.stops) >= MIN_SIGNALS
    assert min(verdict.acknowledged, verdict.seen, verdict.reads) >= 200
    assert verdict.refused >= 1


@pytest.mark.parametrize(
    ("kind", "what", "words"),
    [
        (TooEarly, "wrong", "is elsewhere: said to be at"),
        (Losing, "lost", "1 of 1 records of write"),
        (Forgetful, "wrong", "after somebody was told of"),
        (Halving, "torn", "records, the first at"),
        (Impatient, "wrong", "after somebody was told of"),
    ],
)
def test_canary_a_non_serializable_store(scratch: Path, kind: type[Client], what: str, words: str) -> None:
    """What clients are told is broken on purpose; everything else is as above. Chance may need more time."""
    for attempt in range(9):
        directory = scratch / str(attempt)
        directory.mkdir()
        create(directory / "store")
        with LEDGER.isolated():
            _, verdict, problems = run(
                kind, directory / "store", directory, 20260103 + attempt, 1.2 * 1.4**attempt, 0.002
            )
        assert problems == []
        if verdict.counts[what] and words in str(verdict):
            break
    assert words in str(verdict)
