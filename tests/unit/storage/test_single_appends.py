"""A single append, when its commit is interrupted, fails, or meets an unusual state of the store."""

import asyncio
import contextlib
import errno
import itertools
import struct
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.api.framework import append_atomically
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Priority
from kafkalite.errors import InterruptedCallError, KafkaliteError, OffsetConflictError, StoreFailedError
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import checkpoint, index, key_index, ledger
from kafkalite.storage.index.database import READER_CHECK_INTERVAL
from kafkalite.storage.index.reader_tables import ReadTransaction
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import clock, disk, lifecycle, processes
from kafkalite.system.locks import is_free_within
from kafkalite.system.shared_page import LONG_AGO
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.storage import kit
from tests.unit.storage.kit import LOG, Fault

Topic = kafkalite.Topic[Any, Any]


def used(store: kafkalite.Store, **options: Any) -> Topic:
    """Return a topic with one record, so that the committer has seen its log and its settings."""
    topic: Topic = store.topic("t", key_index=True, **options)
    topic.append(b"first", key=b"k")
    return topic


@pytest.fixture
def store(open_store: OpenStore, path: Path) -> kafkalite.Store:
    return open_store(path)


@pytest.fixture
def engine(store: kafkalite.Store) -> Engine:
    return engine_of(store)


@pytest.fixture
def topic(store: kafkalite.Store) -> Topic:
    return used(store)


def test_appends_with_each_option_are_stored(store: kafkalite.Store, topic: Topic) -> None:
    typed = store.topic("t", key=str, value=dict[str, int])

    topic.append(None, key=b"k", expected_key_offset=0)
    typed.append({"a": 1}, key="k", headers={"h": b"1"}, expected_key_offset=-1, expected_end_offset=2)
    topic.append(bytearray(2), key=b"", partition=0, timestamp_ms=1)
    topic.append_many([b"a", b"b"], keys=[b"k", b"k"], expected_key_offset=2)

    records = list(topic.read())
    assert [record.value for record in records] == [b"first", None, b'{"a":1}', bytes(2), b"a", b"b"]
    assert [record.key for record in records] == [b"k", b"k", b"k", b"", b"k", b"k"]
    assert records[2].headers == (("h", b"1"),)
    assert records[3].timestamp_ms == 1


def test_a_large_value_is_serialized_once(store: kafkalite.Store) -> None:
    serde = Mock(spec=["serialize", "deserialize"])
    serde.serialize.return_value = bytes(100_000)

    store.topic("t", value=serde).append("large", key=b"k")

    serde.serialize.assert_called_once()


def test_an_operation_is_done_before_the_maintenance_after_it_is_interrupted(
    engine: Engine, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine.index, "check_readers", Mock(side_effect=KeyboardInterrupt))
    operations = [kit.append(b"x") for _ in range(READER_CHECK_INTERVAL)]
    with pytest.raises(KeyboardInterrupt):
        list(map(engine.commit, operations))
    list(map(engine.commit, operations))
    assert [operation.offsets[0] for operation in operations] == [record.offset for record in topic.read(start=1)]
    monkeypatch.undo()


def append_two(store: kafkalite.Store, topic: Topic) -> None:
    append_atomically(store, ((topic, b"k", b"x", 0), (topic, b"other", b"x", None)))


def append_one(_: kafkalite.Store, topic: Topic) -> None:
    topic.append(b"x", key=b"k")


def disk_error() -> OSError:
    return OSError(errno.EIO, "injected")


STEPS = ["write", "index commit", "flush", "flushed", "published"]
"""The fault points of a flushed append. It is committed once the second has passed."""


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("error", [KeyboardInterrupt, kit.Killed, disk_error])
@pytest.mark.parametrize(("append", "values"), [(append_one, [b"x"]), (append_two, [b"x", b"x"])], ids=["one", "two"])
def test_a_fault_stores_nothing_before_the_commit_and_everything_after_it(
    store: kafkalite.Store,
    topic: Topic,
    manual_clock: ManualClock,
    step: str,
    error: Callable[[], BaseException],
    append: Callable[[kafkalite.Store, Topic], None],
    values: list[bytes],
) -> None:
    number = STEPS.index(step) + 1
    expected_values = [b"first"] if step in ("write", "index commit") else [b"first", *values]
    expectation: contextlib.AbstractContextManager[object] = pytest.raises(type(error()))
    if error is disk_error and step == "flush" and append is append_two:
        expectation = contextlib.nullcontext()  # An atomic append repeats a failed flush.
    elif error is disk_error and step in ("write", "flush"):
        expectation = pytest.raises(StoreFailedError)

    with Fault(number, error) as fault, expectation:
        append(store, topic)

    assert fault.fault_points[:number] == STEPS[:number]
    assert not lifecycle._held_locks()
    manual_clock.advance(2)
    assert kit.values(store) == expected_values
    assert topic.append(b"y", key=b"k").offset == len(expected_values)


