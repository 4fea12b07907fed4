"""Searches return every match once, in timestamp order. Expected values come from a plain read of the topic."""

import itertools
import json
import random
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.console import search as searching
from kafkalite.console.search import Cursor, Raw, RawRecord, RecordFilter, search, start

pytestmark = pytest.mark.store("file")


def pages(topic: Raw, cursor: Cursor, wanted: RecordFilter, limit: int, *, backward: bool) -> Iterator[list[RawRecord]]:
    remaining = None
    while remaining != 0:
        page = search(topic, cursor, wanted.matches, lambda record: {"record": record}, limit, backward=backward)
        assert remaining in (None, page.searched + page.remaining)
        assert page.searched or not page.remaining
        assert len(page.records) <= limit
        cursor = page.cursor
        remaining = page.remaining
        yield [row["record"] for row in page.records]


def found(topic: Raw, position: str, wanted: RecordFilter, at: str = "", limit: int = 10) -> list[RawRecord]:
    cursor = start(topic, position, at)
    return [record for page in pages(topic, cursor, wanted, limit, backward=position == "newest") for record in page]


@pytest.mark.parametrize("number", range(6))
def test_uneven_partitions_are_merged_by_time(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    """The busiest partition changes over time, and compaction and trimming leave gaps. Odd cases run out of time."""
    draw = random.Random(number)
    topic = store.topic("orders", partitions=7, cleanup_policy="compact,delete")
    monkeypatch.setattr(searching, "SEARCH_SECONDS", -1 if number % 2 else 60)
    time = 0
    for _ in range(25):
        times = range(time, time := time + draw.choice((1, 2, 5, 80)))
        keys = [b"%d" % draw.randrange(draw.choice((3, 1000))) for _ in times]
        topic.append_many([b"%d" % n for n in times], keys=keys, timestamps_ms=times, partition=draw.randrange(6))
    store.compact()
    topic.delete_records({0: topic.end_offsets()[0] // 2})
    everything = sorted(topic.read(), key=lambda record: record.timestamp_ms)
    for text, limit in ("", 40), ("77", 1), ("1", 15), ("no such text", 5):
        expected = [
            record for record in everything if text.encode() in (record.value or b"") + b" " + (record.key or b"")
        ]
        assert found(topic, "oldest", RecordFilter(text=text), limit=limit) == expected
        assert found(topic, "newest", RecordFilter(text=text), limit=limit) == expected[::-1]


def test_windows_grow_even_if_each_round_is_slow(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a search over a slow connection would need a round trip for every few records."""
    topic = store.topic("orders")
    topic.append_many([b""] * 1000)
    monkeypatch.setattr(searching, "monotonic", Mock(side_effect=itertools.count(0, 0.3)))
    matches = RecordFilter(text="no such text").matches
    assert searching.search(topic, {0: 0}, matches, Mock(), 10, backward=False).searched == 10 + 20 + 40 + 80


def test_timestamps_out_of_order_keep_the_order_of_offsets(store: kafkalite.Store) -> None:
    draw = random.Random(1)
    topic = store.topic("orders", partitions=3)
    for number in range(3):
        topic.append_many([b""] * 50, partition=number, timestamps_ms=[draw.randrange(9) for _ in range(50)])
    for position, offsets in ("oldest", range(50)), ("newest", range(49, -1, -1)):
        records = found(topic, position, RecordFilter())
        assert [[record.offset for record in records if record.partition == number] for number in range(3)] == [
            [*offsets]
        ] * 3


def test_a_search_starts_at_a_time_or_an_offset(store: kafkalite.Store) -> None:
    topic = store.topic("orders", partitions=2)
    for number in 0, 1:
        topic.append_many([b""] * 5, partition=number, timestamps_ms=range(number * 1000, 10_000, 2000))
    assert [record.timestamp_ms for record in found(topic, "time", RecordFilter(), "1970-01-01T00:00:07")] == [
        7000,
        8000,
        9000,
    ]
    assert [record.timestamp_ms for record in found(topic, "offset", RecordFilter(), "4")] == [8000, 9000]
    cursor = start(topic, "offset", "2", 1)
    topic.delete_records({1: 4})
    assert [[record.offset for record in page] for page in pages(topic, cursor, RecordFilter(), 9, backward=False)] == [
        [4]
    ]


@pytest.mark.parametrize(
    ("key", "value", "headers", "wanted", "hit"),
    [
        (None, b"Green TEA", [], {"text": "tea"}, ("value", "Green TEA")),
        (b"alice", None, [], {"text": "LIC"}, ("key", "alice")),
        (None, None, [("source", b"Shop-7")], {"text": "source: shop"}, ("header", "source: Shop-7")),
        (None, "Äpfel".encode(), [], {"text": "äPFEL"}, ("value", "Äpfel")),
        (None, json.dumps(["Zürich"]).encode(), [], {"text": "zürich"}, ("value", '["Zürich"]')),
        (None, b'{"a":1}', [], {"text": '"a": 1'}, ("value", '{"a":1}')),
        (None, b'{"a": 1}', [], {"text": '"a":1'}, ("value", '{"a": 1}')),
        (None, kafkalite.MSGPACK.serialize({"n": 300}), [], {"text": "300"}, ("value", '{"n": 300}')),
        ((2**63 - 1).to_bytes(8), b"", [], {"text": "775807"}, ("key", str(2**63 - 1))),
        (None, b"\xff\xfetea", [], {"text": "tea"}, ("value", "��tea")),
        (None, b"tea", [], {"text": "65 61", "type": "hex"}, ("value", "74 65 61")),
        (b'"alice"', b"tea", [], {"key": "alice", "text": "tea"}, ("value", "tea")),
        (None, b"\xff\xfeab", [], {"text": "FF FE"}, ("value", "ff fe 61 62")),
        (None, rb'["a\/b\\/"]', [], {"text": "a/b"}, ("value", r'["a/b\\/"]')),
        (None, b"a.c", [], {"text": "a.*"}, None),
        (b"alice", b"tea", [], {"key": "alic", "text": "tea"}, None),
    ],
)
def test_what_is_displayed_can_be_found(
    key: bytes | None, value: bytes | None, headers: Any, wanted: dict[str, Any], hit: tuple[str, str] | None
) -> None:
    record: RawRecord = kafkalite.Record("orders", 0, 0, 0, key, value, tuple(headers))
    shown = RecordFilter(**wanted).hit(record) if RecordFilter(**wanted).matches(record) else None
    assert (shown and (shown["part"], shown["text"])) == hit
