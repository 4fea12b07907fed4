"""Looking up the latest value by key: comparison with a dictionary, unflushed records, and expected offsets."""

import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kafkalite import JSON, OffsetConflictError, Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import WouldWaitError
from kafkalite.errors import ConfigError, TopicSettingsError
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import SealedBatch
from kafkalite.local.read import table
from kafkalite.storage.cleaner.compaction import compact
from kafkalite.storage.cleaner.lagging_groups import LaggingGroups
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import checkpoint
from tests.unit.storage.kit import abandon, reboot

OpenStore = Callable[..., Store]
Histories = dict[bytes, list[tuple[int, bytes | None]]]
"""For each key the offsets and values of its records."""


def assert_same(topic: Topic[bytes, bytes | None], histories: Histories) -> None:
    """The topic's three ways of looking at its keys say what the dictionary does."""
    starts = topic.beginning_offsets()
    left = {
        key: [(offset, value) for offset, value in history if offset >= starts[topic._encoder.partition_of(key)]]
        for key, history in histories.items()
    }
    expected = {key: history[-1] for key, history in left.items() if history and history[-1][1] is not None}
    items = list(topic.items())
    assert {record.key: (record.offset, record.value) for record in items} == expected
    assert len(items) == len(expected)
    for key, history in left.items():
        latest = topic.get(key)
        assert (None if latest is None else (latest.offset, latest.value)) == expected.get(key)
        assert [(record.offset, record.value) for record in topic.read(key=key)] == history


