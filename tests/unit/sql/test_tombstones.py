"""A stream's tombstones: which queries skip them, show them, and forward them."""

import json
from typing import Any

import pytest

import kafkalite
from tests.kit.table import check_each
from tests.unit.sql.kit import catch_up, latest

pytestmark = pytest.mark.store("memory")


@pytest.fixture
def events(store: kafkalite.Store) -> kafkalite.Topic[bytes, Any]:
    """Two rows, each followed by its tombstone, and a row whose only field is null."""
    store.topic("names", cleanup_policy="compact").append_many([b'{"name": "Ann"}', None], keys=[b"a", b"b"])
    topic = store.topic("events", key_index=True)
    values = [b'{"n": 1}', None, b'{"n": 2}', None, b'{"n": null}']
    keys = [b"a", b"a", b"b", b"b", b"c"]
    topic.append_many(values, keys=keys, timestamps_ms=[10, 11, 12, 13, 14], headers=[{"h": b"1"}] * 5)
    return topic


@pytest.mark.usefixtures("events")
def test_only_a_query_that_can_tell_them_from_rows_has_tombstones(store: kafkalite.Store) -> None:
    def check(text: str, expected: int) -> None:
        assert next(store.sql(text)) == (expected,)
        if "(FROM" not in text:
            assert next(store.sql(f"{text} EMIT CHANGES")) == (expected,)

    rows = [
        ("SELECT count(*) FROM events", 3),
        ("SELECT count(*) FROM events WHERE n IS NULL", 1),
        ("SELECT count(*) FROM events WHERE _key = 'a'", 1),
        ("SELECT count(*) FROM events WHERE _offset = 1", 0),
        ("SELECT count(*) FROM events LEFT JOIN names USING (_key)", 3),
        ("SELECT count(*) FROM (FROM events)", 3),
        ("SELECT count(*) FROM events WHERE _is_tombstone", 2),
        ("SELECT count(*) FROM events e WHERE NOT e._IS_TOMBSTONE", 3),
        ("SELECT count(*) FROM events WHERE _value IS NULL", 2),
        ("SELECT count(*) - count(_value_bytes) FROM events", 2),
        ("SELECT count(*) FROM (FROM events) WHERE _is_tombstone", 2),
        ("SELECT count(*) FROM names WHERE _is_tombstone", 0),
    ]
    check_each(rows, check)
    assert [row["_offset"] for row in store.sql("SELECT * FROM events EMIT CHANGES LIMIT 3")] == [0, 2, 4]
    assert store.topic("events").to_arrow().read_all().num_rows == 5


def test_an_empty_value_and_json_null_are_not_tombstones(store: kafkalite.Store) -> None:
    store.topic("events").append_many([b"", b"null", None])
    assert list(store.sql("SELECT _offset FROM events")) == [(0,), (1,)]
    assert list(store.sql("SELECT _is_tombstone FROM events")) == [(False,), (False,), (True,)]


@pytest.mark.usefixtures("events")
def test_a_persistent_query_that_keeps_the_key_forwards_them_in_order(store: kafkalite.Store) -> None:
    def check(select: str, expected: str) -> None:
        """In `expected`, a letter is the key of a record, and an uppercase one that of a tombstone."""
        catch_up(store, f"INSERT INTO out {select} EMIT CHANGES")
        records = [((record.key or b"-").decode(), record.value) for record in store.topic("out").read()]
        store.sql("DROP STREAM out DELETE TOPIC")
        assert "".join(key.upper() if value is None else key for key, value in records) == expected

    rows = [
        ("SELECT * FROM events", "aAbBc"),
        ("SELECT _key, n + 1 AS m FROM events", "aAbBc"),
        ("SELECT _key, unnest([n, n]) AS m FROM events", "aaAbbBcc"),
        ("SELECT _key_bytes AS _key, n FROM events", "aAbBc"),
        ("SELECT * FROM events WHERE _key = 'b' OR (_key = 'c' AND n > 0)", "bB"),
        ("SELECT * FROM events WHERE NOT (_key = 'a' OR n IS NULL)", "bB"),
        ("SELECT * FROM events WHERE n = 9 AND _key::INT > 5", "AB"),
        ("SELECT * FROM events WHERE n = 2", "AbB"),
        ("SELECT * FROM events e WHERE n > 0 AND e._key <> 'a' AND _headers['h'] = '1'", "bB"),
        ("SELECT _key, name FROM events JOIN names USING (_key) WHERE name = 'Ann' AND _key < 'c'", "aAB"),
        ("SELECT * FROM events WHERE NOT _is_tombstone", "abc"),
        ("SELECT _key, _is_tombstone AS is_gone FROM events", "aabbc"),
        ("SELECT _key, _value FROM events", "aAbBc"),
        ("SELECT n FROM events", "---"),
        ("SELECT coalesce(n, 0) AS _key FROM events", "120"),
        ("SELECT _key, count(*) AS n FROM events WHERE _offset = 1 GROUP BY _key", ""),
    ]
    check_each(rows, check)


def test_a_forwarded_tombstone_deletes_the_row_of_a_table(store: kafkalite.Store, events: Any) -> None:
    events.append(None)  # without a key, which a table cannot hold
    catch_up(store, "INSERT INTO t WITH (cleanup_policy = 'compact') SELECT _key, _headers, n FROM events EMIT CHANGES")
    assert latest(store, "t") == {b"a": None, b"b": None, b"c": {"n": None}}
    for copy, original in zip(store.topic("t").read(), events.read(until=5), strict=True):
        assert copy.timestamp_ms == original.timestamp_ms
        assert copy.headers == original.headers


def test_a_stream_may_start_with_tombstones(store: kafkalite.Store) -> None:
    events = store.topic("events")
    events.append(None, key=b"a")
    copy = "INSERT INTO copy SELECT _key, n FROM events EMIT CHANGES"
    total = store.sql("SELECT count(*), sum(n) FROM events EMIT CHANGES")
    assert catch_up(store, copy)["written"] == 1
    assert next(total) == (0, None)
    events.append(b'{"n": 2}', key=b"a")
    catch_up(store, copy)
    assert next(total) == (1, 2)
    assert [json.loads(record.value or b"null") for record in store.topic("copy").read()] == [None, {"n": 2}]


def test_a_tombstone_closes_no_window_and_is_never_late(store: kafkalite.Store) -> None:
    store.topic("events").append_many([b"{}", None, b"{}", b"{}", None], timestamps_ms=[1, 5000, 2, 1000, 3])
    window = "WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS)"
    text = f"INSERT INTO counts SELECT count(*) AS n FROM events {window} EMIT FINAL"
    assert catch_up(store, text) == {"read": 5, "written": 1, "lag": 0}
    assert list(store.sql("SELECT n FROM counts")) == [(2,)]
