"""The rows of a query result are tuples with named columns."""

import pickle

import pytest

from kafkalite.api.query_result import row_type


def test_a_row_is_a_tuple_with_names() -> None:
    row = row_type(("item", "n"))(("tea", 3))
    assert tuple(row) == ("tea", 3)
    assert row[0] == "tea"
    assert row["n"] == 3
    assert row[:1] == ("tea",)
    assert dict(row) == {"item": "tea", "n": 3}
    assert repr(row) == "Row(item='tea', n=3)"
    copy = pickle.loads(pickle.dumps(row))
    assert tuple(copy) == ("tea", 3)
    assert copy["item"] == "tea"
    with pytest.raises(KeyError, match="item, n"):
        row["price"]
