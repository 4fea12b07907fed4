"""Exporting a topic to Arrow: the columns, and their contents when records do not match the schema."""

import datetime as dt
import itertools
import re
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import msgspec
import pytest

import kafkalite
from kafkalite.errors import QueryError, UnsupportedError

pytest.importorskip("pyarrow")

import pyarrow as pa

from kafkalite.formats.tables import kinds
from kafkalite.formats.tables.chunk import from_batches
from kafkalite.formats.tables.columns import FastDecoder
from kafkalite.formats.tables.layout import Layout, to_bytes, to_text

pytestmark = pytest.mark.store("memory")


Open = Callable[..., kafkalite.Store]

OWN = ["_key", "_partition", "_offset", "_timestamp", "_headers", "_error"]


@dataclass
class Order:
    id: int
    amount: float | None
    at: dt.datetime
    day: dt.date
    price: Decimal
    tags: list[str]
    code: uuid.UUID | None = None


class Paid(msgspec.Struct, tag=True):
    id: int
    amount: int


class Refused(msgspec.Struct, tag=True):
    id: int
    amount: str


def rows(topic: kafkalite.Topic[Any, Any], **position: Any) -> list[dict[str, Any]]:
    return [dict(row) for row in topic.to_arrow(**position).read_all().to_pylist()]


def test_fields_of_json_become_columns(store: kafkalite.Store) -> None:
    topic = store.topic("orders", value=kafkalite.JSON)
    topic.append({"id": 1, "price": 2, "tea": True, "note": None}, key=b"alice", headers={"a": b"1"}, timestamp_ms=1500)
    topic.append({"id": 2, "price": 2.5, "item": {"name": "pot"}, "mixed": 1, "_key": 7, "ID": 9, "big": 2**64})
    topic.append({"id": 3, "price": None, "mixed": "one", "": 1})

    table = topic.to_arrow().read_all()

    assert table.schema.names == ["id_1", "price", "tea", "note", "item", "mixed", "_key_1", "ID", "big", "_1", *OWN]
    assert [str(table.schema.field(name).type) for name in ("id_1", "price", "tea", "item", "note")] == [
        "int64", "double", "bool", "extension<arrow.json>", "extension<arrow.json>",
    ]  # fmt: skip

    first, second, third = table.to_pylist()
    assert [first[name] for name in ("id_1", "price", "tea", "note", "item")] == [1, 2.0, True, None, None]
    assert [first[name] for name in OWN] == [
        "alice", 0, 0, dt.datetime(1970, 1, 1, 0, 0, 1, 500_000, dt.UTC), [("a", "1")], None,
    ]  # fmt: skip

    assert second["item"] == '{"name":"pot"}'
    assert second["mixed"] == "1"
    assert second["big"] == 2**64
    assert second["id_1"] == 2
    assert second["ID"] == 9
    assert second["_key_1"] == 7

    assert third["_1"] == 1
    assert third["mixed"] == "one"


def test_fields_of_a_type_are_columns_of_an_empty_topic_too(store: kafkalite.Store) -> None:
    topic = store.topic("orders", value=Order)
    types = {field.name: str(field.type) for field in topic.to_arrow().schema}
    assert [types[name] for name in ("id", "amount", "at", "day", "price", "tags", "code")] == [
        "int64", "double", "timestamp[us, tz=UTC]", "date32[day]", "decimal128(38, 9)", "extension<arrow.json>",
        "string",
    ]  # fmt: skip
    at = dt.datetime(2026, 3, 1, 12, tzinfo=dt.UTC)
    topic.append(Order(1, None, at, at.date(), Decimal("1.10"), ["a"]))
    (row,) = rows(topic)
    assert [row[name] for name in ("id", "amount", "at", "day", "price", "tags")] == [
        1, None, at, at.date(), Decimal("1.10"), '["a"]',
    ]  # fmt: skip


def test_a_union_has_the_fields_of_all_its_classes(store: kafkalite.Store) -> None:
    topic = store.topic("events", value=kafkalite.json(Paid | Refused))
    topic.append(Paid(1, 5))
    topic.append(Refused(2, "none"))
    assert [(row["type"], row["id"], row["amount"]) for row in rows(topic)] == [
        ("Paid", 1, "5"),
        ("Refused", 2, "none"),
    ]


