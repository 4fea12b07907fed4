"""Reads return the same results with and without the accelerator, which follows the rules of the Python readers."""

import asyncio
import os
import random
import signal
from collections.abc import Callable
from functools import partial
from http import HTTPMethod, HTTPStatus
from itertools import permutations
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import kafkalite
from kafkalite import Store, accelerator, aio, errors
from kafkalite.api.store import engine_of
from kafkalite.backend.protocols import KeyRange
from kafkalite.formats.records.budget import Budget
from kafkalite.local.read import table
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.index import index, key_index
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import disk, lifecycle
from tests.conftest import OpenStore
from tests.kit import accelerated_reads
from tests.kit.accelerated_reads import accepted, agreed
from tests.kit.cost import cost_of
from tests.kit.manual_clock import ManualClock
from tests.kit.stalls import stalled_flushes
from tests.unit.storage.kit import LOG, frames_of, where

pytestmark = [
    pytest.mark.skipif(not accelerator.is_enabled, reason="needs the accelerator"),
    pytest.mark.store("file", "directory"),
]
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
    """Return the key's last record, or None, through either way into the accelerator."""
    get_record: Lookup = (
        partial(topic.get, b"k") if request.param == "get" else lambda: [None, *topic.read(key=b"k")][-1]
    )
    assert in_c(get_record).value == b"c"
    return get_record


def in_c(call: Lookup, kind: str = "lookups") -> Any:
    before = accepted(kind)
    result = call()
    assert accepted(kind) > before
    return result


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