def test_an_atomic_append_that_cannot_be_flushed_has_an_unknown_outcome(
    store: kafkalite.Store, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(disk, "flush", Mock(side_effect=OSError(errno.EIO, "injected")))
        with pytest.raises(kafkalite.errors.OutcomeUnknownError):
            append_two(store, topic)


def test_an_atomic_append_follows_earlier_sends(store: kafkalite.Store, topic: Topic) -> None:
    store.producer(linger_ms=30_000).send(topic, b"sent", key=b"other")

    append_two(store, topic)

    assert kit.values(store) == [b"first", b"sent", b"x", b"x"]


def test_an_atomic_append_does_not_bypass_a_transaction(store: kafkalite.Store, topic: Topic) -> None:
    with store.transaction(), pytest.raises(kafkalite.errors.TransactionStateError):
        append_two(store, topic)


def test_the_commit_and_the_flush_each_hold_only_their_own_locks(
    engine: Engine, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    held = []
    begin = engine.index.begin

    def watched(*arguments: Any) -> Any:
        locks = engine.locks.write, engine.locks.flush
        held.append([*(lock.is_held and lock.threads.is_own() for lock in locks), engine.reading.is_own()])
        return begin(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(engine.index, "begin", watched)
        topic.append(b"x", key=b"k")
    assert held == [[True, False, False], [False, True, True]]


def test_an_append_leaves_the_lock_of_another_thread_alone(engine: Engine, topic: Topic) -> None:
    thread = threading.Thread(target=topic.append, args=(b"x",))
    with kit.held_by_thread(engine.locks.write):
        thread.start()
        while not engine.committer.has_queued and thread.is_alive():
            thread.join(0.001)
        assert engine.locks.write.is_held
        assert not is_free_within(engine.locks.write.threads, 0)
    thread.join()


def test_an_append_waits_for_another_process(
    store: kafkalite.Store, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.ExitStack() as other:
        other.enter_context(kit.busy(store))
        monkeypatch.setattr(clock, "sleep", sleep := Mock(side_effect=lambda _: other.close()))
        topic.append(b"x", key=b"k")
    sleep.assert_called()


@pytest.mark.parametrize("lock", ["write", "flush", "reading"])
def test_a_call_under_its_own_lock_is_refused(engine: Engine, topic: Topic, lock: str) -> None:
    def interrupt() -> None:
        with pytest.raises(InterruptedCallError):
            topic.append(b"x", key=b"k")

    if lock == "reading":
        engine.read(lambda _: interrupt())
    else:
        getattr(engine.locks, lock).holding(1, interrupt)


def test_the_interval_flush_and_wakeups_follow(
    open_store: OpenStore, path: Path, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(path, durability="interval")
    topic = used(store)
    engine = engine_of(store)
    manual_clock.advance(5)
    monkeypatch.setattr(engine.wakeup, "_send", send := Mock())
    engine.wakeup.page.arm(LOG)
    topic.append(b"x", key=b"k")
    send.assert_called_once_with([LOG])
    assert engine.positions().durable < engine.positions().tail
    manual_clock.advance(store.settings["flush_interval_ms"] / 1000)
    assert engine.positions().durable == engine.positions().tail


@pytest.mark.usefixtures("regular_first_segment")
def test_readers_checkpoints_and_the_next_segment_are_attended_to(
    open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoint, "CHECK_WORK", 10 * (checkpoint.BATCH_WORK + 1))
    store = open_store(path, durability="none")
    topic = used(store)
    engine = engine_of(store)

    calls = Mock()
    for owner, name in (
        (engine.index, "check_readers"),
        (engine, "checkpoint_later"),
        (engine.allocator, "prepare_later"),
    ):
        getattr(calls, name).side_effect = getattr(owner, name)
        monkeypatch.setattr(owner, name, getattr(calls, name))

    for _ in range(320):
        topic.append(b"x", key=b"k")
    assert calls.check_readers.call_count == 5
    assert calls.checkpoint_later.call_count == 32

    # The next segment is prepared once more than half of this one is used.
    while (now := engine.positions()).tail % 2**32 <= now.segment_size // 2:
        calls.prepare_later.assert_not_called()
        topic.append(bytes(9000), key=b"k")
    calls.prepare_later.assert_called_once()


def test_a_cleaned_log_is_marked_as_changed_again(engine: Engine, topic: Topic) -> None:
    mark = ledger.key_of(ledger.CHANGED, LOG)
    engine.locks.write.holding(1, engine.index.write, index.put_rows, [(mark, None)])
    topic.append(b"x", key=b"k")
    assert engine.read(lambda snapshot: snapshot.lmdb_transaction.get(mark)) == b""


def _fill_segment(engine: Engine, _: Topic) -> None:
    now = engine.positions()
    engine.append([Append(LOG, kit.sized(now.segment_size - now.tail % 2**32 - 160))])


def _fail_flush(_: Engine, topic: Topic) -> None:
    with Fault(3, lambda: OSError(errno.EIO, "injected")), pytest.raises(StoreFailedError):
        topic.append(b"x", key=b"k")


UNUSUAL: dict[str, Callable[[Engine, Topic], object]] = {
    "full segment": _fill_segment,
    "changed catalog": lambda _, topic: topic.alter(retention_ms=10**9),
    "append rules": lambda _, topic: (topic.alter(flush_messages=5), topic.append(b"x", key=b"k")),
    "replica": lambda engine, _: setattr(engine.committer, "leadership", Mock()),
    "reserve in use": lambda engine, _: engine.wakeup.page.is_full.__setitem__(0, Priority.FREEING),
    "failed flush": _fail_flush,
    "queued operation": lambda engine, _: engine.committer._queue.append(kit.append(b"earlier")),
    "stopped reader": lambda engine, _: setattr(
        engine.committer, "_stopped_reader", ReadTransaction(processes.current(), 0)
    ),
}


@pytest.mark.parametrize("case", UNUSUAL)
def test_an_append_is_stored_in_an_unusual_state(
    store: kafkalite.Store, engine: Engine, topic: Topic, case: str
) -> None:
    UNUSUAL[case](engine, topic)
    offset = topic.append(b"last", key=b"k").offset
    engine.committer.leadership = None
    assert kit.values(store)[offset:] == [b"last"]


def test_a_conflict_changes_nothing(engine: Engine, topic: Topic) -> None:
    positions = engine.positions()
    last_transaction = engine.last_transaction()

    with Fault(0) as fault, pytest.raises(OffsetConflictError):
        topic.append(b"x", key=b"k", expected_key_offset=0, expected_end_offset=5)

    assert fault.fault_points == []
    assert engine.positions() == positions
    assert engine.last_transaction() == last_transaction


def test_a_key_whose_record_is_at_offset_zero_exists(topic: Topic) -> None:
    with pytest.raises(OffsetConflictError):
        topic.append(b"x", key=b"k", expected_key_offset=-1)

    topic.append(b"x", key=b"k", expected_key_offset=0)


def test_a_key_whose_record_is_at_the_log_start_offset_exists(engine: Engine, topic: Topic) -> None:
    start = topic.append(b"x", key=b"at the start").offset
    remove_before(engine, {LOG: start})

    # The key of the record just before the start no longer exists.
    topic.append(b"x", key=b"k", expected_key_offset=-1)

    with pytest.raises(OffsetConflictError):
        topic.append(b"x", key=b"at the start", expected_key_offset=-1)

    topic.append(b"x", key=b"at the start", expected_key_offset=start)


def test_an_abandoned_flush_is_written_again(engine: Engine, topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    engine.wakeup.page.set_flush_due(LONG_AGO)
    monkeypatch.setattr(Journal, "write_again", again := Mock())
    topic.append(b"x", key=b"k")
    again.assert_called_once()


def test_a_flush_covers_the_earlier_segment(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(tmp_path / "directory")
    topic = used(store)
    engine = engine_of(store)
    _fill_segment(engine, topic)
    engine.commit(kit.append(bytes(500)), waits=False)
    monkeypatch.setattr(disk, "flush", flush := Mock(wraps=disk.flush))
    topic.append(b"x", key=b"k")
    assert len({call.args for call in flush.mock_calls}) == 2


@pytest.mark.parametrize("fill", [b"\0", b"\x7f", b"\xff"])
@pytest.mark.parametrize(
    "row",
    [
        key_index.row_key(LOG, b"k"),
        index.LOG_KEY.pack(index.LOG, LOG),
        index.BATCH_KEY.pack(index.BATCH, LOG, 2**63 - 9),
    ],
    ids=["key", "log", "batch"],
)
def test_an_append_that_fails_on_a_damaged_row_commits_nothing(tmp_path: Path, row: bytes, fill: bytes) -> None:
    store = kafkalite.connect(tmp_path / "s.klite")
    topic = used(store)
    engine = engine_of(store)
    failure_count = 0

    for size, key_offset in itertools.product([0, 1, 8, 9, 19, 20, 24, 25, 256, 264, 5000], [None, -1, 0]):
        engine.locks.write.holding(1, engine.index.write, index.put_rows, [(row, fill * size)])
        tail = engine.positions().tail
        try:
            topic.append(b"x", key=b"k", expected_key_offset=key_offset)
        except KafkaliteError, IndexError, struct.error:
            failure_count += 1
            assert engine.positions().tail == tail
        else:
            assert engine.positions().tail > tail
        assert not lifecycle._held_locks()

    kit.abandon(store)
    assert failure_count


@pytest.mark.real_time
def test_an_asyncio_append_lets_other_tasks_run_and_keeps_its_order(tmp_path: Path) -> None:
    async def main() -> None:
        async with kafkalite.aio.connect(tmp_path / "s.klite", durability="none") as store:
            topic = await store.topic("t")
            await topic.append(b"first")
            asyncio.get_running_loop().call_soon(other := Mock())
            await topic.append(b"at once")
            other.assert_called_once()

            with kit.busy(store._sync):
                waiting = asyncio.create_task(topic.append(b"after waiting"))
                await asyncio.sleep(0)
            later = await topic.append(b"after it")
            earlier = await waiting
            assert later.offset == 3
            assert earlier.offset == 2

    asyncio.run(main())
