"""`get` and the read of a key's records, while the store changes, is damaged, or the call is interrupted."""

import asyncio
import contextlib
import os
import random
import signal
from collections.abc import Callable
from functools import partial
from http import HTTPMethod, HTTPStatus
from itertools import chain, permutations
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import kafkalite
from kafkalite import Store, aio, errors
from kafkalite.api.store import engine_of
from kafkalite.backend.protocols import KeyRange
from kafkalite.formats.records.budget import Budget
from kafkalite.local.read import table
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.index import index, key_index
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import disk
from tests.conftest import OpenStore
from tests.kit.cost import cost_of
from tests.kit.manual_clock import ManualClock
from tests.kit.stalls import stalled_flushes
from tests.unit.storage.kit import LOG, frames_of, where

pytestmark = pytest.mark.store("file", "directory")
needs_maps = pytest.mark.skipif(disk.MAPS_PIN_SPACE, reason="this platform reads without maps")

Lookup = Callable[[], Any]


@pytest.fixture
def topic(store: Store) -> Any:
    topic = store.topic("t", key_index=True)
    for value in (b"a", b"b", b"c"):
        topic.append(value, key=b"k", headers={"h": b"1"})
    return topic


@pytest.fixture(params=["get", "read"])
def lookup(request: pytest.FixtureRequest, topic: Any) -> Lookup:
    """Return the key's last record, or None, with `get` or from its history."""
    get_record: Lookup = (
        partial(topic.get, b"k") if request.param == "get" else lambda: [None, *topic.read(key=b"k")][-1]
    )
    assert get_record().value == b"c"
    return get_record


def after_opening(store: Store, action: Callable[[], object]) -> Any:
    """Return a context in which a lookup opens its segment, and an action precedes its first read."""
    actions = [action]
    original = Journal._open_for_lookups
    engine_of(store).journal._release()

    def open_for_lookups(journal: Journal, number: int) -> Any:
        entry = original(journal, number)
        while actions:
            actions.pop()()
        return entry

    return mock.patch.object(Journal, "_open_for_lookups", open_for_lookups)


def test_transactions_of_kafka_clients(open_store: OpenStore, path: Path, seed: int) -> None:
    from tests.unit.local.read.runs_kit import mixed_log, rows_of  # it needs the wire extra

    store = open_store(path, durability="none")
    model, _ = mixed_log(store, random.Random(seed))
    assert rows_of(store.topic("t").read()) == model
    assert rows_of(chain.from_iterable(store.topic("t").batches())) == model


def test_every_reader_finds_the_records(store: Store, topic: Any) -> None:
    with store.transaction() as transaction:
        assert transaction.get(topic, b"k").value == b"c"
    assert store.topic("t", key=str, value=str).get("k")[4:] == ("k", "c", (("h", b"1"),))
    assert len(list(topic.tail(2, key=b"k"))) == 2
    with store.consumer_group("g", topic) as group, store.share_group("s", topic) as jobs:
        for read in (lambda: list(topic.tail()), partial(group.poll, max_records=3), partial(jobs.poll, max_records=3)):
            assert len(read()) == 3


@pytest.mark.parametrize(("key_type", "key"), [(str, "é"), (str, HTTPMethod.GET), (int, 7), (int, HTTPStatus.OK)])
def test_get_returns_the_key_with_the_topics_type(store: Store, key_type: Any, key: object) -> None:
    topic = store.topic("typed", key=key_type, key_index=True)
    topic.append(b"v", key=key)
    topic.get(key)

    record = topic.get(key)

    assert record.key == key
    assert type(record.key) is key_type


def test_get_calls_a_failing_deserializer_once(store: Store, topic: Any) -> None:
    serde = mock.Mock(spec=["serialize", "deserialize"])
    serde.deserialize.side_effect = ValueError("invalid")
    typed = store.topic("t", value=serde)
    raw_record = topic.get(b"k")

    with pytest.raises(errors.DeserializationError, match="partition 0, offset 2") as caught:
        typed.get(b"k")

    serde.deserialize.assert_called_once_with(b"c")
    assert caught.value.record == raw_record


def test_the_calls_of_get_do_not_grow_with_the_records(store: Store, topic: Any) -> None:
    store.alter(durability="none")
    costs = []
    for count in 1, 100:
        for _ in range(count):
            topic.append(b"v", key=b"k")
        topic.get(b"k")
        costs.append(cost_of(lambda: topic.get(b"k")).calls)

    few, many = costs
    assert many <= few


def test_a_lookup_holds_the_lock_and_uses_the_current_begin(store: Store, lookup: Lookup) -> None:
    engine_of(store).compact_index()
    opened = engine_of(store).index
    held = list[bool]()

    def begin(original: Any = opened.begin) -> Any:
        held.append(opened.reading.is_own())
        return original()

    with mock.patch.object(opened, "begin", begin):
        assert lookup().value == b"c"
    assert held == [True]
    assert opened._readers() == []


def test_unpublished_records_are_hidden_or_flushed(topic: Any) -> None:
    with stalled_flushes():
        with pytest.raises(errors.OutcomeUnknownError):
            topic.append(b"d", key=b"k")
        assert list(topic.read(key=b"k"))[-1].value == b"c"
        assert list(topic.read(until=None, timeout=0))[-1].value == b"c"
        with pytest.raises(errors.OutcomeUnknownError):
            topic.get(b"k")
    assert topic.get(b"k").value == b"d"


