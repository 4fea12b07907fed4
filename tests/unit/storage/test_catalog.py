"""The catalog: names, topics and settings as records of log 0, and what a handle sees of a change."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.backend.topic_state import TopicState, check_name
from kafkalite.errors import (
    InvalidPartitionsError,
    InvalidTopicError,
    UnknownPartitionError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import parse
from kafkalite.storage import catalog, catalog_changes
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from tests.unit.storage.kit import values

VALUE = {"id": bytes(16), "logs": [[16, 3]], "settings": {"retention_ms": 5}, "created_ms": 1}


@pytest.mark.parametrize("name", ["a", ".a", "a.", "...", "A-Z_0.9", "x" * 249])
def test_names_that_kafka_allows(name: str) -> None:
    check_name(name)


@pytest.mark.parametrize("name", ["", ".", "..", "a b", "a/b", "é", "a\n", "x" * 250, "__consumer_offsets", None, 7])
def test_names_that_are_refused(name: str) -> None:
    with pytest.raises(InvalidTopicError, match="is"):
        check_name(name)


def test_partitions_of_one_log_range_and_of_several() -> None:
    state = TopicState("t", VALUE, 1)
    assert state.partition_count == 3
    assert state.log_id(0) == 16
    assert state.log_id(2) == 18
    state.update(VALUE | {"logs": [[16, 3], [40, 2]]})
    assert [state.log_id(partition) for partition in range(5)] == [16, 17, 18, 40, 41]
    assert state.settings["retention_ms"] == 5
    assert state.settings["cleanup_policy"] == "delete"


@pytest.mark.parametrize("partition", [-1, 3, "0", None, 1.0])
def test_unknown_partition_is_rejected(partition: int) -> None:
    with pytest.raises(UnknownPartitionError, match="use 0 to 2"):
        TopicState("t", VALUE, 1).log_id(partition)


def test_facts_set_and_delete_index_rows() -> None:
    topic = catalog.topic_fact("t", [[16, 1]], {})
    facts = [
        topic,
        (("next_log",), 17),
        (("store",), {"durability": "none"}),
        catalog.start_fact(16, 40, 7),
        (("topic", "u"), None),
    ]
    sealed = catalog.batch_of(facts)
    envelope = parse(sealed.prefix(0, 0) + sealed.fields + sealed.payload)
    rows = dict(catalog.rows(native.decode(envelope, sealed.payload)))
    assert rows[index.topic_key("t")] is not None
    assert rows[index.topic_key("u")] is None
    assert rows[index.LOG_KEY.pack(index.LOG, 16)] == index.LOG_ROW.pack(40, 40, 7)
    assert set(rows) >= {index.CATALOG + b"store", index.CATALOG + b"next_log"}


def test_unknown_fact_is_preserved() -> None:
    sealed = catalog.batch_of([(("later", "x"), 5)])
    envelope = parse(sealed.prefix(0, 0) + sealed.fields + sealed.payload)
    ((key, value),) = catalog.rows(native.decode(envelope, sealed.payload))
    assert key.startswith(index.CATALOG)
    assert value == b"\x05"


def test_log_ids_are_never_reused(engine: Engine) -> None:
    first = catalog_changes.create_topic(engine, "a", 3, {})
    catalog_changes.delete_topic(engine, "a")
    second = catalog_changes.create_topic(engine, "a", 2, {})
    third = catalog_changes.create_topic(engine, "b", 1, {})
    ids = [*first.log_ids, *second.log_ids, *third.log_ids]
    assert ids == list(range(16, 22))


def test_creating_an_existing_topic_returns_it(engine: Engine) -> None:
    first = catalog_changes.create_topic(engine, "a", 3, {"retention_ms": 7})
    tail = engine.index.positions().tail
    again = catalog_changes.create_topic(engine, "a", 9, {})
    assert again.log_ids == first.log_ids
    assert engine.index.positions().tail == tail


def test_topic_names_are_sorted_and_exclude_internal_logs(engine: Engine) -> None:
    for name in ("b", "a.b", "a", "Z"):
        catalog_changes.create_topic(engine, name, 1, {})
    assert engine.topic_names() == ["Z", "a", "a.b", "b"]


def test_a_setting_changed_through_one_handle_is_seen_by_others(path: Path) -> None:
    with kafkalite.connect(path) as store, kafkalite.connect(path) as other:
        topic = store.topic("t")
        handle = other.topic("t")
        topic.alter(retention_ms=9)
        assert handle.settings["retention_ms"] == 9
        handle.append(b"x")
        assert store.check().ok


def test_a_handle_of_a_deleted_topic_fails_and_writes_nothing(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        topic.append(b"old")
        store.delete_topic("t")
        with pytest.raises(UnknownTopicError, match="deleted"):
            topic.append(b"lost")
        with pytest.raises(UnknownTopicError, match="deleted"):
            list(topic.read())
        store.topic("t").append(b"new")
        with pytest.raises(UnknownTopicError, match="recreated"):
            topic.append(b"lost")
        assert values(store) == [b"new"]
        assert store.check().ok


@pytest.mark.parametrize(
    ("log_ranges", "first", "expected"),
    [
        ([[16, 3]], 19, [[16, 5]]),
        ([[16, 3]], 20, [[16, 3], [20, 2]]),
        ([[16, 3], [30, 1]], 31, [[16, 3], [30, 3]]),
        ([[16, 3], [30, 1]], 40, [[16, 3], [30, 1], [40, 2]]),
    ],
)
def test_logs_that_are_added_join_the_last_log_range_or_begin_another(
    log_ranges: list[list[int]], first: int, expected: list[list[int]]
) -> None:
    before = [list(log_range) for log_range in log_ranges]
    assert catalog.extended(log_ranges, first, 2) == expected
    assert log_ranges == before


def test_growing_is_one_commit_and_moves_no_partition(engine: Engine) -> None:
    topic = catalog_changes.create_topic(engine, "a", 2, {"retention_ms": 7})
    other = catalog_changes.create_topic(engine, "b", 1, {})
    before = engine.index.positions()
    catalog_changes.alter_topic(engine, topic, {"compression_type": "zstd"}, 5)
    after = engine.index.positions()
    assert after.commits - before.commits == 1
    assert after.batches - before.batches == 1
    assert [topic.log_id(number) for number in range(5)] == [16, 17, 19, 20, 21]
    assert topic.log_ranges == [[16, 2], [19, 3]]
    assert topic.settings["retention_ms"] == 7
    assert topic.settings["compression_type"] == "zstd"
    catalog_changes.alter_topic(engine, topic, {}, 6)
    assert topic.log_ranges == [[16, 2], [19, 4]]
    assert engine.topic("b").log_ranges == [[18, 1]]
    assert other.log_ids == range(18, 19)
    assert list(catalog_changes.create_topic(engine, "c", 1, {}).log_ids) == [23]


def test_settings_changed_after_growing_leave_the_partitions_alone(engine: Engine) -> None:
    topic = catalog_changes.create_topic(engine, "a", 1, {})
    catalog_changes.alter_topic(engine, topic, {}, 3)
    catalog_changes.alter_topic(engine, topic, {"retention_ms": 7})
    assert topic.partition_count == 3
    assert engine.topic("a").settings["retention_ms"] == 7


@pytest.mark.parametrize("count", [2, 3])
def test_a_topic_does_not_shrink_and_nothing_is_written(engine: Engine, count: int) -> None:
    topic = catalog_changes.create_topic(engine, "a", 3, {})
    tail = engine.index.positions().tail
    with pytest.raises(InvalidPartitionsError, match=rf"'a' has 3 partitions.* more than 3, not {count}"):
        catalog_changes.alter_topic(engine, topic, {"retention_ms": 7}, count)
    assert engine.current(topic).partition_count == 3
    assert topic.settings["retention_ms"] == -1
    assert engine.index.positions().tail == tail


def test_adding_partitions_fails_when_log_ids_are_exhausted(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = catalog_changes.create_topic(engine, "a", 3, {})
    monkeypatch.setattr(catalog, "LOG_ID_LIMIT", 21)
    catalog_changes.alter_topic(engine, topic, {}, 5)
    with pytest.raises(UnsupportedError, match=r"log ids .*'a', which needs 1,"):
        catalog_changes.alter_topic(engine, topic, {}, 6)
    assert engine.topic("a").log_ranges == [[16, 5]]


def test_a_deleted_topic_does_not_grow(engine: Engine) -> None:
    topic = catalog_changes.create_topic(engine, "a", 1, {})
    catalog_changes.delete_topic(engine, "a")
    catalog_changes.create_topic(engine, "a", 1, {})
    with pytest.raises(UnknownTopicError, match="recreated"):
        catalog_changes.alter_topic(engine, topic, {}, 2)
    assert engine.topic("a").partition_count == 1
