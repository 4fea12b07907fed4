"""What a scan of a table decodes."""

import pytest

pytest.importorskip("duckdb")

from kafkalite.sql.table import Condition


def test_a_condition_knows_its_columns() -> None:
    pa = pytest.importorskip("pyarrow")
    ds = pytest.importorskip("pyarrow.dataset")
    schema = pa.schema({"a": pa.int64(), "ab": pa.int64(), "b": pa.string()})
    assert Condition((ds.field("ab") > 3) & ds.field("b").is_null(), schema).names == ["ab", "b"]
