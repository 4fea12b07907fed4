"""Append: group commit, preconditions, sequences, segment rolls, and system errors."""

import errno
import os
from collections.abc import Sequence
from typing import Any

import pytest

from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import (
    OffsetConflictError,
    OutcomeUnknownError,
    ProducerFencedError,
    RecordTooLargeError,
    SequenceError,
    StoreBusyError,
    StoreFailedError,
    StoreFullError,
    UnknownTopicError,
)
from kafkalite.storage import catalog_changes
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.index import ProducerState
from kafkalite.storage.index.producers import SEQUENCE_LIMIT, duplicate_offset, next_state
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.frame import HEADER_SIZE
from kafkalite.storage.operations import NeedsSpace
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk, locks
from kafkalite.system.clock import Deadline
from tests.unit.storage.commit_kit import FORTY, read, room
from tests.unit.storage.kit import LOG, Fault, append, batch, frames_of, held_by_thread, sized


def ends(engine: Engine, *log_ids: int) -> list[int]:
    with engine.index.reading, engine.index.snapshot() as transaction:
        return [index.log_end(transaction, log_id)[0] for log_id in log_ids]


def together(engine: Engine, *operations: Operation) -> None:
    """Append operations as one group, as the leader of threads that wait for WRITE does."""
    *others, last = operations
    engine.committer._queue.extend(others)
    engine.committer.submit([last], FORTY)
    engine.flush()


# Groups


def test_offsets_continue_at_the_log_end(engine: Engine) -> None:
    assert engine.commit(append(b"a", b"b")).offsets == [0]
    assert engine.commit(append(b"c")).offsets == [2]
    assert engine.commit(append(b"d", log_id=LOG + 1)).offsets == [0]
    assert ends(engine, LOG, LOG + 1, LOG + 2) == [3, 1, 0]


def test_a_group_is_one_transaction_and_one_write(engine: Engine) -> None:
    operations = [append(b"%d" % number, log_id=LOG + number % 3) for number in range(9)]
    with Fault(0) as counted:
        together(engine, *operations)
    assert counted.fault_points.count("write") == 1
    assert [operation.offsets for operation in operations] == [[0]] * 3 + [[1]] * 3 + [[2]] * 3
    assert [operation.end for operation in operations] == sorted(operation.end for operation in operations)
    assert all(operation.is_done and operation.error is None for operation in operations)


def test_other_threads_append_only_queued_operations(engine: Engine) -> None:
    committer = engine.committer
    never_queued = StoreBusyError("busy")
    queued = StoreBusyError("busy")
    operation = append(b"x")
    with held_by_thread(engine.locks.write):
        committer._withdraw([append(b"y")], never_queued)
        committer._queue.append(operation)
        committer._withdraw([operation], queued)
    committer._withdraw([operation], queued)
    assert never_queued.__cause__ is None
    assert isinstance(queued.__cause__, OutcomeUnknownError)
    assert list(committer._queue) == []


def test_an_operation_that_another_thread_appended_during_the_wait_for_the_lock_is_not_appended_again(
    engine: Engine,
) -> None:
    operation = append(b"x")
    for _ in range(2):
        engine.locks.write.holding(FORTY, engine.committer._append, [operation])
    assert ends(engine, LOG) == [1]


def test_retry_during_another_threads_append_is_written_once(engine: Engine) -> None:
    operation = append(b"x")
    with held_by_thread(engine.locks.write):
        for _ in range(3):
            with pytest.raises(OutcomeUnknownError):
                engine.commit(operation, 0.01)
    engine.commit(append(b"y"))
    engine.commit(operation)
    assert ends(engine, LOG) == [2]


def test_failed_operation_does_not_affect_its_group(engine: Engine) -> None:
    before = append(b"before")
    after = append(b"after")
    conflicting = Operation([Append(LOG, batch(b"x")), Append(LOG + 1, batch(b"y"), None, 7)])
    together(engine, before, conflicting, after)
    assert isinstance(conflicting.error, OffsetConflictError)
    assert conflicting.error.expected == 7
    assert conflicting.error.actual == 0
    assert before.offsets == [0]
    assert after.offsets == [1]
    assert before.error is None
    assert after.error is None
    assert ends(engine, LOG, LOG + 1) == [2, 0]


