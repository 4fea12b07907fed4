"""Commits through the C module keep the invariants of the Python version."""

import asyncio
import contextlib
import errno
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import accelerator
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
from tests.kit import random_commits
from tests.kit.manual_clock import ManualClock
from tests.unit.aio.kit import soon
from tests.unit.storage import kit
from tests.unit.storage.kit import LOG, Fault

pytestmark = pytest.mark.needs("accelerator")

Topic = kafkalite.Topic[Any, Any]


@contextlib.contextmanager
def accepted(**expected: int) -> Iterator[None]:
    """Assert how many calls of these kinds C accepts during the block."""
    before = accelerator.c.counts()
    yield
    assert {kind: accelerator.c.counts()[kind][0] - before[kind][0] for kind in expected} == expected


def used(store: kafkalite.Store, **options: Any) -> Topic:
    """Return a topic with one record. The first append after a change of the catalog is Python's."""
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


@pytest.mark.parametrize("durability", ["none", "commit"])
@pytest.mark.parametrize("count", [1500, pytest.param(25_000, marks=pytest.mark.release)])
def test_random_operations_give_the_same_journal_rows_and_results(
    path: Path, seed: int, count: int, durability: str
) -> None:
    random_commits.compare(path, seed, count, durability)


def test_ordinary_calls_are_accepted(store: kafkalite.Store, topic: Topic) -> None:
    typed = store.topic("t", key=str, value=dict[str, int])
    with accepted(records=3, commits=1, flushes=4):
        topic.append(None, key=b"k", expected_key_offset=0)
        typed.append({"a": 1}, key="k", headers={"h": b"1"}, expected_key_offset=-1, expected_end_offset=2)
        topic.append(bytearray(2), key=b"", partition=0, timestamp_ms=1)
        topic.append_many([b"a", b"b"], keys=[b"k", b"k"], expected_key_offset=2)


def test_a_declined_record_is_serialized_once(topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topic._encoder, "serialize_value", serialize := Mock(return_value=bytes(100_000)))
    with accepted(records=0):
        topic.append("large", key=b"k")
    serialize.assert_called_once()


def test_an_operation_is_done_before_any_python_code_can_be_interrupted(
    engine: Engine, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine.committer, "_plan_maintenance", Mock(side_effect=KeyboardInterrupt))
    operations = [kit.append(b"x") for _ in range(READER_CHECK_INTERVAL)]
    with accepted(commits=len(operations)):
        with pytest.raises(KeyboardInterrupt):
            list(map(engine.commit, operations))
        list(map(engine.commit, operations))
    assert [operation.offsets[0] for operation in operations] == [record.offset for record in topic.read(start=1)]
    monkeypatch.undo()


def append_two(store: kafkalite.Store, topic: Topic) -> None:
    append_atomically(store, ((topic, b"k", b"x", 0), (topic, b"other", b"x", None)))


@pytest.mark.parametrize("at", range(1, 6))
@pytest.mark.parametrize("error", [KeyboardInterrupt, lambda: OSError(errno.EIO, "injected")])
def test_an_atomic_append_has_the_same_outcome_after_a_fault(
    open_store: OpenStore,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    manual_clock: ManualClock,
    at: int,
    error: Any,
) -> None:
    outcomes = []
    for with_c in True, False:
        monkeypatch.setattr(accelerator, "is_enabled", with_c)
        store = open_store(tmp_path / f"{with_c}.klite")
        topic = used(store)
        failure = None  # A failed flush is repeated, so the call may succeed.
        try:
            with Fault(at, error) as fault:
                append_two(store, topic)
        except (KeyboardInterrupt, OSError, KafkaliteError) as raised:
            failure = repr(raised)
        manual_clock.advance(2)
        outcomes.append((fault.fault_points, failure, kit.values(store)))

    assert outcomes[0] == outcomes[1]


