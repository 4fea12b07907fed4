"""Writers, group members and the cleaner are killed at random moments. This runs on every platform."""

import contextlib
import random
import time
from collections import Counter
from pathlib import Path

import pytest

import kafkalite
from tests.kit import budget
from tests.kit.procs import AckFile, Child, function

ROLES = "tests.integration.platforms.roles"
MIN_ROUNDS = 2
"""The second round is the first that kills all processes."""
CAST = ("write", "copy", "clean", "write", "copy")


def test_nothing_acknowledged_is_lost_and_nothing_hangs(path: Path, seed: int, pytestconfig: pytest.Config) -> None:
    """A hang is a process that does not report within a minute. In every fifth round, all processes die together."""
    budget_s = 15 if pytestconfig.getoption("full") else 0
    chance = random.Random(seed)
    acks = path.with_name("acks")
    with kafkalite.connect(path, segment_bytes=512 << 10) as store:
        store.topic("events", partitions=4)
        store.topic("copies")
        store.topic("latest", cleanup_policy="compact")
        store.topic("expiring", retention_bytes=1 << 20)

    running: dict[int, Child] = {}
    kills: Counter[str] = Counter()
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: [child.close() for child in running.values()])
        for turn in budget.rounds(budget_s, at_least=MIN_ROUNDS):
            missing = [place for place in range(len(CAST)) if place not in running]
            for place in missing:
                own = (acks, turn * len(CAST) + place) if CAST[place] == "write" else ()
                running[place] = function(f"{ROLES}:{CAST[place]}", path, *own)
            for place in missing:
                running[place].wait_for("ready")

            time.sleep(chance.random() / 5)
            for place in list(running) if turn % 5 == 1 else chance.sample(list(running), 2):
                with running.pop(place) as child:
                    assert child.is_running(), "\n".join(child.complaints)
                    child.kill()
                kills[CAST[place]] += 1

    with function(f"{ROLES}:copy", path, "end") as last:
        last.succeed(timeout=300)
    print(f"kills: {dict(kills)}, acknowledged: {verify(path, set(AckFile(acks).read()))}")


def verify(path: Path, acknowledged: set[tuple[int, ...]]) -> int:
    with kafkalite.connect(path) as store:
        events, copies, latest = (
            [tuple(map(int, record.value.split())) for record in store.topic(name).read()]
            for name in ("events", "copies", "latest")
        )
        assert store.check().ok
    assert acknowledged
    assert acknowledged <= set(events)
    assert len(set(events)) == len(events)
    assert Counter(copies) == Counter(events)
    assert dict(latest) == dict(sorted(events)), "a transaction is atomic, and compaction keeps the latest value"
    return len(acknowledged)