@pytest.mark.parametrize("place", [0, 1, 2])
def test_each_operation_of_a_group_fails_in_turn(engine: Engine, place: int) -> None:
    operations = [append(b"%d" % number) for number in range(3)]
    operations[place] = Operation([Append(LOG, batch(b"x"), None, 99)])
    together(engine, *operations)
    good = [operation for number, operation in enumerate(operations) if number != place]
    assert [operation.offsets for operation in good] == [[0], [1]]
    assert isinstance(operations[place].error, OffsetConflictError)


def test_single_failed_operation_writes_nothing(engine: Engine) -> None:
    tail = engine.index.positions().tail
    with pytest.raises(OffsetConflictError, match="ends at offset 0"):
        engine.commit(Operation([Append(LOG, batch(b"x"), None, 1)]))
    assert engine.index.positions().tail == tail


def test_an_empty_operation_succeeds(engine: Engine) -> None:
    operation = engine.commit(Operation())
    assert operation.offsets == []
    assert operation.error is None


def test_operations_are_appended_in_queue_order(engine: Engine) -> None:
    catalog_changes.create_topic(engine, "t", 1, {})
    operations = [append(b"%d" % number) for number in range(50)]
    together(engine, *operations)
    assert [operation.offsets[0] for operation in operations] == list(range(50))
    assert read(engine, "t") == [b"%d" % number for number in range(50)]


def test_decide_sees_earlier_queued_operations(engine: Engine) -> None:
    seen = []

    def decide(snapshot: Snapshot) -> Sequence[Append]:
        seen.append(snapshot.log_end_offset(LOG))
        return [Append(LOG, batch(b"decided"))]

    first = append(b"first")
    decided = Operation(decide=decide)
    last = append(b"last")
    together(engine, first, decided, last)
    assert seen == [1]
    assert [operation.offsets for operation in (first, decided, last)] == [[0], [1], [2]]


def test_decide_that_raises_fails_only_its_operation(engine: Engine) -> None:
    def decide(_: Any) -> Sequence[Append]:
        raise UnknownTopicError("no such topic")

    first = append(b"first")
    decided = Operation(decide=decide)
    last = append(b"last")
    together(engine, first, decided, last)
    assert isinstance(decided.error, UnknownTopicError)
    assert first.offsets == [0]
    assert last.offsets == [1]


# Conditions


def test_precondition_sees_appends_of_the_same_group(engine: Engine) -> None:
    operations = [Operation([Append(LOG, batch(b"x", b"y"), None, expected)]) for expected in (0, 2, 2, 4)]
    together(engine, *operations)
    assert [type(operation.error) for operation in operations] == [type(None)] * 2 + [OffsetConflictError, type(None)]
    error = operations[2].error
    assert isinstance(error, OffsetConflictError)
    assert error.expected == 2
    assert error.actual == 4


def test_preconditions_on_several_logs_are_atomic(engine: Engine) -> None:
    engine.commit(append(b"x"))
    for first, second in ((1, 1), (0, 0)):
        with pytest.raises(OffsetConflictError):
            engine.commit(
                Operation([Append(LOG, batch(b"a"), None, first), Append(LOG + 1, batch(b"b"), None, second)])
            )
    assert ends(engine, LOG, LOG + 1) == [1, 0]
    engine.commit(Operation([Append(LOG, batch(b"a"), None, 1), Append(LOG + 1, batch(b"b"), None, 0)]))
    assert ends(engine, LOG, LOG + 1) == [2, 1]


def test_a_commit_over_many_logs_is_one_run_of_frames_with_one_commit_flag(engine: Engine) -> None:
    engine.commit(Operation([Append(LOG + number, batch(b"x" * number)) for number in range(100)]))
    frames = [stored for stored in frames_of(engine.place.path) if stored.log_id >= LOG]
    assert [stored.log_id for stored in frames] == list(range(LOG, LOG + 100))
    assert [stored.is_commit for stored in frames] == [False] * 99 + [True]


# Sequences


def sequenced(sequence: int, count: int = 1, epoch: int = 0, log_id: int = LOG) -> Operation:
    return append(
        *[b"%d" % sequence] * count, log_id=log_id, producer_id=7, producer_epoch=epoch, base_sequence=sequence
    )


