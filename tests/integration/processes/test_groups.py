"""Consumer groups across processes and threads: members that join, leave, are killed and stopped, while producers run.

An `AckFile` outside the store gets one line whenever a member starts to process a record:

    member, partition, offset, microseconds since boot

The group's own state changes are replayed from the records of `__consumer_offsets`, frame by frame.
"""

import random
import signal
import statistics
import time
from pathlib import Path
from typing import Any, Final

import pytest

import kafkalite
from kafkalite.formats.codec.group_records import ConsumerGroupCurrentMemberAssignment
from tests.integration.processes.conftest import Fork
from tests.integration.processes.groups_kit import (
    FIRST_MEMBER,
    PARTITIONS,
    READY,
    STOPS,
    Crowd,
    Handled,
    Owners,
    assert_all_handled,
    assert_in_order,
    consume,
    handled,
    make,
    now_us,
    produce,
    replayed,
    run_turmoil,
)
from tests.kit.forks import Board, results, until
from tests.kit.procs import AckFile, whole_lines

MAX_MEMBERS: Final = 480


class Tail:
    """The notes, read on from where the last look ended."""

    def __init__(self, log: Path) -> None:
        self._log = log
        self._at = 0

    def __call__(self) -> list[Handled]:
        with self._log.open("rb") as stream:
            stream.seek(self._at)
            data = stream.read()
        whole = data[: data.rfind(b".") + 1]
        self._at += len(whole)
        return [Handled(*line) for line in whole_lines(whole)]


# The group's own log


# What was handled, against what was promised


@pytest.mark.full
def test_members_come_and_go_while_producers_run(fork: Fork, board: Board, scratch: Path, seed: int) -> None:
    run_turmoil(fork, board, scratch, random.Random(seed), range(40), 0.1)


def takeovers(fork: Fork, board: Board, scratch: Path, kills: int) -> list[float]:
    """Kill one of two members so many times: how long each time, in ms, until all it had is consumed again."""
    path = scratch / "store"
    log = scratch / "handled"
    make(path)
    crowd = Crowd(fork, path, log, board, {})
    producer = fork(produce, path, board, 0.002, scratch / "produced")
    crowd.join()
    takeover_ms = []
    tail = Tail(log)
    until(log.exists, "the first member has begun")
    for _ in range(kills):
        victim = crowd.join()
        mine: set[int] = set()

        def has_half(victim: int = victim, mine: set[int] = mine) -> bool:
            mine |= {line.partition for line in tail() if line.member == victim}
            return len(mine) == PARTITIONS // 2

        until(has_half, "the new member has its half")
        crowd.kill(victim)
        killed_at = crowd.killed[-1][1]
        back: dict[int, int] = {}

        def is_back(mine: set[int] = mine, killed_at: int = killed_at, back: dict[int, int] = back) -> bool:
            for line in tail():
                if line.member == 0 and line.partition in mine and line.at_us > killed_at:
                    back.setdefault(line.partition, line.at_us)
            return len(back) == len(mine)

        until(is_back, "its partitions are consumed again")
        takeover_ms.append((max(back.values()) - killed_at) / 1000)
    board[STOPS] = 1
    counts = producer.result()
    until(lambda: len({(line.partition, line.offset) for line in handled(log)}) >= sum(counts), "all is handled")
    crowd.leave(0)
    assert_all_handled(handled(log), dict(enumerate(counts)), kills)
    assert_in_order(handled(log))
    replayed(path)
    with kafkalite.connect(path) as store:
        assert store.check().ok
    return takeover_ms


def show_takeovers(found: list[float]) -> None:
    ordered = sorted(found)
    p99 = ordered[max(0, round(len(ordered) * 0.99) - 1)]
    print(
        f"{len(found)} kills, session_timeout_ms=45000: consumed again after {statistics.median(found):.0f} ms "
        f"(median), {p99:.0f} ms (p99), {ordered[-1]:.0f} ms (most)"
    )


@pytest.mark.gate
def test_in_flight_records_of_a_killed_member_are_redelivered(fork: Fork, board: Board, scratch: Path) -> None:
    show_takeovers(takeovers(fork, board, scratch, 10))


@pytest.mark.release
def test_a_hundred_members_are_killed(fork: Fork, board: Board, scratch: Path) -> None:
    show_takeovers(takeovers(fork, board, scratch, 100))


def test_killed_sole_member_repeats_the_in_flight_record(fork: Fork, board: Board, scratch: Path) -> None:
    """Nobody lives to commit what it had confirmed: that is done by who opens the store next."""
    path = scratch / "store"
    log = scratch / "handled"
    make(path, 100)
    settings = {"auto_commit_interval_ms": 3_600_000}
    for number, enough in enumerate((50, 250, 600)):
        victim = fork(consume, path, log, number, board, settings)
        until(lambda enough=enough: len(handled(log)) > enough, "some more are handled")
        victim.kill()
    with kafkalite.connect(path) as store, store.consumer_group("g", "t") as group, AckFile(log) as notes:
        for record in group.records(until="end"):
            notes.append(99, record.partition, record.offset, now_us())
        assert store.check().ok
    repeats = assert_all_handled(handled(log), dict.fromkeys(range(PARTITIONS), 100), deaths=3)
    print(f"{repeats.total() - 100 * PARTITIONS} repeats of 3 deaths")