@pytest.mark.parametrize(
    ("value", "given", "expected"),
    [(int, 5, 5), (str, "tea", "tea"), (None, b"\xff{", "\\xff{"), (kafkalite.MSGPACK, 1.5, "1.5")],
)
def test_values_without_fields_are_one_column(store: kafkalite.Store, value: Any, given: Any, expected: Any) -> None:
    topic = store.topic("plain", key=int, value=value)
    topic.append(given, key=7)
    (row,) = rows(topic)
    assert row["_key"] == 7
    assert row["_value"] == expected
    assert row["_error"] is None
    assert list(row) == [*OWN, "_value"]


def test_other_formats_have_fields_as_well(store: kafkalite.Store) -> None:
    topic = store.topic("packed", value=kafkalite.MSGPACK)
    topic.append({"id": 1, "at": dt.date(2026, 3, 1)})
    assert [(row["id"], row["at"]) for row in rows(topic)] == [(1, "2026-03-01")]


def test_columns_hold_records_that_the_sample_misses(store: kafkalite.Store) -> None:
    raw = store.topic("orders")
    raw.append_many([b'{"id": 1, "name": "tea"}'] * 600)
    raw.append_many([b'{"id": "x", "late": 1}', b"{broken", None, b"5", b'{"id": 99999999999999999999}'])
    raw.append_many([b'{"id": 1, "name": "tea"}'] * 600)
    exported = rows(raw, start=600, until=605, keep_invalid=True)
    assert [(row["id"], row["late"], row["_error"] is not None) for row in exported] == [
        ("x", 1, False), (None, None, True), (None, None, False), (None, None, True), ("9" * 20, None, False),
    ]  # fmt: skip


def test_a_later_record_that_does_not_fit_a_stream_has_an_error(store: kafkalite.Store) -> None:
    topic = store.topic("orders", value=kafkalite.JSON)
    topic.append({"id": 1, "note": None})
    stream = topic.to_arrow(until=None, keep_invalid=True)
    stream.read_next_batch()
    topic.append_many([{"id": 2.5, "note": 1}, {"id": 3, "late": 1}, {"id": 2**60}])
    rows = stream.read_next_batch().to_pylist()
    assert [(row["id"], row["note"]) for row in rows] == [(None, "1"), (3, None), (2**60, None)]
    assert re.search(r"'id' is 2\.5, .*BIGINT", rows[0]["_error"])
    assert re.search(r"'late' .*no column", rows[1]["_error"])
    assert rows[2]["_error"] is None


def test_an_invalid_record_fails_the_stream(store: kafkalite.Store) -> None:
    topic = store.topic("orders")
    topic.append_many([b'{"id": 1}', b'{"id": 2'])

    with pytest.raises(QueryError, match=r"partition 0, offset 1: .*keep_invalid=True"):
        rows(topic)


def test_a_period_has_its_records_in_any_order(store: kafkalite.Store) -> None:
    topic = store.topic("readings", value=kafkalite.JSON)
    topic.append_many([{"n": 1}, {"n": 2}, {"old": 3}, {"n": 4}], timestamps_ms=[2000, 9000, 1000, 2500])
    start = dt.datetime.fromtimestamp(2, dt.UTC)

    exported = rows(topic, start=start, until=start + dt.timedelta(seconds=1))

    assert [row["n"] for row in exported] == [1, 4]


def test_different_keys_have_different_text() -> None:
    parts = [b"", b"\\", b"x", b"ff", b"5c", b"\xff", b"\\xff", b"\\x5c", "é".encode(), b"\xc3"]
    for key in map(b"".join, itertools.product(parts, repeat=3)):
        assert to_bytes(to_text(key) or "") == key
    assert to_text(rb"C:\xml\x41\new") == r"C:\xml\x41\new"


def test_hostile_records_are_shown(store: kafkalite.Store) -> None:
    topic = store.topic("hostile")
    topic.append(
        b'{"a\\u0000": 1, "b": 1}', key=b"\xff", headers=[("h", b"1"), ("h", b"\xfe"), ("n", None)], timestamp_ms=2**62
    )
    topic.append(b"[" * 100_000)
    first, second = rows(topic, keep_invalid=True)
    assert first["_key"] == "\\xff"
    assert dict(first["_headers"]) == {"h": "\\xfe", "n": None}
    assert first["_timestamp"].year == 9999
    assert list(first) == ["a_1", "b", *OWN]
    assert second["_error"]