def test_duplicate_batch_returns_its_first_offset_and_is_written_once(engine: Engine) -> None:
    for number in range(5):
        engine.commit(sequenced(number * 2, 2))
    tail = engine.index.positions().tail
    for number in range(5):
        assert engine.commit(sequenced(number * 2, 2)).offsets == [number * 2]
    assert engine.index.positions().tail == tail


@pytest.mark.usefixtures("regular_first_segment")
def test_duplicate_batch_does_not_roll_the_segment(engine: Engine) -> None:
    large = append(bytes(300_000), producer_id=7, producer_epoch=0, base_sequence=0)
    again = append(bytes(300_000), producer_id=7, producer_epoch=0, base_sequence=0)
    engine.commit(large)
    engine.allocator.prepare(0, Deadline(60))
    assert engine.commit(again).offsets == [0]
    engine.commit(append(b"1"))
    with engine.reading, engine.snapshot() as transaction:
        assert len(list(index.rows(transaction, index.SEGMENTS))) == 1


def test_only_five_batches_per_producer_are_remembered(engine: Engine) -> None:
    for number in range(6):
        engine.commit(sequenced(number))
    assert engine.commit(sequenced(1)).offsets == [1]
    with pytest.raises(SequenceError, match="6 is next"):
        engine.commit(sequenced(0))


@pytest.mark.parametrize(("sequence", "count"), [(3, 1), (0, 2), (1, 2), (100, 1)])
def test_sequence_gap_and_overlapping_batch_are_rejected(engine: Engine, sequence: int, count: int) -> None:
    engine.commit(sequenced(0))
    engine.commit(sequenced(1))
    with pytest.raises(SequenceError, match="2 is next"):
        engine.commit(sequenced(sequence, count))
    assert engine.commit(sequenced(2)).offsets == [2]


def test_duplicates_within_one_group_are_detected(engine: Engine) -> None:
    operations = [sequenced(0), sequenced(0), sequenced(1), sequenced(0), sequenced(1)]
    together(engine, *operations)
    assert [operation.offsets for operation in operations] == [[0], [0], [1], [0], [1]]
    assert ends(engine, LOG) == [2]


def test_sequences_wrap_to_zero(engine: Engine) -> None:
    start = SEQUENCE_LIMIT - 3
    engine.commit(sequenced(start, 2))
    engine.commit(sequenced(SEQUENCE_LIMIT - 1, 3))
    assert engine.commit(sequenced(2)).offsets == [5]
    assert engine.commit(sequenced(SEQUENCE_LIMIT - 1, 3)).offsets == [2]
    with pytest.raises(SequenceError, match="3 is next"):
        engine.commit(sequenced(SEQUENCE_LIMIT - 2))
    exact = SEQUENCE_LIMIT - 2
    engine.commit(sequenced(exact, 2, log_id=LOG + 1))
    assert engine.commit(sequenced(0, log_id=LOG + 1)).offsets == [2]


def test_a_newer_epoch_fences_the_older_one(engine: Engine) -> None:
    engine.commit(sequenced(0, epoch=3))
    assert engine.commit(sequenced(0, epoch=4)).offsets == [1]
    with pytest.raises(ProducerFencedError, match="epoch 4"):
        engine.commit(sequenced(1, epoch=3))
    assert engine.commit(sequenced(1, epoch=4)).offsets == [2]
    assert ends(engine, LOG) == [3]


def test_commit_that_is_partly_a_duplicate(engine: Engine) -> None:
    engine.commit(sequenced(0))
    first = sequenced(0).appends[0]
    second = sequenced(0, log_id=LOG + 1).appends[0]
    assert engine.commit(Operation([first, second])).offsets == [0, 0]
    assert ends(engine, LOG, LOG + 1) == [1, 1]
    assert frames_of(engine.place.path)[-1].is_commit


def test_duplicate_of_an_unpublished_batch_waits_for_publication(engine: Engine) -> None:
    operation = sequenced(0)
    engine.committer.submit([operation], FORTY)
    assert engine.index.positions().published < operation.end
    assert engine.commit(sequenced(0)).offsets == [0]
    assert engine.index.positions().published >= operation.end


