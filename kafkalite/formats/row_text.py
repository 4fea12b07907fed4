"""The values of a query's rows as text, JSON and CSV. Numbers keep all their digits."""

import json
import math
import re
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Final

_NEEDS_QUOTES: Final = re.compile(r'[,"\r\n]')
_FORMULA_START: Final = re.compile(r"[\t\r\n]|\s*[=+\-@\uff1d\uff0b\uff0d\uff20]")
"""What can make a spreadsheet run a cell, even a quoted one. Some also accept the full-width forms of the signs."""
_NEGATIVE_NUMBER: Final = re.compile(r"-[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_BLOB_ESCAPES: Final = {byte: f"\\x{byte:02X}" for byte in range(256) if not 32 <= byte < 127 or byte == ord("\\")}


def readable_blob(data: bytes) -> str:
    """Decode bytes as UTF-8, with a hexadecimal escape for each invalid byte."""
    return data.decode("utf-8", "backslashreplace")


def exact_blob(data: bytes) -> str:
    """Return text that DuckDB casts back to the same bytes."""
    return data.decode("latin-1").translate(_BLOB_ESCAPES)


def as_text(value: object, blob: Callable[[bytes], str] = readable_blob) -> str:
    """Format a value that is not null. Lists, structs and maps become JSON."""
    if isinstance(value, (str, int, float)):
        return str(value)
    if isinstance(value, Decimal):
        return format(value, "f")
    if isinstance(value, datetime):
        return value.isoformat(sep=" ")
    if isinstance(value, timedelta):
        if -timedelta(days=1) < value < timedelta():  # Python would write "-1 day, 23:00:00" for minus one hour
            return f"-{as_text(-value)}"
        return str(value).replace(",", "")
    if isinstance(value, bytes):
        return blob(value)
    if isinstance(value, dict | list | tuple):
        return json.dumps(for_json(value, blob), ensure_ascii=False)
    return str(value)


def for_json(value: object, blob: Callable[[bytes], str] = readable_blob) -> object:
    """Convert a value to JSON's types. A decimal becomes a string, because parsers would round a number."""
    if isinstance(value, float) and not math.isfinite(value):
        return json.dumps(value)  # "NaN" or "Infinity", which are not valid JSON without quotes
    if isinstance(value, str | int | float | None):
        return value
    if isinstance(value, dict):
        return {as_text(key, blob): for_json(part, blob) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return [for_json(part, blob) for part in value]
    if isinstance(value, datetime):
        return value.isoformat()
    return as_text(value, blob)


def csv_line(values: Iterable[object], *, raw: bool) -> str:
    """Format a row without a line break. As in PostgreSQL, null is an empty field and an empty string is `""`.

    Unless `raw` is set, text that a spreadsheet would run as a formula gets a leading apostrophe.
    """
    fields = []
    for value in values:
        if value is None:
            fields.append("")
        elif isinstance(value, (int, float)):
            fields.append(str(value))
        elif isinstance(value, str):
            fields.append(_csv_field(value, may_be_formula=not raw))
        else:
            fields.append(_csv_field(as_text(value, exact_blob), may_be_formula=not raw and isinstance(value, bytes)))
    return ",".join(fields)


def _csv_field(text: str, *, may_be_formula: bool) -> str:
    # A negative number is harmless, and is often text: JSON stores decimals as strings.
    if may_be_formula and _FORMULA_START.match(text) and not _NEGATIVE_NUMBER.fullmatch(text):
        text = f"'{text}"
    if text and not _NEEDS_QUOTES.search(text):
        return text
    return '"' + text.replace('"', '""') + '"'


def unique_names(columns: Sequence[str]) -> list[str]:
    """Rename repeated columns as DuckDB does: `id`, `id_1`, `id_2`."""
    names: list[str] = []
    for column in columns:
        name = column
        number = 0
        while name in names or (number and name in columns):
            number += 1
            name = f"{column}_{number}"
        names.append(name)
    return names
