"""Transactions of Kafka clients whose markers are lost: after a repair no reader waits for them."""

import re
from pathlib import Path

import pytest

import kafkalite
from kafkalite.formats.records.control import MARKER_SIZE
from kafkalite.formats.records.envelope import parse
from kafkalite.network.server.server import serve
from kafkalite.storage.internal_logs import TRANSACTION_LOG
from kafkalite.storage.journal.frame import HEADER_SIZE, RELOCATED, Frame
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.repair.salvage import salvage_whole
from tests.kit.manual_clock import ManualClock
from tests.kit.wire_client import WireClient
from tests.unit.network.server.logs.transactions_kit import Producer
from tests.unit.storage.kit import flip, frames_of, patch, values
from tests.unit.storage.repair.repair_kit import BODY, reported

FIRST = "first"
SECOND = "second"
SEGMENT_BYTES = 512 * 1024
CHECKSUM = HEADER_SIZE + 17
"""A byte of a frame that is of its batch's checksum."""


@pytest.fixture(params=[1, 2], ids=["first", "second"])
def version(request: pytest.FixtureRequest) -> int:
    number: int = request.param
    return number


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
    return [stored for stored in frames if parse(stored.batch).is_control]


def damage(path: Path, *frames: Frame) -> None:
    """Destroy the frames, so that their headers tell nothing."""
    for stored in frames:
        patch(path, stored.position, bytes(BODY))


def readable(path: Path) -> list[list[bytes | None]]:
    with kafkalite.connect(path, create=False) as store:
        return [values(store, name) for name in (FIRST, SECOND)]


@pytest.mark.parametrize("is_commit", [True, False])
def test_outcome_is_taken_from_another_marker(path: Path, version: int, is_commit: bool) -> None:
    frames = transact(path, version, is_commit)
    flip(path, markers(frames[FIRST])[0].position + CHECKSUM)
    flip(path, frames["ids"][-1].position + BODY)
    report = reported(path)
    assert readable(path) == [[b"0", b"last"] if is_commit else [b"last"]] * 2
    assert re.search(r"lost .*marker .*'first', partition 0: offsets 0 to 0", str(report))


def test_outcome_is_taken_from_the_transaction_state(path: Path, version: int) -> None:
    frames = transact(path, version, True)
    damage(path, *markers(frames[FIRST]), *markers(frames[SECOND]))
    reported(path)
    assert readable(path) == [[b"0", b"last"]] * 2


@pytest.mark.parametrize("is_commit", [True, False])
def test_outcome_of_a_relocated_transaction_is_taken_from_the_damaged_marker(
    path: Path, version: int, is_commit: bool
) -> None:
    frames = transact(path, version, is_commit, is_cleaned=True)
    assert any(marker.flags & RELOCATED for marker in markers(frames[FIRST]))
    for original_marker in markers(frames[FIRST]):
        flip(path, original_marker.position + BODY)
    kafkalite.repair(path)
    assert readable(path) == [[b"0", b"last"] if is_commit else [b"last"]] * 2


@pytest.mark.parametrize("is_commit", [True, False])
def test_a_moved_marker_with_the_next_epoch_does_not_decide_that_epoch(path: Path, is_commit: bool) -> None:
    frames = transact(path, 2, is_commit, not is_commit, is_cleaned=True)
    moved = [marker for marker in markers(frames[FIRST]) if marker.flags & RELOCATED]
    assert [parse(marker.batch).producer_epoch for marker in moved] == [1, 2]
    damage(path, *markers(frames[FIRST]))
    kafkalite.repair(path)
    assert readable(path) == [[b"0" if is_commit else b"1", b"last"]] * 2


