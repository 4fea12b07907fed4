"""What results, `tail()` and topics show, as text and in Jupyter."""

from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import errors


@pytest.fixture
def store() -> Iterator[kafkalite.Store]:
    with kafkalite.connect(":memory:") as opened:
        values = [{"n": n, "text": "<b>\n"} for n in range(2500)]
        opened.topic("t", value=kafkalite.JSON).append_many(values, timestamps_ms=[*range(2499), 2**62])
        yield opened


def shown(thing: Any) -> tuple[list[str], str]:
    html = thing._repr_html_()
    assert "<b>" not in html
    return repr(thing).splitlines(), html


def test_a_result_shows_its_first_rows_and_keeps_them(store: kafkalite.Store) -> None:
    result = store.sql("SELECT n, text FROM t ORDER BY n")
    lines, html = shown(result)
    assert lines[:2] == ["n   text", r"0   <b>\n"]
    assert lines[-1] == "(the first 20 rows)"
    assert html.count("<tr>") == 21
    first = [next(result) for _ in range(1500)]
    assert shown(result)[0] == lines
    assert len(result.arrow()) == 2500
    assert [row["n"] for row in (*first, *result)] == list(range(2500))
    assert "consumed" in repr(result)


def test_showing_a_result_neither_waits_nor_raises(store: kafkalite.Store) -> None:
    endless = store.sql("SELECT n FROM t WHERE n < 0 EMIT CHANGES")
    header, note = shown(endless)[0]
    assert header == "n"
    assert "streaming query" in note
    failing = store.sql("SELECT error('late' || n) FROM t")
    assert "late0" in shown(failing)[1]
    with pytest.raises(errors.QueryError, match="late0"):
        next(failing)


@pytest.mark.parametrize(("count", "note"), [(0, "(0 records)"), (2, "(2 records)"), (101, "(100 records, and more)")])
def test_a_tail_shows_its_records_and_keeps_them(store: kafkalite.Store, count: int, note: str) -> None:
    tail = store.topic("t", value=kafkalite.JSON).tail(count)
    lines, html = shown(tail)
    assert lines[-1] == note
    assert html.count("<tr>") == len(lines) - 1
    assert [record.offset for record in tail] == list(range(2500 - count, 2500))


def test_a_tail_keeps_an_error_in_its_place(store: kafkalite.Store) -> None:
    store.topic("u").append_many([b"1", b"x", b"3"])
    tail = store.topic("u", value=kafkalite.JSON).tail()
    assert shown(tail)[0][-1].startswith("(1 record, then DeserializationError")
    assert next(tail).value == 1
    with pytest.raises(errors.DeserializationError):
        next(tail)
    assert [record.value for record in tail] == [3]


def test_a_topic_shows_its_size_and_last_records(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    (line,), html = shown(topic)
    assert line.startswith("<Topic 't', 1 partition, 2,500 offsets, of ")
    assert "<td>2499</td>" in html
    store.close()
    assert repr(topic).startswith("<Topic 't', 1 partition, of ")
    assert topic._repr_html_() is None
