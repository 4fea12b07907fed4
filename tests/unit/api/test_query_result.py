"""The rows of a query result are tuples with named columns."""

import copy
import pickle

import pytest

from kafkalite.api.query_result import _row, change_of, row_type
from kafkalite.model import RowChange


def test_a_row_is_a_tuple_with_names() -> None:
    row = row_type(("item", "n"))(("tea", 3))
    assert tuple(row) == ("tea", 3)
    assert row[0] == "tea"
    assert row["n"] == 3
    assert row[:1] == ("tea",)
    assert dict(row) == {"item": "tea", "n": 3}
    assert repr(row) == "Row(item='tea', n=3)"
    unpickled = pickle.loads(pickle.dumps(row))
    assert tuple(unpickled) == ("tea", 3)
    assert unpickled["item"] == "tea"
    with pytest.raises(KeyError, match="item, n"):
        row["price"]


def test_a_column_is_an_attribute() -> None:
    row = row_type(("total", "_offset", "count_star()", "total"))((3, 7, 1, 4))

    assert row.total == 3
    assert row._offset == 7
    assert getattr(row, "count_star()") == 1
    assert "total" in dir(row)
    assert not hasattr(row, "__dict__")


def test_a_column_replaces_a_method_of_tuple() -> None:
    row = row_type(("count", "index"))((3, 7))

    assert row.count == 3
    assert row.index == 7
    assert dict(row) == {"count": 3, "index": 7}


def test_a_row_keeps_its_own_attributes() -> None:
    columns = ("keys", "_fields", "__len__", "__slots__")
    row = row_type(columns, has_key=True)("abcd")

    assert dict(row) == dict(zip(columns, "abcd", strict=True))
    assert row.key is None
    assert row.deleted is False
    assert row.columns == columns
    assert len(row) == 4


@pytest.mark.parametrize("key", [None, b"tea"])
def test_a_column_named_columns_is_an_attribute(key: bytes | None) -> None:
    row = _row(("table", "columns"), RowChange(("orders", 3), key, False))

    for same_row in row, pickle.loads(pickle.dumps(row)):
        column_count: object = same_row.columns
        assert column_count == 3
        assert same_row.keys() == ("table", "columns")
        assert dict(same_row) == {"table": "orders", "columns": 3}
        assert repr(same_row) == "Row(table='orders', columns=3)"


@pytest.mark.parametrize("name", ["key", "deleted"])
def test_an_attribute_that_is_also_a_column_of_a_row_with_a_key_is_refused(name: str) -> None:
    change = RowChange(("tea", True), b"identity", False)
    row = _row(("item", name), change)

    for same_row in row, copy.copy(row), pickle.loads(pickle.dumps(row)):
        with pytest.raises(AttributeError, match=rf"row\['{name}'\]"):
            getattr(same_row, name)
        assert same_row[name] is True
        assert change_of(same_row) == change


def test_columns_named_key_and_deleted_are_attributes_of_a_row_without_a_key() -> None:
    row = row_type(("key", "deleted"))((b"tea", True))

    for same_row in row, copy.copy(row):
        assert same_row.key == b"tea"
        assert same_row.deleted is True
        assert repr(same_row) == "Row(key=b'tea', deleted=True)"
        assert change_of(same_row) == RowChange((b"tea", True), None, False)


def test_a_missing_attribute_lists_the_columns() -> None:
    row = row_type(("item", "n"))(("tea", 3))

    with pytest.raises(AttributeError, match=r"'price'.*item, n"):
        _ = row.price


@pytest.mark.parametrize("key", [None, b"tea"])
def test_a_copy_of_a_row_has_its_attributes(key: bytes | None) -> None:
    row = _row(("item", "count"), RowChange(("tea", 3), key, False))

    for duplicate in pickle.loads(pickle.dumps(row)), copy.copy(row), copy.deepcopy(row):
        assert duplicate.count == 3
        assert duplicate.key == key