def test_a_stream_can_follow(store: kafkalite.Store) -> None:
    topic = store.topic("orders", value=kafkalite.JSON)
    topic.append({"id": 1})
    stream = topic.to_arrow(until=None)
    assert stream.read_next_batch().to_pylist()[0]["id"] == 1
    topic.append({"id": 2})
    assert stream.read_next_batch().to_pylist()[0]["id"] == 2


def test_a_large_topic_comes_in_chunks(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.formats.tables.chunk.CHUNK_RECORDS", 50)
    topic = store.topic("orders", partitions=3, value=kafkalite.JSON)
    for start in range(0, 300, 30):
        topic.append_many([{"id": number} for number in range(start, start + 30)])
    batches = list(topic.to_arrow())
    assert len(batches) > 2
    assert sorted(row["id"] for batch in batches for row in batch.to_pylist()) == list(range(300))


def test_without_the_extra_the_error_says_how_to_get_it(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(__import__("sys").modules, "pyarrow", None)
    monkeypatch.delitem(__import__("sys").modules, "kafkalite.api.export.arrow", raising=False)
    with pytest.raises(UnsupportedError, match=r"'sql' extra.*pip install '\.\[sql\]'"):
        store.topic("orders").to_arrow()


def test_only_the_fields_that_are_asked_for_are_decoded(store: kafkalite.Store) -> None:
    topic = store.topic("orders", value=kafkalite.JSON)
    topic.append({"id": 1, "other": 2})
    raw = store.topic("orders")
    layout = Layout(store, "orders", (topic.key_serde, topic.value_serde))
    (chunk,) = from_batches(raw.batches())
    layout.learn(chunk)
    raw.append(b'{"id": 2, "other": "text"}')
    (chunk,) = from_batches(raw.batches())
    assert layout.read(chunk, ["id"]).batch.to_pylist() == [{"id": 1}, {"id": 2}]
    assert layout.types()["other"] == "BIGINT"


@pytest.mark.parametrize("max_kept_bytes", [0, 1, 1 << 20])
def test_kept_batches_have_the_final_columns(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, max_kept_bytes: int
) -> None:
    monkeypatch.setattr("kafkalite.api.export.arrow.MAX_KEPT_BYTES", max_kept_bytes)
    monkeypatch.setattr("kafkalite.formats.tables.chunk.CHUNK_RECORDS", 1)
    monkeypatch.setattr("kafkalite.formats.tables.layout.SAMPLE_RECORDS", 0)
    topic = store.topic("orders", value=kafkalite.JSON)
    given = [{"n": 1, "note": None}, {"n": 2}, {"n": 2.5}, {"n": 3}, {"late": "x"}, {"n": 4}, {"n": 5}]
    for value in given:
        topic.append(value)

    table = topic.to_arrow().read_all()

    assert table.drop_columns(OWN).to_pylist() == [dict.fromkeys(("n", "note", "late")) | value for value in given]
    assert list(map(str, table.schema.types[:3])) == ["double", "extension<arrow.json>", "string"]


def test_a_record_outside_the_sample_is_decoded_once(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.formats.tables.layout.SAMPLE_RECORDS", 0)
    topic = store.topic("orders", value=kafkalite.JSON)
    topic.append_many([{"n": number} for number in range(10)])
    decoded: list[bytes] = []
    decode = FastDecoder.__call__

    def record_and_decode(decoder: FastDecoder, values: list[bytes]) -> Any:
        decoded.extend(values)
        return decode(decoder, values)

    monkeypatch.setattr(FastDecoder, "__call__", record_and_decode)

    rows(topic)

    assert decoded.count(b'{"n":5}') == 1


@pytest.mark.parametrize("kind", [kinds.TIMESTAMP, kinds.TIMESTAMPTZ], ids=lambda kind: kind.name)
def test_a_column_of_times_is_converted_as_its_single_values_are(kind: kinds.Kind) -> None:
    days = ["2024-02-29", "2023-02-29", "0000-01-01", "1000-01-01", "1969-12-31", "9999-12-31", "2024-13-01"]
    times = ["", "T12", "T00:00:00", " 01:02:03", "T24:00:00", "T23:59:60", "T23:59:59.9", "T23:59:59.9999996"]
    for text in map("".join, itertools.product(days, times, ["", "Z", "ZZ", "+02:00", "\n"])):
        column = kinds.plain_times(kind, [text, None])

        assert column is None or column == pa.array([kind.convert(text), None], kind.arrow), text
    assert kinds.plain_times(kind, ["2024-02-29T00:00:00.5Z", None]) is not None
