"""A cluster on a bad network stays correct and available; see `partitions`, `broken_copy` and `round_trips`.

KAFKALITE_NETWORK_KINDS limits the faults to some kinds, as in "bridge flapping". The bound on a pause is a promise of
the product, and assumes that its test has the machine to itself.
"""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from tests.kit import budget
from tests.soak.network.replication.history import (
    Event,
    History,
    Lookup,
    check_events,
    check_purges,
    check_steps,
    longest_pause,
)
from tests.soak.network.replication.network import NEEDS, run_isolated

BUDGET_S = 100
KINDS = os.environ.get("KAFKALITE_NETWORK_KINDS", "").split()
COPY_MB = budget.size(200, release=2000)
"""In a much smaller store, the bytes that the breaks may waste would hide a copy that does not resume."""


@pytest.mark.needs(*NEEDS)
@pytest.mark.timeout(900 + budget.seconds(BUDGET_S))
def test_appends_resume_and_nothing_is_lost_repeated_or_stale(
    tmp_path: Path, seed: int, capfd: pytest.CaptureFixture[str]
) -> None:
    with capfd.disabled():  # the report is printed even if the test passes
        run_isolated("partitions", tmp_path, BUDGET_S, seed, *KINDS)


@pytest.mark.needs(*NEEDS)
@pytest.mark.timeout(600 + COPY_MB // 2)
def test_a_copy_resumes_after_its_link_breaks(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with capfd.disabled():
        run_isolated("broken_copy", tmp_path, COPY_MB)


@pytest.mark.needs(*NEEDS, "tap")
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("round_trip_ms", "fault"), [(2, "cut_off"), (30, "kill"), (100, "cut_off")])
def test_a_failover_between_distant_hosts_loses_and_repeats_nothing(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], round_trip_ms: int, fault: str
) -> None:
    with capfd.disabled():
        run_isolated("round_trips", tmp_path, round_trip_ms, fault)


def test_the_checks_notice_each_violation() -> None:
    first = Event(0, "key", "first", -1)
    second = Event(1, "key", "second", 0)
    history = History(
        appends={"first": 0, "second": 1, "refused": "conflict", "timed out": "unknown"},
        lookups=[Lookup("key", -1, None), Lookup("key", 0, first)],
        tasks={1: "enqueued", 2: "canceled", 3: "unknown"},
        purged={b"gone"},
    )

    def violations(*events: Event, lookup: Lookup = history.lookups[0], steps: tuple[int, ...] = (1,)) -> set[str]:
        told = replace(history, lookups=[*history.lookups, lookup])
        return {problem.partition(":")[0] for problem in (*check_events(told, events), *check_steps(told, steps))}

    assert not violations(first, second)
    assert not violations(first, second, Event(2, "key", "timed out", 1), steps=(3, 1))
    assert violations(first) == {"lost"}
    assert violations(first, second, *(Event(n, "key", "timed out", n - 1) for n in (2, 3))) == {"repeated"}
    assert violations(first, second, Event(2, "key", "refused", 1)) == {"refused"}
    assert violations(first, second, Event(2, "key", "timed out", 0)) == {"not serial"}
    assert violations(first, second, lookup=Lookup("key", 1, first)) == {"stale"}
    assert violations(first, second, lookup=Lookup("key", 0, None)) == {"stale"}
    assert violations(first, second, lookup=Lookup("key", 1, Event(2, "key", "timed out", 1))) == {"uncommitted"}
    assert violations(first, second, steps=()) == violations(first, second, steps=(1, 1)) == {"enqueued"}
    assert violations(first, second, steps=(1, 2)) == {"canceled"}
    assert violations(first, second, steps=(1, 3, 3)) == {"unknown"}
    assert [len(list(check_purges(history, {value: {"file"}}))) for value in (b"kept", b"gone")] == [0, 1]
    assert [longest_pause(times, 10, 40) for times in ([5, 11, 30, 35, 90], [11, 12], [])] == [19, 28, 30]
