"""Which columns of a table are the metadata of `to_arrow`, and which are the user's own."""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import msgspec
import pyarrow as pa
import pytest

import kafkalite

pytestmark = [pytest.mark.store("memory"), pytest.mark.filterwarnings("error::RuntimeWarning")]


def through_polars(table: pa.Table) -> Any:
    return pytest.importorskip("polars").from_arrow(table)


def through_pandas(table: pa.Table) -> Any:
    pytest.importorskip("pandas")
    return table.to_pandas()


def through_duckdb(table: pa.Table) -> Any:
    return pytest.importorskip("duckdb").connect().from_arrow(table)


def without_marks(table: pa.Table) -> pa.Table:
    return pa.table(table.columns, names=table.column_names)


@pytest.fixture
def frame(store: kafkalite.Store) -> pa.Table:
    topic = store.topic("source", value=kafkalite.JSON)
    topic.append({"n": 1}, key=b"a", headers={"h": b"1"}, timestamp_ms=1_700_000_000_000)
    return topic.to_arrow().read_all()


def values(store: kafkalite.Store) -> list[Any]:
    return [record.value for record in store.topic("copy", value=kafkalite.JSON).read()]


@pytest.mark.parametrize("convert", [pa.table, through_polars, through_pandas, through_duckdb])
def test_a_frame_that_is_appended_again_is_the_same(
    store: kafkalite.Store, frame: pa.Table, convert: Callable[[pa.Table], Any]
) -> None:
    copy = store.topic("copy")

    copy.append_table(convert(frame), key="_key", timestamp="_timestamp")

    assert copy.to_arrow().read_all().drop_columns("_headers") == frame.drop_columns("_headers")


@pytest.mark.parametrize("name", ["_key", "_partition", "_offset", "_timestamp", "_headers", "_error"])
def test_a_selection_gains_no_field(store: kafkalite.Store, frame: pa.Table, name: str) -> None:
    copy = store.topic("copy")

    with store.transaction() as tx:
        tx.send_table(copy, frame.select(["n", name]))

    assert values(store) == [{"n": 1}]
    assert copy.to_arrow().schema == frame.schema


def test_a_selection_without_marks_can_give_the_key_and_the_time(store: kafkalite.Store, frame: pa.Table) -> None:
    table = without_marks(frame.select(["n", "_key", "_timestamp"]))

    store.topic("copy").append_table(table, key="_key", timestamp="_timestamp")

    (record,) = store.topic("copy").read()
    assert record.value == b'{"n":1}'
    assert record.key == b"a"
    assert record.timestamp_ms == 1_700_000_000_000


def test_a_doubtful_column_is_omitted_with_a_warning(store: kafkalite.Store, frame: pa.Table) -> None:
    with pytest.warns(RuntimeWarning, match="'_offset'"):
        store.topic("copy").append_table(without_marks(frame.select(["n", "_offset"])))

    assert values(store) == [{"n": 1}]


def test_a_users_own_columns_are_stored(store: kafkalite.Store) -> None:
    row = {"_key": "a", "_error": "none", "_offset": "+02:00", "_timestamp": datetime(2020, 1, 1, tzinfo=UTC)}

    store.topic("copy").append_table(pa.Table.from_pylist([row]))

    assert values(store) == [row | {"_timestamp": "2020-01-01T00:00:00Z"}]


def test_a_users_own_column_beside_marked_ones_is_stored(store: kafkalite.Store, frame: pa.Table) -> None:
    store.topic("copy").append_table(frame.drop_columns("_key").append_column("_key", [["mine"]]))

    assert values(store) == [{"n": 1, "_key": "mine"}]


def test_a_field_of_the_class_gets_its_column(store: kafkalite.Store) -> None:
    class Document(msgspec.Struct, rename={"key": "_key"}):
        key: str

    store.topic("copy", value=Document).append_table(pa.table({"_key": ["a"]}), key="_key")

    assert values(store) == [{"_key": "a"}]


def test_rows_without_other_columns_are_still_records(store: kafkalite.Store, frame: pa.Table) -> None:
    store.topic("copy").append_table(frame.drop_columns("n"), key="_key")

    assert values(store) == [{}]
