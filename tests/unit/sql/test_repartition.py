"""A repartition of a topic that has column types and persistent queries."""

import pytest

from kafkalite import errors
from tests.unit.storage.copy.repartition_kit import Site, site

__all__ = ["site"]  # fixtures


@pytest.mark.gate
def test_queries_are_refused_and_column_types_are_kept(site: Site) -> None:
    site.store.sql("CREATE STREAM t (n DECIMAL(9,2))")
    site.store.topic("t").append(b'{"n": 1}')
    site.store.sql("CREATE STREAM out AS SELECT n FROM t")
    with pytest.raises(errors.QueryError, match="the query 'out' reads topic 't'"):
        site.repartition(2)
    site.store.sql("DROP QUERY out")
    site.repartition(2)
    assert list(site.store.sql("SELECT typeof(n) FROM t")) == [("DECIMAL(9,2)",)]
