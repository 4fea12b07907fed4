"""An LMDB transaction ends with the function that began it, even if references to it remain."""

import contextlib
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NoReturn

import lmdb
import pytest

from kafkalite import OffsetConflictError, Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.errors import KafkaliteError, StoreBusyError
from kafkalite.storage.index import index
from kafkalite.storage.index.reader_table import MAX_READERS
from kafkalite.system import disk
from tests.kit.procs import PATIENCE_S
from tests.unit.storage.kit import batch

pytestmark = pytest.mark.store("file", durability="none")


def fail(_argument: object) -> NoReturn:
    raise StoreBusyError("injected")


def fail_in_a_block(store: Store) -> None:
    engine = engine_of(store)
    with engine.reading, engine.snapshot() as transaction:
        fail(transaction.cursor())


def use_a_deleted_topic(store: Store) -> None:
    state = engine_of(store).topic(store.topic("deleted").name)
    store.delete_topic("deleted")
    engine_of(store).current(state)


FAILING_READS: dict[str, Callable[[Store], object]] = {
    "missing topic": lambda store: store.topic("missing", create=False),
    "deleted topic": use_a_deleted_topic,
    "snapshot": lambda store: engine_of(store).read(fail),
    "rows": lambda store: engine_of(store).read_index(fail),
    "block": fail_in_a_block,
}


def slots(store: Store) -> list[str]:
    return engine_of(store).index.env.readers().splitlines()


@pytest.mark.parametrize("read", FAILING_READS)
def test_kept_errors_keep_no_reader_slots(store: Store, read: str) -> None:
    store.topics()
    slots_before = slots(store)

    kept_errors = []
    for _ in range(5):
        with pytest.raises(KafkaliteError) as error:
            FAILING_READS[read](store)
        kept_errors.append(error)

    assert len(slots(store)) == len(slots_before)


def test_a_process_keeps_its_slot_between_reads(store: Store) -> None:
    store.topics()

    assert [slot.split()[0] for slot in slots(store)].count(str(os.getpid())) == 1


def test_the_error_for_a_full_table_names_the_limit(store: Store) -> None:
    transactions = []
    with contextlib.suppress(lmdb.ReadersFullError):
        while True:
            transactions.append(engine_of(store).index.begin())

    with pytest.raises(StoreBusyError, match=f"all {MAX_READERS} reader slots"):
        store.topics()
    transactions.clear()


def test_a_failed_write_is_aborted_although_its_error_keeps_a_cursor(store: Store) -> None:
    def change(transaction: lmdb.Transaction) -> None:
        transaction.put(b"\xff", b"")
        fail(transaction.cursor())

    with pytest.raises(StoreBusyError) as _kept_error:
        engine_of(store).write_index(change)

    assert engine_of(store).write_index(index.get, b"\xff") is None


@contextlib.contextmanager
def running_copy(store: Store) -> Iterator[ThreadPoolExecutor]:
    """Copy the index into a pipe that is read only at the end of the block. Yield another thread for the test."""
    store.topic("t", key_index=True).append_many([b""] * 500, keys=[b"%0200d" % number for number in range(500)])
    source, target = os.pipe()
    with os.fdopen(source, "rb") as pipe, ThreadPoolExecutor(2) as threads:
        copy = threads.submit(engine_of(store).index.copy, target, Path("copy"))
        copy.add_done_callback(lambda _: os.close(target))
        pipe.read(1)
        try:
            yield threads
            assert not copy.done()
        finally:
            pipe.read()


ABORTED_WRITES: dict[str, Callable[[Any], object]] = {
    "conflict": lambda store: store.topic("t").append(b"", key=b"new", expected_key_offset=3),
    "many keys": lambda store: store.topic("t").append_many([b""] * 100, keys=[b"key"] * 100),
    "new segment": lambda store: store.topic("t").append(os.urandom(900_000), key=b"key"),
    "failed decision": lambda store: engine_of(store).decide(fail),
    "failed change": lambda store: engine_of(store).write_index(fail),
}


@pytest.mark.real_time
@pytest.mark.parametrize("write", ABORTED_WRITES)
def test_an_aborted_write_does_not_wait_for_a_copy_of_the_index(store: Store, write: str) -> None:
    engine_of(store).index.enlarge_or_raise(lmdb.MapFullError("on Windows, a full map would have to wait"))

    with running_copy(store) as threads:
        error = threads.submit(ABORTED_WRITES[write], store).exception(PATIENCE_S)

    assert error is None or isinstance(error, (OffsetConflictError, StoreBusyError))


def outgrow_the_map(store: Store, timeout: float | None = None) -> None:
    engine = engine_of(store)
    log_id = engine.topic("t").log_id(0)
    for _ in range(200):
        engine.append([Append(log_id, batch(b""))], timeout)


@pytest.mark.real_time
@pytest.mark.skipif(disk.MAP_EXTENDS_FILE, reason="a larger map would take disk space")
def test_the_index_grows_during_a_copy(store: Store) -> None:
    index_map = engine_of(store).index.map
    size_before = index_map.size()

    with running_copy(store) as threads:
        threads.submit(outgrow_the_map, store).result(PATIENCE_S)

    assert size_before < index_map.size() <= index_map.length()


@pytest.mark.gate
@pytest.mark.real_time
@pytest.mark.store("file", durability="none", max_store_bytes=64 << 20)
def test_in_a_bounded_store_an_append_waits_for_a_copy_only_until_its_timeout(store: Store) -> None:
    with running_copy(store) as threads:
        error = threads.submit(outgrow_the_map, store, 0.5).exception(PATIENCE_S)
        appends = threads.submit(outgrow_the_map, store)

    assert "index cannot grow" in str(error)
    appends.result()
