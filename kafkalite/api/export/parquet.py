"""Writes the result of a query as Parquet. Needs pyarrow (extra `sql`).

DuckDB's own writer is not an option: the database has no access to files, and it would round HUGEINT to DOUBLE.
"""

import re
from collections.abc import Sequence
from typing import BinaryIO, Final

import pyarrow as pa
import pyarrow.parquet as pq

from kafkalite.errors import UnsupportedError
from kafkalite.formats.row_text import unique_names

LOGICAL_TYPES: Final = {"JSON": pa.json_(), "JSON[]": pa.list_(pa.json_())}
"""The types that DuckDB passes to Arrow as plain strings."""
UNSUPPORTED: Final = re.compile(r"\b(?:BIGNUM|BIT|INTERVAL|TIME WITH TIME ZONE|UHUGEINT|UNION|VARIANT)(?=$|[(),\[])")
"""Matches an SQL type that would lose its value on the way through Arrow, also inside a nested type."""


def write_parquet(file: BinaryIO, table: pa.Table, sql_types: Sequence[str]) -> int:
    """Write a table whose columns have these SQL types, and return the number of rows."""
    table = table.rename_columns(unique_names(table.column_names))
    for index, (name, sql_type) in enumerate(zip(table.column_names, sql_types, strict=True)):
        column = table.column(index)
        _check_exact(name, column, sql_type)
        if sql_type in LOGICAL_TYPES:
            table = table.set_column(index, name, column.cast(LOGICAL_TYPES[sql_type]))

    try:
        pq.write_table(table, file, compression="zstd")
    except pa.ArrowNotImplementedError as error:
        raise UnsupportedError(f"cannot write the result as Parquet ({error}): cast the column to VARCHAR") from error
    return len(table)


def _check_exact(name: str, column: pa.ChunkedArray, sql_type: str) -> None:
    """Raise `UnsupportedError` unless the file would have the exact values of a column."""
    if UNSUPPORTED.search(sql_type):
        raise _unsupported(name, f"has the type {sql_type}")

    # DuckDB passes a HUGEINT to Arrow as DECIMAL(38, 0), although it can have 39 digits.
    if "HUGEINT" in sql_type:
        try:
            column.validate(full=True)
        except pa.ArrowInvalid as error:
            raise _unsupported(name, "has an integer of more than 38 digits") from error


def _unsupported(name: str, problem: str) -> UnsupportedError:
    return UnsupportedError(
        f"cannot write the result as Parquet, because the column {name!r} {problem}: "
        "cast it to another type, such as VARCHAR, or export to CSV"
    )
