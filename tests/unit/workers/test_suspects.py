"""When a suspect gets its turn, and what the dead letter of a job says if no worker could explain it."""

from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.local.share_groups.member import LocalShareMember
from kafkalite.system import clock
from kafkalite.workers.memory import PoolMemory
from kafkalite.workers.messages import Turn, TurnRequest, seats
from kafkalite.workers.slot import Slot
from kafkalite.workers.suspects import ALONE_SECONDS, IDLE_SECONDS, REBALANCE_SECONDS, Suspects
from tests.kit.manual_clock import ManualClock
from tests.unit.workers.kit import fill, store

__all__ = ["store"]
pytestmark = pytest.mark.slow


@pytest.fixture
def busy(monkeypatch: pytest.MonkeyPatch) -> list[Slot]:
    monkeypatch.setattr(Slot, "held", lambda _: [Mock()])
    memory = PoolMemory(2, seats(2).stop)
    return [Slot(number, Mock(concurrency=2, timeout=None), memory.words_of(number)) for number in (1, 2)]


def test_a_last_attempt_waits_for_an_idle_worker_but_not_forever(busy: list[Slot], manual_clock: ManualClock) -> None:
    suspects, request = Suspects(busy, set()), TurnRequest(1, 0, is_last=True)
    suspects.count_kill((1, 0))
    for _ in range(2):
        assert suspects.turn(busy[0], request).delay
        manual_clock.advance(ALONE_SECONDS * 0.6)
    assert suspects.turn(busy[0], request) == Turn(0, is_suspect=True, is_alone=True)


def test_only_suspects_and_last_attempts_wait_for_a_suspect(busy: list[Slot], manual_clock: ManualClock) -> None:
    suspects = Suspects(busy, {(1, 0), (1, 1)})
    first, second, last, other = (TurnRequest(1, offset, is_last=offset == 2) for offset in range(4))
    assert all(suspects.turn(busy[0], one).delay for one in (first, second))
    manual_clock.advance(IDLE_SECONDS + 1)
    assert suspects.turn(busy[0], first) == Turn(0, is_suspect=True)
    assert [suspects.turn(busy[1], one).delay > 0 for one in (second, last, other)] == [True, True, False]
    suspects.end_turn(busy[0])
    assert not suspects.turn(busy[1], second).delay


@pytest.mark.parametrize("cause", ["lock expired", "worker died"])
def test_the_cause_reaches_the_member_that_writes_the_letter(
    store: kafkalite.Store, manual_clock: ManualClock, cause: str
) -> None:
    fill(store, [b"a"])
    options: dict[str, Any] = {"max_delivery_count": 1, "dead_letter": "dead"}
    with store.share_group("g", "jobs", **options) as owner:
        assert owner.poll(timeout=0)
        if cause == "worker died":
            member: Any = owner._acquisitions.member
            member._engine.member_files.end(member._file)
            member._file = None
        manual_clock.advance(31)
        with pytest.MonkeyPatch.context() as patch, store.share_group("g", "jobs", **options) as first:
            patch.setattr(LocalShareMember, "_send_dead_letters", Mock())
            first._acquisitions._exchange(1)
        with store.share_group("g", "jobs", **options) as second:
            second.poll(timeout=0)
    assert [one.error for one in kafkalite.dead_letters(store, "dead")] == [f"its {cause} during its last delivery"]


def test_a_late_acknowledgement_is_logged_by_name(
    store: kafkalite.Store, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    fill(store, [b"a"])
    with store.share_group("g", "jobs") as group:
        group._acquisitions.names[group.poll(timeout=0)[0][:3]] = "task resize"
        manual_clock.advance(31)
    assert "could not release task resize: the lock" in caplog.text


def test_a_remote_suspect_waits_for_the_rebalance_after_its_crash(busy: list[Slot], manual_clock: ManualClock) -> None:
    suspects, request = Suspects(busy, set(), is_remote=True), TurnRequest(1, 0, is_last=False, kills=1)
    suspects.count_kill((1, 0))
    assert suspects.turn(busy[0], request).delay
    busy[1].joined = clock.monotonic()
    assert suspects.turn(busy[0], request).delay
    manual_clock.advance(REBALANCE_SECONDS + 1)
    assert not suspects.turn(busy[0], request).delay


@pytest.mark.parametrize("is_last", [False, True])
def test_a_long_suspect_excludes_only_last_attempts(busy: list[Slot], manual_clock: ManualClock, is_last: bool) -> None:
    suspects = Suspects(busy, set())
    long, second, third = (TurnRequest(1, offset, is_last and offset > 0) for offset in range(3))
    for one in (long, second, third):
        suspects.count_kill(one[:2])
    assert [suspects.turn(busy[0], one).delay > 0 for one in (long, second)] == [False, True]
    manual_clock.advance(ALONE_SECONDS + 1)
    assert [suspects.turn(busy[0], one).delay > 0 for one in (second, third)] == [is_last, True]


@pytest.mark.parametrize(("max_crashes", "kills", "started"), [(5, 1, 50), (4, 1, 2), (0, 1, 2), (5, 2, 1)])
def test_long_jobs_with_attempts_to_spare_restart_together_after_one_crash(
    busy: list[Slot], manual_clock: ManualClock, max_crashes: int, kills: int, started: int
) -> None:
    suspects = Suspects(busy, set(), max_crashes=max_crashes)
    waiting = [TurnRequest(1, offset, is_last=False) for offset in range(50)]
    for one in waiting * kills:
        suspects.count_kill(one[:2])
    for _ in range(2):
        waiting = [one for one in waiting if suspects.turn(busy[0], one).delay]
        manual_clock.advance(IDLE_SECONDS + 1)
    assert 50 - len(waiting) == started
