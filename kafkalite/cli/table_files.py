"""Reads CSV and Parquet files for `kafkalite produce`. Needs pyarrow (extra `sql`)."""

from collections import deque
from collections.abc import Iterator
from csv import Error, field_size_limit, reader
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import rich_click as click
from pyarrow import compute, csv, parquet

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError

BATCH_ROWS: Final = 10_000
NOT_A_NUMBER: Final = r"^\s*(\+|-?0[0-9xX])"
"""Matches what would lose characters as a number: a phone number, a postal code."""
NOT_A_DOUBLE: Final = NOT_A_NUMBER + r"|^\s*-?[0-9]{16}"


def append(
    topic: kafkalite.Topic[Any, Any], name: str, file_format: str, key: str | None, timestamp: str | None
) -> int:
    """Append the rows of a file, or of standard input for "-", and return their number."""
    try:
        source = name if Path(name).is_file() else pa.py_buffer(_read_pipe(name))
        if file_format == "parquet":
            file = parquet.ParquetFile(source)
            schema = file.schema_arrow
            total = file.metadata.num_rows
            batches = file.iter_batches(BATCH_ROWS)
        else:
            table = _read_csv(source, "\t" if file_format == "tsv" else ",")
            schema = table.schema
            total = len(table)
            batches = table.to_batches(BATCH_ROWS)

        with output.progress(name, total) as advance:

            def counted() -> Iterator[pa.RecordBatch]:
                for batch in batches:
                    yield batch
                    advance(len(batch))

            rows = pa.RecordBatchReader.from_batches(schema, counted())
            return topic.append_table(rows, key=key, timestamp=timestamp)
    except (pa.ArrowException, OSError, UnicodeError, kafkalite.KafkaliteError) as error:
        stored = " ".join(getattr(error, "__notes__", ["None of its rows were sent."]))
        raise CommandFailedError(f"{name}, read as {file_format}: {str(error).rstrip('.')}. {stored}") from error


def _read_pipe(name: str) -> bytes:
    with click.open_file(name, "rb") as stream:
        return bytes(stream.read())


def _check_quotes(data: bytes, delimiter: str) -> None:
    """Arrow accepts a quote that is never closed, and takes the following rows as text."""
    field_size_limit(2**31 - 1)
    rows = reader(TextIOWrapper(BytesIO(data), "utf-8-sig", "replace", newline=""), delimiter=delimiter, strict=True)
    try:
        deque(rows, maxlen=0)
    except Error as error:
        raise pa.ArrowInvalid(
            f"a quote up to line {rows.line_num} is never closed, or is inside a quoted field and not doubled ({error})"
        ) from error


def _read_csv(source: Any, delimiter: str) -> pa.Table:
    """Read a whole file, because its last line can change a column's type. In text, only an empty field is null."""
    syntax = csv.ParseOptions(delimiter=delimiter, newlines_in_values=True)
    data = pa.input_stream(source).read()
    if b'"' in data:
        _check_quotes(data, delimiter)

    # The file is parsed twice: with inferred types, and as text for the columns that a type would alter.
    typed = csv.read_csv(pa.py_buffer(data), parse_options=syntax)
    as_text = csv.ConvertOptions(
        column_types=dict.fromkeys(typed.column_names, pa.string()),
        null_values=[""],
        strings_can_be_null=True,
        quoted_strings_can_be_null=False,
    )
    texts = csv.read_csv(pa.py_buffer(data), parse_options=syntax, convert_options=as_text)

    def lossless_column(values: pa.ChunkedArray, text: pa.ChunkedArray) -> pa.ChunkedArray:
        if values.type in (pa.int64(), pa.float64()):
            pattern = NOT_A_NUMBER if values.type == pa.int64() else NOT_A_DOUBLE
            would_lose_characters = compute.any(compute.match_substring_regex(text, pattern)).as_py()
            return text if would_lose_characters else values
        return text if values.type in (pa.string(), pa.null()) else values

    return pa.table(list(map(lossless_column, typed.columns, texts.columns, strict=False)), names=typed.column_names)
