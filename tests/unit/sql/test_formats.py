"""SQL and Arrow read and write topics in the formats that they record."""

from collections.abc import Callable

import pytest

import kafkalite
from kafkalite.errors import TopicSettingsError

pytest.importorskip("duckdb")

import pyarrow as pa

from tests.unit.sql.kit import catch_up


@pytest.fixture
def store(open_store: Callable[..., kafkalite.Store]) -> kafkalite.Store:
    store = open_store(":memory:")
    store.topic("orders", key=int, value=kafkalite.MSGPACK).append({"item": "tea"}, key=7)
    return store


def rows(store: kafkalite.Store, query: str) -> list[tuple[object, ...]]:
    return [tuple(row) for row in store.sql(query)]


def test_queries_need_no_handle(store: kafkalite.Store) -> None:
    store.topic("cents", value=int).append_many([2**24, 1])

    assert rows(store, "SELECT _key, item FROM orders") == [(7, "tea")]
    assert rows(store, "SELECT sum(_value) FROM cents") == [(2**24 + 1,)]
    assert store.topic("orders").to_arrow().read_all()["item"].to_pylist() == ["tea"]


def test_declared_columns_read_the_json_in_text(store: kafkalite.Store) -> None:
    store.topic("lines", value=str).append('{"n": 1}')

    store.sql("CREATE STREAM lines (n INTEGER) WITH (value_format = 'JSON', key_format = 'KAFKA')")

    assert rows(store, "SELECT n FROM lines") == [(1,)]


@pytest.mark.parametrize(
    ("select", "key"),
    [
        ("* FROM orders", 7),
        ("_key, item FROM orders", 7),
        ("item AS _key, item FROM orders", "tea"),
        ("max(item) AS item FROM orders GROUP BY _key", 7),
        ("item, count(*) AS n FROM orders GROUP BY item", "tea"),
    ],
)
def test_a_new_target_gets_the_formats_that_are_copied(store: kafkalite.Store, select: str, key: object) -> None:
    catch_up(store, f"INSERT INTO result SELECT {select} EMIT CHANGES")

    assert rows(store, "SELECT _key, item FROM result") == [(key, "tea")]


@pytest.mark.parametrize(
    ("columns", "setting"),
    [("*", "value_format='msgpack'"), ("item AS _value", "value_format='str'"), ("_key, item", "key_format='int'")],
)
def test_a_target_with_another_format_is_refused(store: kafkalite.Store, columns: str, setting: str) -> None:
    store.topic("result", key=str, value=dict)

    with pytest.raises(TopicSettingsError, match=rf"alter\({setting}\)"):
        store.sql(f"INSERT INTO result SELECT {columns} FROM orders EMIT CHANGES")


def test_a_table_is_appended_in_the_formats_of_the_topic(store: kafkalite.Store) -> None:
    table = pa.table({"id": [8]})
    store.topic("cents", value=int)

    store.topic("orders").append_table(table, key="id")

    assert next(store.topic("orders", key=int, value=kafkalite.MSGPACK).read(key=8)).value == {"id": 8}
    with pytest.raises(TopicSettingsError, match=r"alter\(value_format='json'\)"):
        store.topic("cents").append_table(table)


@pytest.mark.parametrize("key_index", [False, True])
def test_a_lookup_with_another_key_format_is_refused(store: kafkalite.Store, key_index: bool) -> None:
    store.topic("orders").alter(key_index=key_index)
    orders = store.topic("orders", key=str)

    with pytest.raises(TopicSettingsError, match=r"key_format='int'.*'str'"):
        list(store.sql("SELECT item FROM orders WHERE _key = '7'", topics=[orders]))

    assert len(list(store.sql("SELECT item FROM orders", topics=[orders]))) == 1
