"""Transactions of Kafka clients whose markers are lost: after a repair no reader waits for them."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.formats.records.envelope import parse
from kafkalite.server.server import serve
from kafkalite.storage.internal_logs import TRANSACTION_LOG
from kafkalite.storage.journal.frame import RELOCATED, Frame
from tests.default.server.logs.test_transactions import Producer
from tests.default.storage.kit import flip, frames_of, values
from tests.default.storage.repair.test_repair import BODY, reported
from tests.kit.manual_clock import ManualClock
from tests.kit.wire_client import WireClient

FIRST, SECOND = "first", "second"
SEGMENT_BYTES = 512 * 1024


@pytest.fixture(params=[1, 2], ids=["first", "second"])
def version(request: pytest.FixtureRequest) -> int:
    found: int = request.param
    return found


def transact(path: Path, version: int, *outcomes: bool | None, is_cleaned: bool = False) -> dict[str, list[Frame]]:
    """Transactions of one producer in two topics, each with a record in both; None leaves it open.

    With `is_cleaned` the cleaner then moves all of them to another segment. Returns the frames of each topic,
    and of the transactional ids.
    """
    with kafkalite.connect(path, segment_bytes=SEGMENT_BYTES) as store:
        for name in (FIRST, SECOND):
            store.topic(name)
        with serve(store, port=0) as server, WireClient(server.host, server.port) as client:
            producer = Producer(client, version)
            for number, is_commit in enumerate(outcomes):
                for name in (FIRST, SECOND):
                    assert producer.send(b"%d" % number, topic=name) == 0
                if is_commit is not None:
                    assert producer.end(commit=is_commit) == 0
        for name in (FIRST, SECOND):
            store.topic(name).append(b"last")
        if is_cleaned:
            for _ in range(30):
                store.topic("gone").append(bytes(100_000))
            store.delete_topic("gone")
            store.compact()
        logs = {name: store.topic(name)._state.log_ids[0] for name in (FIRST, SECOND)}
    return {name: frames_of(path, log_id) for name, log_id in (logs | {"ids": TRANSACTION_LOG}).items()}


def markers(frames: list[Frame]) -> list[Frame]:
    return [one for one in frames if parse(one.batch).is_control]


def damage(path: Path, *frames: Frame) -> None:
    for one in frames:
        flip(path, one.position + BODY)


def readable(path: Path) -> list[list[bytes | None]]:
    with kafkalite.connect(path, create=False) as store:
        return [values(store, name) for name in (FIRST, SECOND)]


@pytest.mark.parametrize("is_commit", [True, False])
def test_outcome_is_taken_from_another_marker(path: Path, version: int, is_commit: bool) -> None:
    frames = transact(path, version, is_commit)
    damage(path, *markers(frames[FIRST]), frames["ids"][-1])
    report = reported(path)
    assert readable(path) == [[b"0", b"last"] if is_commit else [b"last"]] * 2
    assert "without the marker of their transaction: topic 'first', partition 0: offsets 0 to 0" in str(report)


def test_outcome_is_taken_from_the_transaction_state(path: Path, version: int) -> None:
    frames = transact(path, version, True)
    damage(path, *markers(frames[FIRST]), *markers(frames[SECOND]))
    reported(path)
    assert readable(path) == [[b"0", b"last"]] * 2


@pytest.mark.parametrize("is_commit", [True, False])
def test_outcome_of_a_relocated_transaction_is_taken_from_another_marker(
    path: Path, version: int, is_commit: bool
) -> None:
    frames = transact(path, version, is_commit, is_cleaned=True)
    assert any(one.flags & RELOCATED for one in markers(frames[FIRST]))
    damage(path, *markers(frames[FIRST]))
    kafkalite.repair(path)
    assert readable(path) == [[b"0", b"last"] if is_commit else [b"last"]] * 2


@pytest.mark.parametrize("is_commit", [True, False])
def test_a_moved_marker_with_the_next_epoch_does_not_decide_that_epoch(path: Path, is_commit: bool) -> None:
    frames = transact(path, 2, is_commit, not is_commit, is_cleaned=True)
    moved = [one for one in markers(frames[FIRST]) if one.flags & RELOCATED]
    assert [parse(one.batch).producer_epoch for one in moved] == [1, 2]
    damage(path, *markers(frames[FIRST]))
    kafkalite.repair(path)
    assert readable(path) == [[b"0" if is_commit else b"1", b"last"]] * 2


def test_a_transaction_without_any_trace_of_its_end_is_aborted_before_the_next_one(path: Path, version: int) -> None:
    """The clock stands still, so both transactions have the same start time."""
    frames = transact(path, version, True, True)
    first = [markers(frames[name])[0] for name in (FIRST, SECOND)]
    end = next(one for one in frames["ids"] if one.position > first[1].position)
    damage(path, *first, end)
    reported(path)
    assert readable(path) == [[b"1", b"last"]] * 2


@pytest.mark.parametrize("is_commit", [True, False])
def test_the_marker_of_the_next_transaction_does_not_decide(path: Path, version: int, is_commit: bool) -> None:
    frames = transact(path, version, is_commit, not is_commit)
    damage(path, markers(frames[FIRST])[0])
    reported(path)
    assert readable(path) == [[b"0" if is_commit else b"1", b"last"]] * 2


@pytest.mark.parametrize("is_cleaned", [False, True])
def test_a_transaction_that_is_open_stays_open_until_its_timeout(
    path: Path, version: int, manual_clock: ManualClock, is_cleaned: bool
) -> None:
    frames = transact(path, version, True, None, is_cleaned=is_cleaned)
    damage(path, markers(frames[FIRST])[0])
    (kafkalite.repair if is_cleaned else reported)(path)
    assert readable(path) == [[b"0"]] * 2
    manual_clock.jump(3600)
    assert readable(path) == [[b"0", b"last"]] * 2
