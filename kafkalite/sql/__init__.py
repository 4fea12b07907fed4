"""SQL over topics, on DuckDB. `Store.sql` runs statements, and `QueryRunner` runs a store's persistent queries.

    statement  →  query       a plain query: DuckDB scans each topic as a `table`
               →  changes     SELECT … EMIT CHANGES for a caller
               →  commands    CREATE, INSERT INTO, DROP and SHOW QUERIES, which use the `catalog`

A streaming query is a `plan`, which a `pipeline` runs chunk by chunk. `persistent` commits its `output` and its `state`
exactly once, and `runner` does that for all queries.

This package needs the extra `sql`.
"""

from kafkalite.runtime.extras import Extra

with Extra("SQL", "sql", error=ModuleNotFoundError):
    from kafkalite.sql.runner import QueryRunner

__all__ = ["QueryRunner"]