def hang_in(path: Path, log: Path, board: Board, number: int, settings: dict[str, Any]) -> list[int]:
    """A member that begins a record each 10 ms."""
    seen: list[int] = []
    with kafkalite.connect(path) as store, store.consumer_group("g", "t", **settings) as group, AckFile(log) as notes:
        while not board[FIRST_MEMBER + number]:
            for record in group.records(until=None, timeout=0.02):
                notes.append(number, record.partition, record.offset, now_us())
                seen.append(record.offset)
                time.sleep(0.01)
                if board[FIRST_MEMBER + number]:
                    break
    return seen


@pytest.mark.full
def test_a_stopped_member_is_fenced_and_comes_back(fork: Fork, board: Board, scratch: Path) -> None:
    path = scratch / "store"
    log = scratch / "handled"
    make(path, 100)
    settings = {"session_timeout_ms": 1200, "auto_commit_interval_ms": 10}
    stopped = fork(hang_in, path, log, board, 0, settings)
    until(lambda: len(handled(log)) > 5, "the first one works")

    stopped.stop_outside_locks(path)
    other = fork(hang_in, path, log, board, 1, settings)
    until(lambda: {line.partition for line in handled(log) if line.member == 1} == set(range(PARTITIONS)), "all move")

    stopped.signal(signal.SIGCONT)
    until(lambda: len({(line.partition, line.offset) for line in handled(log)}) == 800, "all is handled")
    back_at = len(handled(log))
    board[FIRST_MEMBER] = board[FIRST_MEMBER + 1] = 1
    results([stopped, other])  # This raises if a member has failed.

    assert back_at >= 800
    repeats = assert_all_handled(handled(log), dict.fromkeys(range(PARTITIONS), 100), deaths=3)
    print(f"{repeats.total() - 800} repeats of one fencing")
    assert len(replayed(path).members) == 3, "the stopped one joined again, as another"
    with kafkalite.connect(path) as store:
        assert store.check().ok


def test_a_process_that_had_no_members_for_long_is_not_taken_for_a_stopped_one(
    fork: Fork, board: Board, scratch: Path
) -> None:
    path = scratch / "store"
    log = scratch / "handled"
    make(path)
    with kafkalite.connect(path) as store:
        for partition in range(PARTITIONS):
            store.topic("t").append(b"x", partition=partition)
    neighbor = fork(consume, path, log, 0, board, {})
    until(lambda: board[READY] == 1, "the neighbor watches")

    lost: list[object] = []
    with kafkalite.connect(path) as store:
        settings: dict[str, Any] = {"session_timeout_ms": 1100, "on_lost": lambda *_: lost.append(1)}
        stood_still = True
        while stood_still:
            lost.clear()
            with store.consumer_group("g", "t"):
                pass
            time.sleep(1.3)
            began = time.monotonic()
            with store.consumer_group("g", "t", **settings) as group:
                for _ in range(4):
                    group.poll(timeout=0.05)
            stood_still = bool(lost) and time.monotonic() - began > 1  # then it was stopped, and this proves nothing

        assert not lost
        board[FIRST_MEMBER] = 1
        neighbor.result()
        assert store.check().ok


def step_of(*records: Any) -> list[tuple[bytes, bytes | None]]:
    return [(record.key(), record.value()) for record in records]


def assigned(
    member_id: str, owned: tuple[int, ...], revoked: tuple[int, ...] = ()
) -> ConsumerGroupCurrentMemberAssignment:
    return ConsumerGroupCurrentMemberAssignment(
        group_id="g",
        member_id=member_id,
        member_epoch=1,
        previous_member_epoch=0,
        state=int(bool(revoked)),
        assigned_partitions={b"t" * 16: owned},
        partitions_pending_revocation={b"t" * 16: revoked} if revoked else {},
    )


def test_canary_a_partition_with_two_owners_is_seen() -> None:
    first = assigned("one", (0, 1))
    gives = assigned("one", (0,), (1,))
    other = assigned("other", (1,))
    Owners().replay(enumerate([step_of(first), [(first.key(), None)], step_of(other)]))
    with pytest.raises(AssertionError, match="one's and other's"):
        Owners().replay(enumerate([step_of(first), step_of(gives), step_of(other)]))


def test_canary_lost_repeated_and_unordered_records_are_seen() -> None:
    lines = [Handled(0, 0, offset, offset) for offset in range(3)]
    assert_all_handled(lines, {0: 3}, 0)
    assert_in_order(lines)
    with pytest.raises(AssertionError, match="never handled"):
        assert_all_handled(lines, {0: 4}, 0)
    with pytest.raises(AssertionError, match="1 repeats of 0 deaths"):
        assert_all_handled([*lines, lines[0]], {0: 3}, 0)
    with pytest.raises(AssertionError, match="after 2"):
        assert_in_order([*lines, lines[0]])
