"""System tests that extend `tests/default/sql/test_result.py`."""

from typing import Any

import pytest

import kafkalite
from kafkalite.sql.result import QueryResult


@pytest.mark.parametrize(("method", "package"), [("df", "pandas"), ("pl", "polars")])
def test_a_missing_package_is_named_and_not_what_that_needs(method: str, package: str) -> None:
    def without(_: str) -> Any:
        raise ModuleNotFoundError("No module named 'numpy'")

    with pytest.raises(kafkalite.UnsupportedError, match=f"pip install {package}"):
        getattr(QueryResult(["n"], iter(()), without), method)()
