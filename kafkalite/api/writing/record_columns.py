"""Finds the columns of a table that describe the records that it was read from, and so are not fields of new ones.

`to_arrow` marks these *record columns* in their Arrow metadata. Polars, pandas and DuckDB drop the marks, and then only
names and types are left to tell a record column from a user's own. `Topic.append_table` states the rule. This module
needs pyarrow (extra `sql`).
"""

from collections.abc import Callable, Collection, Mapping
from typing import Final

import pyarrow as pa

from kafkalite.formats.tables.layout import METADATA_MARK
from kafkalite.runtime.log import warn_caller

_TEXT_TYPES: Final = (pa.string(), pa.large_string(), pa.string_view(), pa.null())
_HAS_USUAL_TYPE: Final[Mapping[str, Callable[[pa.DataType], bool]]] = {
    "_key": lambda _: True,
    "_partition": pa.types.is_integer,
    "_offset": pa.types.is_integer,
    "_timestamp": pa.types.is_timestamp,
    "_headers": pa.types.is_nested,
    "_error": _TEXT_TYPES.__contains__,
}
"""Whether a record column can have a type, after its way through any library."""
_DISTINCTIVE: Final = ("_partition", "_offset", "_headers")
"""The names that other data rarely has."""


def record_columns(schema: pa.Schema, arguments: Collection[str], class_fields: Collection[str]) -> list[str]:
    """Return the names of a table's record columns, and warn if one may be the user's own.

    `arguments` are those of `_key` and `_timestamp` that become the new records' key and timestamp, and so are not
    lost. `class_fields` are the fields of the handle's value type.
    """
    candidates = [
        field for field in schema if field.name in _HAS_USUAL_TYPE and _HAS_USUAL_TYPE[field.name](field.type)
    ]
    marked = [field.name for field in candidates if METADATA_MARK in (field.metadata or {})]
    unmarked = [field.name for field in candidates if field.name not in marked and field.name not in class_fields]
    distinctive_count = sum(name in _DISTINCTIVE for name in unmarked)
    if marked or not distinctive_count:
        return marked + [name for name in unmarked if name in arguments]

    if distinctive_count == 1:
        names = ", ".join(repr(name) for name in unmarked if name not in arguments)
        warn_caller(
            f"not storing {names}, because to_arrow() uses such columns for the metadata of records: rename a column "
            "to store it, or drop it to avoid this warning"
        )
    return unmarked
