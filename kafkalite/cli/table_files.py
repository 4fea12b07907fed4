"""Reads CSV and Parquet files for `kafkalite produce`. Needs pyarrow (extra `sql`).

A file is read twice, one block at a time. The first pass checks it, and settles the types of a CSV file, which its last
line can change. The second pass stores the rows.
"""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from copy import copy
from typing import IO, Any, Final, NamedTuple

import pyarrow as pa
from pyarrow import parquet

import kafkalite
from kafkalite.api.writing.tables import with_pandas_index
from kafkalite.cli import csv_columns, output
from kafkalite.cli.app import CommandFailedError
from kafkalite.cli.csv_blocks import BlockReader, limit_cells
from kafkalite.cli.csv_columns import Column
from kafkalite.cli.csv_layout import SAMPLE_CHARACTERS, Layout, TableError, find_layout
from kafkalite.cli.input_files import InputError, InputFile, open_input
from kafkalite.cli.table_checks import RowChecks, apply_unit, check_rows, has_length
from kafkalite.cli.table_options import TableOptions

BATCH_ROWS: Final = 10_000


class Imported(NamedTuple):
    """The outcome of appending a file."""

    row_count: int
    title_lines: int
    """How many lines above the header were taken for a title."""


class _Table(NamedTuple):
    """A file that has been checked. Iterating over `batches` reads it again."""

    schema: pa.Schema
    batches: Iterable[pa.RecordBatch]
    row_count: int
    title_lines: int = 0


def append(
    topic: kafkalite.Topic[Any, Any], name: str, file_format: str, encoding: str | None, options: TableOptions
) -> Imported:
    """Append the rows of a file, or of standard input for "-". Raises `CommandFailedError`."""
    with open_input(name, encoding, rereadable=True) as file, ExitStack() as stack:
        try:
            checks = RowChecks(topic, options)
            if file_format == "parquet":
                table = _check_parquet(file.name, stack.enter_context(file.seekable()), options, checks)
            else:
                table = _check_csv(file, "\t" if file_format == "tsv" else ",", options, checks)
            return Imported(_store(topic, file.name, table, options), table.title_lines)
        except (TableError, InputError, pa.ArrowException, OSError, kafkalite.KafkaliteError) as error:
            cause = str(error).rstrip(".")
            if not isinstance(error, InputError):
                cause = f"{file.name}, {getattr(error, 'place', None) or f'read as {file_format}'}: {cause}"
            stored = " ".join(getattr(error, "__notes__", ["None of its rows were sent."]))
            raise CommandFailedError(f"{cause}. {stored}") from error


def _store(topic: kafkalite.Topic[Any, Any], name: str, table: _Table, options: TableOptions) -> int:
    def with_times(batch: pa.RecordBatch) -> pa.RecordBatch:
        if options.timestamp_unit is None:
            return batch
        index = batch.schema.get_field_index(options.timestamp_column)
        return batch.set_column(index, options.timestamp_column, apply_unit(batch[index], options.timestamp_unit))

    schema = with_times(pa.RecordBatch.from_pylist([], table.schema)).schema
    read_error: Exception | None = None
    with output.progress(name, table.row_count) as advance:

        def batches() -> Iterator[pa.RecordBatch]:
            nonlocal read_error
            try:
                for batch in table.batches:
                    yield with_times(batch)
                    advance(len(batch))
            except Exception as error:
                read_error = error
                raise

        try:
            rows = pa.RecordBatchReader.from_batches(schema, batches())
            return topic.append_table(rows, key=options.key_column, timestamp=options.timestamp_column)
        except (pa.ArrowException, OSError) as error:
            # Arrow replaces an exception of the batches with its traceback as text.
            if read_error is not None:
                error.args = (f"it could not be read a second time: {read_error}",)
            raise


# Parquet