def test_a_transaction_without_any_trace_of_its_end_is_aborted_before_the_next_one(path: Path, version: int) -> None:
    """The clock stands still, so both transactions have the same start time."""
    frames = transact(path, version, True, True)
    first = [markers(frames[name])[0] for name in (FIRST, SECOND)]
    end = next(stored for stored in frames["ids"] if stored.position > first[1].position)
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
    flip(path, markers(frames[FIRST])[0].position + BODY)
    (kafkalite.repair if is_cleaned else reported)(path)
    assert readable(path) == [[b"0"]] * 2
    manual_clock.jump(3600)
    assert readable(path) == [[b"0", b"last"]] * 2


def at_offset(frames: list[Frame], offset: int) -> list[Frame]:
    return [stored for stored in frames if parse(stored.batch).base_offset == offset]


@pytest.mark.parametrize("is_cleaned", [False, True])
@pytest.mark.parametrize("has_header", [False, True])
@pytest.mark.parametrize("is_commit", [False, True])
@pytest.mark.parametrize("number", range(3))
def test_each_lost_marker_is_reported_and_commits_only_with_evidence(
    path: Path, version: int, number: int, is_commit: bool, has_header: bool, is_cleaned: bool
) -> None:
    outcomes = [is_commit == (index == number) for index in range(3)]
    frames = transact(path, version, *outcomes, is_cleaned=is_cleaned)
    for marker in at_offset(frames[FIRST] + frames[SECOND] * (not is_commit), 2 * number + 1):
        flip(path, marker.position + BODY) if has_header else damage(path, marker)
    report = kafkalite.repair(path)
    outcomes[number] &= has_header or version == 2 or not is_cleaned
    assert readable(path)[0] == [*(b"%d" % index for index in range(3) if outcomes[index]), b"last"]
    (problem,) = (text for text in report.problems if "'first'" in text)
    verdict = "was committed" if outcomes[number] else "is not known"
    assert f"offsets {2 * number} to {2 * number}; the transaction {verdict}" in problem


def test_no_damaged_byte_of_a_moved_abort_marker_commits(path: Path, version: int) -> None:
    frames = at_offset(transact(path, version, False, True, is_cleaned=True)[FIRST], 1)
    (moved,) = (stored for stored in frames if stored.flags & RELOCATED)
    for byte in range(HEADER_SIZE + len(moved.batch)):
        flip(path, moved.position + byte)
        assert salvage_whole(resolve(path)).outcomes == {(moved.log_id, 0): False}, byte
        flip(path, moved.position + byte)


@pytest.mark.parametrize("has_last_state", [False, True])
def test_losing_an_end_and_the_next_beginning_does_not_commit(path: Path, version: int, has_last_state: bool) -> None:
    frames = transact(path, version, False, True)
    abort, commit = markers(frames[FIRST])
    damage(path, *(stored for stored in frames_of(path) if abort.position <= stored.position < commit.position))
    if not has_last_state:
        damage(path, frames["ids"][-1])
    reported(path)
    assert readable(path) == [[b"last"]] * 2


@pytest.mark.parametrize("is_cleaned", [False, True])
@pytest.mark.parametrize("offset", [1, 2, 3], ids=["record", "record of a marker's size", "another producer's marker"])
def test_damage_to_other_batches_aborts_nothing(path: Path, version: int, offset: int, is_cleaned: bool) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic(FIRST)
        store.topic(SECOND)
        with serve(store, port=0) as server, WireClient(server.host, server.port) as client:
            producer = Producer(client, version)
            other = Producer(client, version, "other")
            assert producer.send(b"kept", topic=FIRST) == 0
            topic.append(b"plain")
            assert other.send(bytes(13), topic=FIRST) == other.end(commit=False) == producer.end(commit=True) == 0
        store.compact(purge=is_cleaned)
        log_id = topic._state.log_ids[0]
    (stored,) = at_offset(frames_of(path, log_id), offset)
    assert bool(stored.flags & RELOCATED) == is_cleaned
    assert (len(stored.batch) == MARKER_SIZE) == (offset > 1)
    flip(path, stored.position + BODY)
    assert str(kafkalite.repair(path)).count("or abort marker") == (offset == 3)
    assert readable(path)[0] == ([b"kept"] if offset == 1 else [b"kept", b"plain"])
