"""Integration tests that extend `tests/unit/api/test_query_result.py`."""

from types import SimpleNamespace
from typing import Any

import pytest

from kafkalite.api.query_result import QueryResult
from kafkalite.errors import UnsupportedError


@pytest.mark.parametrize(("method", "package"), [("df", "pandas"), ("pl", "polars")])
def test_missing_package_is_named_instead_of_its_dependency(method: str, package: str) -> None:
    def without(_: str) -> Any:
        raise ModuleNotFoundError("No module named 'numpy'")

    source: Any = SimpleNamespace(columns=["n"], is_endless=False, may_retract=False, table=without)
    handle: Any = None
    with pytest.raises(UnsupportedError, match=f"pip install {package}"):
        getattr(QueryResult(source, handle), method)()