def test_conflict_waits_until_the_conflicting_batch_is_published(engine: Engine) -> None:
    unpublished = append(b"x")
    engine.committer.submit([unpublished], FORTY)
    with pytest.raises(OffsetConflictError):
        engine.commit(Operation([Append(LOG, batch(b"y"), None, 0)]))
    assert engine.index.positions().published >= unpublished.end


def test_the_state_of_a_producer_step_by_step() -> None:
    state: ProducerState | None = None
    for number in range(7):
        sealed = batch(b"x", producer_id=7, producer_epoch=0, base_sequence=number)
        assert duplicate_offset(state, sealed) is None
        state = next_state(state, sealed, number * 10)
    assert state is not None
    assert [entry[2] for entry in state.batches] == [20, 30, 40, 50, 60]
    newer = next_state(state, batch(b"x", producer_id=7, producer_epoch=1, base_sequence=0), 70)
    assert newer is not None
    assert newer.epoch == 1
    assert newer.batches == ((0, 0, 70),)


# Rolls


@pytest.mark.parametrize("more", [-64, -16, -9, -8, -7, -1, 0, 1, 7, 8, 9, 64])
def test_commit_near_the_remaining_segment_size(engine: Engine, more: int) -> None:
    catalog_changes.create_topic(engine, "t", 1, {})
    sealed = sized(room(engine) - HEADER_SIZE + more)
    before = segment.number_of(engine.index.positions().tail)
    engine.commit(Operation([Append(LOG, sealed)]))
    engine.commit(append(b"next"))
    engine.commit(append(b"last"))
    positions = engine.index.positions()
    assert segment.number_of(positions.tail) > before
    journal = engine.journal
    for number in range(1, segment.number_of(positions.tail)):
        header = journal.header(number)
        following = journal.header(number + 1)
        assert header.start < following.predecessor <= segment.position_of(number, header.size)
    assert read(engine, "t")[1:] == [b"next", b"last"]


@pytest.mark.parametrize("size", [600 * 1024, 3 << 20, 40 << 20])
def test_a_commit_larger_than_a_segment_gets_one_of_its_own(engine: Engine, size: int) -> None:
    catalog_changes.create_topic(engine, "t", 1, {})
    engine.commit(append(b"first"))
    engine.commit(Operation([Append(LOG, sized(size))]))
    engine.commit(append(b"last"))
    values = read(engine, "t")
    assert values[0] == b"first"
    assert values[-1] == b"last"
    assert len(values[1] or b"") > size - 200


def test_commit_over_max_commit_bytes_fails_alone(engine: Engine) -> None:
    catalog_changes.alter_store(engine, {"max_commit_bytes": 1 << 20})
    first = append(b"1")
    large = Operation([Append(LOG, sized(2 << 20))])
    last = append(b"2")
    together(engine, first, large, last)
    assert isinstance(large.error, RecordTooLargeError)
    assert "max_commit_bytes=1048576" in str(large.error)
    assert first.offsets == [0]
    assert last.offsets == [1]


def test_commit_without_a_prepared_segment_raises_and_appends_nothing(engine: Engine) -> None:
    large = Operation([Append(LOG, sized(600 * 1024))])
    tail = engine.index.positions().tail
    with pytest.raises(NeedsSpace) as caught:
        engine.committer.submit([large], FORTY)
    assert caught.value.needed >= 600 * 1024
    assert not large.is_done
    assert list(engine.committer._queue) == []
    assert engine.index.positions().tail == tail


def test_operations_before_one_that_needs_a_segment_are_appended(engine: Engine) -> None:
    small = append(b"small")
    large = Operation([Append(LOG, sized(600 * 1024))])
    engine.committer._queue.append(small)
    with pytest.raises(NeedsSpace):
        engine.committer.submit([large], FORTY)
    assert small.is_done
    assert not large.is_done
    assert engine.commit(large).offsets == [1]


def test_next_segment_is_requested_at_half_full(engine: Engine) -> None:
    assert not engine.committer.wants_segment
    engine.commit(Operation([Append(LOG, sized(100_000))]))
    assert not engine.committer.wants_segment
    engine.commit(Operation([Append(LOG, sized(200_000))]))
    assert engine.committer.wants_segment
    engine.allocator.prepare_ahead()
    assert engine.index.positions().spare_size == 2 * segment.FIRST_SIZE
    engine.commit(append(b"x"))
    assert not engine.committer.wants_segment


