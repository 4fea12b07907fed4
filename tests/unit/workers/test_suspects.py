"""When a *suspect*, a record that was in flight during repeated worker crashes, is run again.

Also covers what a job's dead letter says if no worker could report the cause.
"""

from collections import defaultdict
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.local.share_groups.member import LocalShareMember
from kafkalite.system import clock
from kafkalite.workers.history import BatchLimit, PartitionHistory
from kafkalite.workers.in_flight import Call
from kafkalite.workers.messages import Turn, TurnRequest
from kafkalite.workers.suspects import Suspects
from tests.kit.manual_clock import ManualClock
from tests.unit.workers.kit import fill, store

__all__ = ["store"]


LOG_ID = 1


class Pool:
    """The suspects of one partition, in workers that have names."""

    def __init__(self) -> None:
        histories = defaultdict[int, PartitionHistory](PartitionHistory)
        self.history = histories[LOG_ID]
        self.suspects = Suspects(histories)

    def crash(self, *offsets: int, record_count: int = 1) -> None:
        """Crash the worker "first", ten seconds after these records began."""
        began_ms = clock.awake_ms() - 10_000
        partition = kafkalite.TopicPartition("jobs", 0)
        calls = [Call(began_ms, LOG_ID, offset, record_count, 1, 0, partition, 0, 0, b"") for offset in offsets]
        self.suspects.count_crash("first", calls)
        self.suspects.forget("first")

    def turn(self, offset: int, worker: str = "first", *, is_last: bool = False, has_room: bool = True) -> Turn:
        return self.suspects.turn(worker, TurnRequest(LOG_ID, offset, is_last), may_run_alone=has_room)


def test_records_restart_together_after_one_crash() -> None:
    pool = Pool()

    pool.crash(0, 1)

    assert pool.turn(0) == Turn()
    assert pool.turn(1) == Turn()


def test_a_worker_has_one_half_on_trial_for_twice_the_time_to_the_crash(manual_clock: ManualClock) -> None:
    pool = Pool()
    pool.crash(0, 1, 2, 3)
    pool.crash(0, 1, 2, 3)

    assert pool.turn(0) == Turn(is_excused=True)
    assert pool.turn(3) == Turn(is_excused=True)
    assert pool.turn(2, "second") == Turn(is_excused=True)
    assert pool.turn(99) == Turn()

    manual_clock.advance(19)
    assert pool.turn(1).delay

    manual_clock.advance(2)
    assert pool.turn(1) == Turn(is_excused=True)


@pytest.mark.parametrize(("culprit", "max_rounds"), [(None, 2), (0, 17), (100, 17), (255, 17)])
def test_the_rounds_of_a_search_grow_with_the_logarithm_of_the_suspects(culprit: int | None, max_rounds: int) -> None:
    pool = Pool()
    unfinished = set(range(256))
    for _ in range(3):
        pool.crash(*unfinished)

    for _ in range(max_rounds):
        started = [offset for offset in sorted(unfinished) if not pool.turn(offset).delay]
        if culprit in started and len(started) > 1:
            pool.crash(*started)
            continue
        for offset in started:
            pool.suspects.end_turn("first", (LOG_ID, offset))
            unfinished.remove(offset)

    assert unfinished == set()


def test_the_halves_of_dead_pools_are_not_excused() -> None:
    pool = Pool()
    for offset in range(4):
        pool.suspects.inherit((LOG_ID, offset), 2, was_alone=False, trial_size=2)

    assert pool.turn(0) == Turn()
    assert pool.turn(1, "second") == Turn()
    assert pool.turn(2, "third").delay


def test_a_crash_during_a_trial_counts_only_against_the_suspect() -> None:
    pool = Pool()
    pool.crash(0, 1)
    pool.crash(0, 1)

    pool.turn(1)
    pool.crash(0, 1)

    assert pool.turn(0, "second") == Turn()
    assert pool.turn(1) == Turn(is_alone=True)

    pool.crash(1)

    assert pool.turn(1) == Turn(is_alone=True, has_crashed_alone=True)


def test_a_last_run_is_alone_and_waits_until_its_worker_could_be_replaced() -> None:
    pool = Pool()

    assert pool.turn(0, is_last=True, has_room=False).delay
    assert pool.turn(0, is_last=True) == Turn(is_alone=True)


def test_the_suspects_of_dead_pools_run_one_at_a_time_in_the_whole_pool(manual_clock: ManualClock) -> None:
    pool = Pool()
    for offset in (0, 1):
        pool.suspects.inherit((LOG_ID, offset), 2, was_alone=False)

    pool.turn(0)
    manual_clock.advance(60)
    assert pool.turn(1, "second").delay

    pool.suspects.end_turn("first", (LOG_ID, 0))
    assert pool.turn(1, "second") == Turn()


def test_a_crash_halves_a_batch_and_counts_against_none_of_its_records() -> None:
    pool = Pool()

    pool.crash(10, record_count=5)

    assert pool.history == PartitionHistory(batch_limit=BatchLimit(size=3, end=15))


@pytest.mark.parametrize("cause", ["lock expired", "worker died"])
def test_the_cause_reaches_the_member_that_writes_the_letter(
    store: kafkalite.Store, manual_clock: ManualClock, cause: str
) -> None:
    fill(store, [b"a"])
    options: dict[str, Any] = {"max_delivery_count": 1, "dead_letter": "dead", "acquire_timeout_ms": 30_000}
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
    assert [letter.error for letter in kafkalite.dead_letters(store, "dead")] == [
        f"its {cause} during its last delivery"
    ]


def test_a_late_acknowledgement_is_logged_by_name(
    store: kafkalite.Store, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    fill(store, [b"a"])
    with store.share_group("g", "jobs", acquire_timeout_ms=30_000) as group:
        group._acquisitions.names[group.poll(timeout=0)[0][:3]] = "task resize"
        manual_clock.advance(31)
    assert "not release task resize" in caplog.text