@pytest.mark.parametrize(("partitions", "policy"), [(1, "delete"), (3, "delete"), (2, "compact,delete")])
def test_random_stores(store: Store, seed: int, partitions: int, policy: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(seed)
    before = accelerator.c.counts()
    topic = store.topic("t", partitions=partitions, key_index=True, retention_ms=-1, cleanup_policy=policy)
    handles: list[Any] = [topic, store.topic("t", value=str)]
    for _ in range(40):
        for _ in range(6):
            accelerated_reads.change(store, topic, chance)
        monkeypatch.setattr(table, "PAGE_RECORDS", chance.choice((512, 512, 7)))
        monkeypatch.setattr(table, "PAGE_BYTES", chance.choice((1 << 20, 3000)))
        for read in accelerated_reads.random_reads(chance.choice(handles), chance, topic.end_offsets()[0]):
            agreed(read)
    lookups, declined = accelerator.c.counts()["lookups"]
    assert lookups - before["lookups"][0] > max(150, 2 * (declined - before["lookups"][1]))
    assert accepted("runs") > before["runs"][0]


def test_hostile_stores(path: Path, seed: int) -> None:
    in_c(partial(accelerated_reads.compare_hostile, path, seed, 300))


def test_hostile_batches(seed: int) -> None:
    payloads_before = accepted("payloads")

    lookups = accelerated_reads.compare_batches(seed, 10_000)

    assert 1000 < lookups < 9000
    assert accepted("payloads") - payloads_before > 500


def test_transactions_of_kafka_clients(open_store: OpenStore, path: Path, seed: int) -> None:
    from tests.unit.local.read.runs_kit import mixed_log, rows_of  # it needs the wire extra

    store = open_store(path, durability="none")
    model, _ = mixed_log(store, random.Random(seed))
    assert in_c(lambda: rows_of(store.topic("t").read()), "runs") == model
    agreed(lambda: map(list, store.topic("t").batches()))


def test_every_reader_uses_it(store: Store, topic: Any) -> None:
    with store.transaction() as transaction:
        assert in_c(lambda: transaction.get(topic, b"k")).value == b"c"
    assert in_c(lambda: store.topic("t", key=str, value=str).get("k"))[4:] == ("k", "c", (("h", b"1"),))
    assert len(in_c(lambda: list(topic.tail(2, key=b"k")))) == 2
    with store.consumer_group("g", topic) as group, store.share_group("s", topic) as jobs:
        for read in (lambda: list(topic.tail()), partial(group.poll, max_records=3), partial(jobs.poll, max_records=3)):
            assert len(in_c(read, "runs")) == 3


@pytest.mark.parametrize(("key_type", "key"), [(str, "é"), (str, HTTPMethod.GET), (int, 7), (int, HTTPStatus.OK)])
def test_get_returns_the_key_with_the_topics_type(store: Store, key_type: Any, key: object) -> None:
    topic = store.topic("typed", key=key_type, key_index=True)
    topic.append(b"v", key=key)
    topic.get(key)

    record = in_c(lambda: topic.get(key))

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


@needs_maps
def test_calls_do_not_grow_with_the_records(store: Store, topic: Any) -> None:
    topic.get(b"k")
    assert cost_of(lambda: topic.get(b"k")).calls < 25
    few = cost_of(lambda: list(topic.read(key=b"k"))).calls
    store.alter(durability="none")
    for _ in range(100):
        topic.append(b"v", key=b"k")
    assert cost_of(lambda: list(topic.read(key=b"k"))).calls <= few


def test_a_lookup_holds_the_lock_and_uses_the_current_begin(store: Store, lookup: Lookup) -> None:
    engine_of(store).compact_index()
    opened = engine_of(store).index
    held = list[bool]()

    def begin(original: Any = opened.begin) -> Any:
        held.append(lifecycle.is_own(opened.reading))
        return original()

    with mock.patch.object(opened, "begin", begin):
        assert in_c(lookup).value == b"c"
    assert held == [True]
    assert opened._readers() == []


def test_unpublished_records_are_hidden_or_flushed(topic: Any) -> None:
    with stalled_flushes():
        with pytest.raises(errors.OutcomeUnknownError):
            topic.append(b"d", key=b"k")
        assert in_c(lambda: list(topic.read(key=b"k")))[-1].value == b"c"
        assert in_c(lambda: list(topic.read(until=None, timeout=0)), "runs")[-1].value == b"c"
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
    in_c(lookup)
    manual_clock.advance(1.1)
    assert topic.end_offsets() == {0: 4}


def test_a_lookup_notices_a_changed_schedule(store: Store, lookup: Lookup) -> None:
    with mock.patch.object(engine_of(store).hooks, "on_delayed_change") as hook:
        engine_of(store).wakeup.page.schedule_changes[0] += 1
        in_c(lookup)
    hook.assert_called_once()


def test_the_log_start(store: Store, topic: Any, lookup: Lookup) -> None:
    topic.append_many([b"removed", b"kept"], keys=[b"k", b"other"])
    remove_before(engine_of(store), {LOG: 4})
    assert in_c(lookup) is None


def test_entries_in_any_order(store: Store, topic: Any) -> None:
    write = partial(engine_of(store).locks.write.holding, 60, engine_of(store).index.write, index.put_rows)
    for entries in [*permutations((0, 1, 2, 9), 3), (1, 1, 2), (0, 1, 2)]:
        write([(key_index.row_key(LOG, b"k"), b"".join(map(key_index.ENTRY.pack, entries)))])
        for read in (topic.get, topic.read, topic.tail, partial(topic.read, start=1)):
            agreed(partial(read, key=b"k"))


def test_a_changed_catalog(store: Store, topic: Any, lookup: Lookup) -> None:
    topic.alter(key_index=False)
    for _ in range(2):
        with pytest.raises(errors.TopicSettingsError):
            topic.get(b"k")
    topic.alter(key_index=True)
    assert lookup() == in_c(lookup)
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
    outcome = agreed(lookup)
    file.write_bytes(contents)

    assert outcome[0] is errors.CorruptRecordError


def test_a_read_is_repeated_if_a_segment_has_changed(store: Store, lookup: Lookup) -> None:
    journal = engine_of(store).journal
    changes = journal.segments.changes

    def change_segments() -> None:
        changes[0] += 1

    # First while C reads a segment that was open before, and then while Python reads one that it has just opened.
    change_segments()
    with mock.patch.object(journal.segments, "open", wraps=journal.segments.open) as open_segment:
        assert in_c(lookup).value == b"c"
        assert open_segment.call_count == 1

        with after_opening(store, change_segments):
            assert in_c(lookup).value == b"c"
        assert open_segment.call_count == 3


def test_a_platform_without_maps(store: Store, lookup: Lookup) -> None:
    engine_of(store).journal._release()
    with mock.patch.object(disk, "MAPS_PIN_SPACE", new=True):
        assert in_c(lookup).value == b"c"


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError, ValueError])
def test_an_exception_of_a_signal_handler_is_raised(store: Store, lookup: Lookup, error: type[BaseException]) -> None:
    with after_opening(store, mock.Mock(side_effect=error)), pytest.raises(error):
        lookup()
    assert not lifecycle.is_own(engine_of(store).index.reading)
    assert not engine_of(store).index._readers()


def test_a_signal_handler_cannot_read_and_closes_after_the_call(store: Store, topic: Any) -> None:
    def handler(*_: object) -> None:
        with pytest.raises(errors.InterruptedCallError):
            topic.get(b"k")
        store.close()

    before = signal.signal(signal.SIGINT, handler)
    try:
        with mock.patch("kafkalite.storage.engine.current_budget", partial(signal.raise_signal, signal.SIGINT)):
            assert in_c(lambda: topic.get(b"k")).value == b"c"
    finally:
        signal.signal(signal.SIGINT, before)
    assert not engine_of(store).is_open


@pytest.mark.parametrize("is_strict", [False, True])
def test_the_budget_is_charged_alike(store: Store, topic: Any, is_strict: bool) -> None:
    def charged(read: Lookup, entries: int, size: int) -> Any:
        budget = Budget(entries, size, is_strict=is_strict)
        return budget.run(read), budget.entries, budget.decompressed_bytes

    page = partial(table.history, engine_of(store), topic._topic_source, KeyRange(b"k", lambda _: 0))
    assert in_c(partial(charged, page, 100, 1000))[1] == 94
    for read in (page, partial(topic.get, b"k"), lambda: list(topic.read())):
        for limits in [(entries, 1000) for entries in range(8)] + [(100, size) for size in range(0, 80, 10)]:
            agreed(partial(charged, read, *limits))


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