def test_no_roll_into_a_segment_that_is_being_enlarged(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its zeros would be written over what another process appends meanwhile."""
    engine.allocator.prepare_ahead()
    assert engine.index.positions().spare_size > 0
    sizes: list[int] = []
    noting = {"zeros", "preallocate"}
    monkeypatch.setattr(
        disk,
        "on_fault_point",
        lambda step: sizes.append(engine.index.positions().spare_size) if step in noting else None,
    )
    engine.allocator.prepare(3 << 20, Deadline(FORTY))
    assert sizes
    assert set(sizes) == {0}
    assert engine.index.positions().spare_size > 3 << 20


def test_a_prepared_segment_that_is_too_small_is_made_larger(engine: Engine) -> None:
    engine.allocator.prepare_ahead()
    small = engine.index.positions().spare_size
    engine.commit(Operation([Append(LOG, sized(5 << 20))]))
    assert small < 5 << 20 <= engine.index.positions().segment_size


def test_a_failed_condition_on_a_roll_leaves_the_tail_where_it_was(engine: Engine) -> None:
    engine.commit(Operation([Append(LOG, sized(400_000))]))
    engine.allocator.prepare_ahead()
    tail = engine.index.positions().tail
    with pytest.raises(OffsetConflictError):
        engine.commit(Operation([Append(LOG, sized(300_000), None, 99)]))
    assert engine.index.positions().tail == tail
    assert engine.commit(append(b"fits")).offsets == [1]
    assert engine.commit(Operation([Append(LOG, sized(300_000))])).offsets == [2]


def test_a_group_that_begins_with_a_failed_condition_on_a_roll(engine: Engine) -> None:
    engine.commit(Operation([Append(LOG, sized(400_000))]))
    engine.allocator.prepare_ahead()
    failing = Operation([Append(LOG, sized(300_000), None, 99)])
    others = [append(b"1"), Operation([Append(LOG, sized(200_000))]), append(b"2")]
    together(engine, failing, *others)
    assert isinstance(failing.error, OffsetConflictError)
    assert [operation.offsets for operation in others] == [[1], [2], [3]]


# Failures of the system


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
@pytest.mark.parametrize("rolls", [False, True])
def test_full_disk_raises_and_recovers(engine: Engine, monkeypatch: pytest.MonkeyPatch, code: int, rolls: bool) -> None:
    engine.commit(Operation([Append(LOG, sized(400_000))]))
    engine.allocator.prepare_ahead()
    sealed = sized(300_000) if rolls else batch(b"x")
    with monkeypatch.context() as broken:
        broken.setattr(disk, "_pwritev", _raising(code))
        with pytest.raises(StoreFullError, match="free space"):
            engine.commit(Operation([Append(LOG, sealed)]))
    assert engine.commit(Operation([Append(LOG, sealed)])).offsets == [1]


# Fails as long as `_roll` lets an OSError through that `_put` would translate.
@pytest.mark.parametrize("rolls", [False, True])
def test_disk_error_is_translated_and_recovers(engine: Engine, monkeypatch: pytest.MonkeyPatch, rolls: bool) -> None:
    engine.commit(Operation([Append(LOG, sized(400_000))]))
    engine.allocator.prepare_ahead()
    sealed = sized(300_000) if rolls else batch(b"x")
    with monkeypatch.context() as broken:
        broken.setattr(disk, "_pwritev", _raising(errno.EIO))
        with pytest.raises(StoreFailedError, match="Input/output error"):
            engine.commit(Operation([Append(LOG, sealed)]))
    assert engine.commit(Operation([Append(LOG, sealed)])).offsets == [1]


def _raising(code: int) -> Any:
    def fail(*_: Any) -> int:
        raise OSError(code, os.strerror(code))

    return fail


def test_lock_timeout_names_the_lock_and_empties_the_queue(engine: Engine) -> None:
    fd = os.open(engine.place.file, os.O_RDWR)
    take = disk.lock_call(fd, locks.FIRST_BYTE + locks.WRITE)
    assert disk.try_lock(take)
    with pytest.raises(StoreBusyError, match="write lock"):
        engine.commit(append(b"x"), timeout=0.05)
    os.close(fd)
    assert list(engine.committer._queue) == []
    assert engine.commit(append(b"y")).offsets == [0]