def test_table_matches_a_dictionary_model(
    open_store: OpenStore, path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    draw = random.Random(seed)
    keys = [b"", *(b"%d" % number for number in range(8)), *(bytes(size) for size in range(250, 260)), b"x" * 5000]
    histories: Histories = {key: [] for key in keys}
    store = open_store(path)
    topic = store.topic("t", partitions=3, key_index=True)

    for turn in range(60):
        chosen = draw.choices(keys, k=draw.choice((1, 1, 5, 50)))
        values = [draw.choice((None, b"%d" % turn, b"x" * 50)) for _ in chosen]
        ranges = {number: iter(offsets) for number, offsets in topic.append_many(values, keys=chosen).items()}
        for key, value in zip(chosen, values, strict=True):
            histories[key].append((next(ranges[topic._encoder.partition_of(key)]), value))

        match turn:
            case 10 | 50:
                assert_same(topic, histories)
                topic.delete_records({0: topic.end_offsets()[0], 1: topic.end_offsets()[1] // 2})
            case 20:
                topic.alter(key_index=False)
            case 30:
                topic.alter(key_index=True)
            case 40:  # the machine restarts: the index is derived from the journal
                abandon(store)
                reboot(monkeypatch)
                store = open_store(path)
                topic = store.topic("t")
                assert_same(topic, histories)
            case _:
                pass

    cleaner_of(engine_of(store)).clean()
    assert_same(topic, histories)

    store.delete_topic("t")
    cleaner_of(engine_of(store)).clean()
    assert_same(store.topic("t", partitions=3, key_index=True), {key: [] for key in keys})


def test_compaction_a_checkpoint_and_more_partitions_change_no_table(
    open_store: OpenStore, path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    draw = random.Random(seed)
    store = open_store(path)
    topic = store.topic("t", partitions=2, cleanup_policy="compact", key_index=True, delete_retention_ms=0)
    expected: dict[bytes | None, bytes | None] = {}

    def change(count: int) -> None:
        for number in range(count):
            updates = {
                b"%d" % draw.randrange(30): draw.choice((None, b"%d" % number)) for _ in range(draw.randrange(1, 9))
            }
            topic.append_many(updates.values(), keys=updates)
            expected.update(updates)

    def assert_unchanged() -> None:
        live = {key: value for key, value in expected.items() if value is not None}
        assert {record.key: record.value for record in topic.items()} == live
        latest = {key: topic.get(key) for key in expected if key is not None}
        assert {key: record.value for key, record in latest.items() if record} == live
        assert store.check().ok

    for _ in range(3):
        change(40)
        for log_id in topic._state.log_ids:
            compact(engine_of(store), log_id, topic.settings, LaggingGroups(dict, overtakes=False), force=True)
        assert_unchanged()
    checkpoint.take(engine_of(store).index, engine_of(store).current_location(), lambda _: store.flush())
    change(20)
    store.flush()
    abandon(store)
    reboot(monkeypatch)
    store = open_store(path)
    topic = store.topic("t")
    assert_unchanged()
    change(20)
    assert_unchanged()


def test_a_key_is_read_as_it_is_appended(store: Store) -> None:
    topic = store.topic("t", partitions=4, key=str, value=JSON, key_index=True)
    topic.append_many([1, 2, 3], keys=["a", "b", "a"])
    record = topic.get("a")
    assert record is not None
    assert record.key == "a"
    assert record.value == 3
    assert record.partition == topic._encoder.partition_of(b"a")
    follower = topic.read(key="a", until=None)
    assert [next(follower).value for _ in range(2)] == [1, 3]
    topic.append(4, key="b")
    topic.append(5, key="a")
    assert next(follower).value == 5


def test_without_the_index_a_key_is_read_and_nothing_else(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    topic.append(b"1", key=b"a", partition=0)
    topic.append(b"2", key=b"a", partition=1)
    topic.append(b"3", key=b"b", partition=1)
    assert [record.value for record in topic.read(key=b"a")] == [b"1", b"2"]
    for call in (lambda: topic.get(b"a"), topic.items, lambda: topic.append(b"", key=b"a", expected_key_offset=0)):
        with pytest.raises(TopicSettingsError, match=r"no key index: topic\.alter\(key_index=True\)"):
            call()


def test_key_sent_to_an_explicit_partition_is_found_there(store: Store) -> None:
    topic = store.topic("t", partitions=2, key_index=True)
    other = 1 - topic._encoder.partition_of(b"a")
    sent = topic.append(b"1", key=b"a", partition=other)
    assert topic.get(b"a") is None
    latest = topic.get(b"a", partition=other)
    assert latest is not None
    assert latest.offset == sent.offset
    assert [record.value for record in topic.items()] == [b"1"]


def append_later(topic: Topic[bytes, bytes | None], batch: SealedBatch) -> None:
    """Append without a flush."""
    state = topic._state
    engine_of(topic._store).decide(lambda _: [Append(state.log_ids[0], batch, state)], waits=False)


def test_lookup_flushes_an_unflushed_record(store: Store) -> None:
    topic = store.topic("t", key_index=True)
    topic.append(b"old", key=b"a")
    append_later(topic, native.encode([b"new"], keys=[b"a"], base_timestamp=0))
    assert topic.end_offsets() == {0: 1}
    latest = topic.get(b"a")
    assert latest is not None
    assert latest.value == b"new"
    append_later(topic, native.encode([b"newer"], keys=[b"a"], base_timestamp=0))
    assert [record.value for record in topic.items()] == [b"newer"]
    append_later(topic, native.encode([b"first"], keys=[b"b"], base_timestamp=0))
    assert list(topic.keys()) == [b"a", b"b"]
    assert topic.end_offsets() == {0: 4}


@pytest.mark.parametrize("max_message_bytes", [110, 10_000], ids=["apart", "joined"])
def test_a_record_that_compaction_has_removed_meanwhile_has_a_later_one(store: Store, max_message_bytes: int) -> None:
    topic = store.topic("t", key_index=True, cleanup_policy="compact", max_message_bytes=max_message_bytes)
    topic.append_many([b"1", b"2"], keys=[b"a", b"b"])
    items = topic.items()
    topic.append(b"3", key=b"a")
    assert store.compact().superseded == 1
    assert [record.value for record in items] == [b"2", b"3"]


# Expected offsets


def test_an_append_takes_place_only_after_the_record_that_was_expected(store: Store) -> None:
    topic = store.topic("t", partitions=3, key_index=True)
    first = topic.append(b"1", key=b"a", expected_key_offset=-1)
    topic.append_many([b"x"] * 50, keys=[b"%d" % number for number in range(50)])
    ranges = topic.append_many([b"2", b"3"], keys=[b"a", b"a"], expected_key_offset=first.offset)
    last = ranges[first.partition][-1]
    with pytest.raises(OffsetConflictError, match=rf"key b'a' .* offset {last}, not at 0") as caught:
        topic.append(b"4", key=b"a", expected_key_offset=0)
    assert caught.value.expected == 0
    assert caught.value.actual == last
    with pytest.raises(OffsetConflictError, match=rf"offset {last}, .*none"):
        topic.append(b"4", key=b"a", expected_key_offset=-1)
    with pytest.raises(OffsetConflictError, match=r"no record, .*offset 7"):
        topic.append(b"4", key=b"new", expected_key_offset=7)
    topic.append(None, key=b"a", expected_key_offset=last)
    topic.append(b"again", key=b"a", expected_key_offset=-1)


@pytest.mark.parametrize("arguments", [{"key": None}, {"expected_key_offset": -2}, {"expected_key_offset": "0"}])
def test_invalid_expectation_is_refused(store: Store, arguments: dict[str, object]) -> None:
    topic = store.topic("t", key_index=True)
    with pytest.raises(ConfigError, match="expected_key_offset"):
        topic.append(b"x", **{"key": b"a", "expected_key_offset": 0} | arguments)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="applies to one key"):
        topic.append_many([b"x", b"y"], keys=[b"a", b"b"], expected_key_offset=-1)
    assert topic.end_offsets() == {0: 0}


def test_conditional_appends_lose_no_update(store: Store) -> None:
    topic = store.topic("t", partitions=2, value=int, key_index=True)

    def add_one(number: int) -> None:
        key = b"%d" % (number % 3)
        while True:
            record = topic.get(key)
            value, offset = (record.value, record.offset) if record else (0, -1)
            try:
                topic.append(value + 1, key=key, expected_key_offset=offset)
            except OffsetConflictError:
                continue
            return

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(add_one, range(90)))
    assert {record.key: record.value for record in topic.items()} == {b"0": 30, b"1": 30, b"2": 30}


@pytest.mark.parametrize("compression_type", ["none", "zstd"])
def test_a_lookup_that_may_not_wait_decodes_only_a_small_batch(store: Store, compression_type: str) -> None:
    topic = store.topic("t", key_index=True, compression_type=compression_type)
    topic.append(bytes(table.MAX_QUICK_BYTES // 2), key=b"small")
    topic.append(bytes(table.MAX_QUICK_BYTES * 10), key=b"large")
    store.flush()

    def latest(key: bytes, *, may_wait: bool) -> object:
        return table.latest(engine_of(store), topic._state, key, lambda _: 0, may_wait)

    assert latest(b"small", may_wait=False) is not None
    assert latest(b"large", may_wait=True) is not None
    with pytest.raises(WouldWaitError):
        latest(b"large", may_wait=False)