def test_an_atomic_append_that_cannot_be_flushed_has_an_unknown_outcome(
    store: kafkalite.Store, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch, accepted(records=1):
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


@pytest.mark.parametrize("at", range(1, 6))
@pytest.mark.parametrize("error", [KeyboardInterrupt, kit.Killed, lambda: OSError(errno.EIO, "injected")])
def test_a_fault_at_each_step_has_the_same_effect(
    open_store: OpenStore,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    manual_clock: ManualClock,
    at: int,
    error: Any,
) -> None:
    outcomes = []
    for with_c in True, False:
        monkeypatch.setattr(accelerator, "is_enabled", with_c)
        store = open_store(tmp_path / f"{with_c}.klite")
        topic = used(store)
        with (
            Fault(at, error) as fault,
            pytest.raises((KeyboardInterrupt, kit.Killed, OSError, KafkaliteError)) as raised,
        ):
            topic.append(b"x", key=b"k")
        assert not lifecycle._held_locks()
        manual_clock.advance(2)
        outcomes.append(
            (fault.fault_points, repr(raised.value), kit.values(store), topic.append(b"y", key=b"k").offset)
        )
    assert outcomes[0] == outcomes[1]


def test_it_holds_pythons_locks_and_uses_the_current_index(
    engine: Engine, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    held = []
    begin = engine.index.begin

    def watched(*arguments: Any) -> Any:
        locks = engine.locks.write, engine.locks.flush
        held.append(
            [*(lock.is_held and lifecycle.is_own(lock.threads) for lock in locks), lifecycle.is_own(engine.reading)]
        )
        return begin(*arguments)

    with monkeypatch.context() as patch, accepted(records=1, flushes=1):
        patch.setattr(engine.index, "begin", watched)
        topic.append(b"x", key=b"k")
    assert held == [[True, False, False], [False, True, True]]


def test_it_leaves_the_lock_of_another_thread_alone(engine: Engine, topic: Topic) -> None:
    thread = threading.Thread(target=topic.append, args=(b"x",))
    with accepted(records=0), kit.held_by_thread(engine.locks.write):
        thread.start()
        while not engine.committer.has_queued and thread.is_alive():
            thread.join(0.001)
        assert engine.locks.write.is_held
        assert not is_free_within(engine.locks.write.threads, 0)
    thread.join()


def test_it_waits_for_another_process_in_python(
    store: kafkalite.Store, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    with contextlib.ExitStack() as other, accepted(records=1):
        other.enter_context(kit.busy(store))
        monkeypatch.setattr(clock, "sleep", sleep := Mock(side_effect=lambda _: other.close()))
        topic.append(b"x", key=b"k")
    sleep.assert_called()


@pytest.mark.parametrize("lock", ["write", "flush", "reading"])
def test_a_call_under_its_own_lock_is_refused(engine: Engine, topic: Topic, lock: str) -> None:
    def interrupt() -> None:
        with pytest.raises(InterruptedCallError):
            topic.append(b"x", key=b"k")

    with accepted(records=0, commits=0):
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
    with accepted(records=1):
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

    with accepted(records=320):
        for _ in range(320):
            topic.append(b"x", key=b"k")
    assert calls.check_readers.call_count == 5
    assert calls.checkpoint_later.call_count == 32

    # The next segment is prepared once more than half of this one is used.
    while (now := engine.positions()).tail % 2**32 <= now.segment_size // 2:
        calls.prepare_later.assert_not_called()
        with accepted(records=1):
            topic.append(bytes(9000), key=b"k")
    calls.prepare_later.assert_called_once()


def test_a_cleaned_log_is_marked_as_changed_again(engine: Engine, topic: Topic) -> None:
    mark = ledger.key_of(ledger.CHANGED, LOG)
    engine.locks.write.holding(1, engine.index.write, index.put_rows, [(mark, None)])
    with accepted(records=1):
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
def test_it_leaves_to_python(store: kafkalite.Store, engine: Engine, topic: Topic, case: str) -> None:
    UNUSUAL[case](engine, topic)
    with accepted(records=0):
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

    with accepted(records=1):
        topic.append(b"x", key=b"k", expected_key_offset=0)


def test_a_key_whose_record_is_at_the_log_start_offset_exists(engine: Engine, topic: Topic) -> None:
    start = topic.append(b"x", key=b"at the start").offset
    remove_before(engine, {LOG: start})

    # The key of the record just before the start no longer exists.
    with accepted(records=1):
        topic.append(b"x", key=b"k", expected_key_offset=-1)

    with pytest.raises(OffsetConflictError):
        topic.append(b"x", key=b"at the start", expected_key_offset=-1)

    with accepted(records=1):
        topic.append(b"x", key=b"at the start", expected_key_offset=start)


def test_an_abandoned_flush_is_written_again(engine: Engine, topic: Topic, monkeypatch: pytest.MonkeyPatch) -> None:
    engine.wakeup.page.set_flush_due(LONG_AGO)
    monkeypatch.setattr(Journal, "write_again", again := Mock())
    assert (
        accelerator.c.flush(
            engine.committer.fixed, engine.flusher, engine.commit(kit.append(b"x"), waits=False).end, None
        )
        is None
    )
    with accepted(flushes=0):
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
    with accepted(records=1, flushes=1):
        topic.append(b"x", key=b"k")
    assert len({call.args for call in flush.mock_calls}) == 2


@pytest.mark.parametrize("name", ["write", "_pwritev"])
def test_it_uses_replaced_functions_of_the_disk(topic: Topic, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(disk, name, replaced := Mock(wraps=getattr(disk, name)))
    with accepted(records=1):
        topic.append(b"x", key=b"k")
    replaced.assert_called_once()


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
def test_damaged_rows_have_the_same_effect(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, row: bytes, fill: bytes
) -> None:
    outcomes: dict[bool, list[object]] = {True: [], False: []}
    for with_c, results in outcomes.items():
        monkeypatch.setattr(accelerator, "is_enabled", with_c)
        store = kafkalite.connect(tmp_path / f"{with_c}.klite")
        topic = used(store)
        engine = engine_of(store)
        for size in 0, 1, 8, 9, 19, 20, 24, 25, 256, 264, 5000:
            for expected in None, -1, 0:
                engine.locks.write.holding(1, engine.index.write, index.put_rows, [(row, fill * size)])
                try:
                    results.append(topic.append(b"x", key=b"k", expected_key_offset=expected))
                except Exception as error:  # any, if it is the same
                    results.append(repr(error))
                results.append(engine.read(lambda now: list(index.rows(now.lmdb_transaction, index.HISTORY))))
        kit.abandon(store)
    assert outcomes[True] == outcomes[False]


@pytest.mark.real_time
def test_the_event_loop_appends_only_what_need_not_wait(tmp_path: Path) -> None:
    async def main() -> None:
        async with kafkalite.aio.connect(tmp_path / "durable.klite") as store:
            topic = await store.topic("t")
            await topic.append(b"first")
            with accepted(records=0, commits=1):
                await topic.append(b"x")
        async with kafkalite.aio.connect(tmp_path / "s.klite", durability="none") as store:
            topic = await store.topic("t")
            await topic.append(b"first")
            await soon(lambda: store._appender.is_idle)
            asyncio.get_running_loop().call_soon(other := Mock())
            with accepted(records=1):
                await topic.append(b"in the loop")
            other.assert_called_once()

            with accepted(records=0):
                with kit.busy(store._sync):
                    waiting = asyncio.create_task(topic.append(b"in a thread"))
                    await asyncio.sleep(0)
                later = await topic.append(b"after it")
                earlier = await waiting
                assert later.offset == 3
                assert earlier.offset == 2

    asyncio.run(main())