def _check_parquet(name: str, stream: IO[bytes], options: TableOptions, checks: RowChecks) -> _Table:
    file = parquet.ParquetFile(stream)
    row_count = file.metadata.num_rows

    def read() -> pa.RecordBatchReader:
        batches = file.iter_batches(BATCH_ROWS)
        return with_pandas_index(pa.RecordBatchReader.from_batches(file.schema_arrow, batches), row_count)

    def check(rows: pa.RecordBatch) -> None:
        # Only text and bytes are measured, because other types need the conversion of `append_table`.
        measured_names = [field.name for field in rows.schema if has_length(field.type)]
        checks.check_sizes(rows, decode=lambda large_rows: large_rows.select(measured_names))
        if options.key_column is not None:
            checks.check_keys(rows[options.key_column])
        if options.timestamp_column is not None:
            checks.check_timestamps(rows[options.timestamp_column])

    # Unless pandas is imported, Arrow reads one of its own types, such as a period, as the internal numbers.
    for field in file.schema_arrow:
        type_name = (field.metadata or {}).get(b"ARROW:extension:name", b"").decode(errors="replace")
        if type_name.startswith("pandas."):
            raise TableError(f"the column {field.name!r} is a {type_name}: convert it first, as with astype(str)")

    reader = read()
    checks.check_names(reader.schema.names)
    checked_count = 0
    with output.progress(f"checking {name}", row_count) as advance:
        for batch in reader:
            check_rows(batch, check, lambda index: f"row {checked_count + index + 1}")  # noqa: B023  (called at once)
            checked_count += len(batch)
            advance(len(batch))
    return _Table(reader.schema, read(), row_count)


# CSV


def _check_csv(file: InputFile, default_separator: str, options: TableOptions, checks: RowChecks) -> _Table:
    limit_cells(checks.max_record_bytes)
    text = file.text(newline="")
    sample = "".join(text.readline() for _ in range(options.header_line or 0))
    sample += text.read(SAMPLE_CHARACTERS) + text.readline()
    layout = find_layout(sample, default_separator, options.separator, options.header_line)

    blocks = BlockReader(file.text(newline=""), layout)

    def check_header(names: list[str]) -> None:
        try:
            checks.check_names(names)
        except TableError as error:
            message = f"{error}. If the header is another line, pass --header-line"
            raise TableError(message, f"line {layout.header_line}") from error

    check_header([name for name in blocks.names if name])
    columns = [_new_column(name, layout, options) for name in blocks.names]

    def observe(cells: pa.RecordBatch) -> None:
        # A refused block is checked again in parts, to find the line. So it must leave the columns as they were.
        observed = list(map(copy, columns))
        checks.check_sizes(cells, decode=_as_texts)
        for column, column_cells in zip(observed, cells.columns, strict=True):
            column.observe(column_cells)
            if column.name == options.key_column:
                checks.check_keys(csv_columns.as_texts(column_cells))
            if column.name == options.timestamp_column:
                checks.check_timestamps(column.convert(column_cells))
        columns[:] = observed

    row_count = 0
    position = 0
    with output.progress(f"checking {file.name}", file.size, "bytes") as advance:
        for block in blocks:
            cells = block.cells(len(columns)).rename_columns(blocks.names)
            check_rows(cells, observe, block.place_of)
            row_count += len(cells)
            advance(file.position - position)
            position = file.position
    csv_columns.settle(columns, layout.separator)

    # Spreadsheets pad rows with columns that have neither a name nor a value.
    kept = {index: column for index, column in enumerate(columns) if column.name or not column.is_empty}
    check_header([column.name for column in kept.values()])
    schema = pa.schema([(column.name, column.arrow_type) for column in kept.values()])

    def batches() -> Iterator[pa.RecordBatch]:
        remaining = row_count  # Rows that were added to the file meanwhile have not been checked.
        for block in BlockReader(file.text(newline=""), layout):
            cells = block.cells(len(columns)).slice(0, remaining)
            yield pa.record_batch([column.convert(cells[index]) for index, column in kept.items()], schema)
            remaining -= len(cells)
            if not remaining:
                return

    title_lines = layout.header_line - 1 if layout.has_title else 0
    return _Table(schema, batches(), row_count, title_lines)


def _new_column(name: str, layout: Layout, options: TableOptions) -> Column:
    """Return a column with the types that the options leave possible."""
    column = Column(name, csv_columns.INFERRED, is_key=name == options.key_column)
    if name in options.column_types:
        column.types, description = csv_columns.DECLARED[options.column_types[name]]
        if column.types:
            column.requirement = f"{description}: correct the cell, or pass another --column-type"
    elif name == options.timestamp_column:
        column.types = csv_columns.TIMESTAMPS
        column.keeps_nanoseconds = True
        column.requirement = (
            "Unix times, or ISO 8601 times such as 2024-03-04T13:30:00Z, with a zone in all rows or in none: "
            "convert it, or omit --timestamp-column"
        )
    elif layout.separator == ";":
        column.types = (*column.types, csv_columns.DECIMAL_COMMA)
    return column


def _as_texts(cells: pa.RecordBatch) -> pa.RecordBatch:
    return pa.record_batch(list(map(csv_columns.as_texts, cells.columns)), cells.schema)