def test_a_lookup_publishes_an_abandoned_commit(
    store: Store, topic: Any, lookup: Lookup, manual_clock: ManualClock
) -> None:
    with (
        stalled_flushes(),
        mock.patch.object(engine_of(store), "_publish_is_due", new=True),
        pytest.raises(errors.OutcomeUnknownError),
    ):
        topic.append(b"d", key=b"other")
    lookup()
    manual_clock.advance(1.1)
    assert topic.end_offsets() == {0: 4}


def test_a_lookup_notices_a_changed_schedule(store: Store, lookup: Lookup) -> None:
    with mock.patch.object(engine_of(store).hooks, "on_delayed_change") as hook:
        engine_of(store).wakeup.page.schedule_changes[0] += 1
        lookup()
    hook.assert_called_once()


def test_the_log_start(store: Store, topic: Any, lookup: Lookup) -> None:
    topic.append_many([b"removed", b"kept"], keys=[b"k", b"other"])
    remove_before(engine_of(store), {LOG: 4})
    assert lookup() is None


def test_entries_in_any_order_give_only_stored_records(store: Store, topic: Any) -> None:
    stored_records = list(topic.read())
    reads = [lambda key: [topic.get(key)], topic.read, topic.tail, partial(topic.read, start=1)]
    write = partial(engine_of(store).locks.write.holding, 60, engine_of(store).index.write, index.put_rows)

    for entries in [*permutations((0, 1, 2, 9), 3), (1, 1, 2), (0, 1, 2)]:
        write([(key_index.row_key(LOG, b"k"), b"".join(map(key_index.ENTRY.pack, entries)))])
        for read in reads:
            with contextlib.suppress(errors.CorruptRecordError):
                assert set(read(key=b"k")) <= {None, *stored_records}


def test_a_changed_catalog(store: Store, topic: Any, lookup: Lookup) -> None:
    topic.alter(key_index=False)
    for _ in range(2):
        with pytest.raises(errors.TopicSettingsError):
            topic.get(b"k")
    topic.alter(key_index=True)
    assert lookup().value == b"c"
    store.delete_topic("t")
    with pytest.raises(errors.UnknownTopicError):
        lookup()


def test_a_closed_handle(store: Store, lookup: Lookup) -> None:
    with kafkalite.connect(store.path):
        store.close()
        with pytest.raises(errors.ClosedError):
            lookup()


@needs_maps
def test_a_truncated_file(store: Store, lookup: Lookup) -> None:
    file, byte = where(store.path, frames_of(store.path, LOG)[0].position)
    contents = file.read_bytes()

    os.truncate(file, byte)
    with pytest.raises(errors.CorruptRecordError):
        lookup()
    file.write_bytes(contents)


def test_a_segment_is_opened_again_after_a_change(store: Store, lookup: Lookup) -> None:
    journal = engine_of(store).journal
    changes = journal.segments.changes

    def change_segments() -> None:
        changes[0] += 1

    # First while the segment is open from an earlier lookup, and then just after the lookup has opened it.
    change_segments()
    with mock.patch.object(journal.segments, "open", wraps=journal.segments.open) as open_segment:
        assert lookup().value == b"c"
        assert open_segment.call_count == 1

        with after_opening(store, change_segments):
            assert lookup().value == b"c"
        assert lookup().value == b"c"
        assert open_segment.call_count == 3


def test_a_platform_without_maps(store: Store, lookup: Lookup) -> None:
    engine_of(store).journal._release()
    with mock.patch.object(disk, "MAPS_PIN_SPACE", new=True):
        assert lookup().value == b"c"


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError, ValueError])
def test_an_exception_of_a_signal_handler_is_raised(store: Store, lookup: Lookup, error: type[BaseException]) -> None:
    with after_opening(store, mock.Mock(side_effect=error)), pytest.raises(error):
        lookup()
    assert not engine_of(store).index.reading.is_own()
    assert not engine_of(store).index._readers()


def test_a_signal_handler_cannot_read_and_closes_after_the_call(store: Store, topic: Any) -> None:
    def handler(*_: object) -> None:
        with pytest.raises(errors.InterruptedCallError):
            topic.get(b"k")
        store.close()

    # This hook is called during the snapshot. A Python function in its place would count as the user's code.
    engine = engine_of(store)
    engine.wakeup.page.schedule_changes[0] += 1
    send_signal = partial(signal.raise_signal, signal.SIGINT)

    before = signal.signal(signal.SIGINT, handler)
    try:
        with mock.patch.object(engine.hooks, "on_delayed_change", send_signal):
            assert topic.get(b"k").value == b"c"
    finally:
        signal.signal(signal.SIGINT, before)
    assert not engine_of(store).is_open


def test_a_page_charges_its_records_and_headers_to_the_budget(store: Store, topic: Any) -> None:
    budget = Budget(100, 1000)

    budget.run(partial(table.history, engine_of(store), topic._topic_source, KeyRange(b"k", lambda _: 0)))

    assert budget.entries == 94


def test_a_spent_budget_ends_a_page_after_its_first_record(store: Store, topic: Any) -> None:
    budget = Budget(1, 1000)

    page = budget.run(partial(table.history, engine_of(store), topic._topic_source, KeyRange(b"k", lambda _: 0)))

    assert page.start == 1


@pytest.mark.real_time
def test_asyncio_needs_no_thread_and_lets_other_tasks_run(store: Store, topic: Any) -> None:
    async def poll() -> None:
        async with aio.connect(store.path) as async_store:
            same = await async_store.topic("t")
            other = asyncio.create_task(asyncio.sleep(0))
            with (
                mock.patch.object(type(async_store._context.threads), "call", side_effect=AssertionError),
                engine_of(topic._store).index.reading,
            ):
                assert [await same.get(b"k") for _ in range(50)] == [topic.get(b"k")] * 50
            assert other.done()

    asyncio.run(poll())
