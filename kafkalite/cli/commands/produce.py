r"""`kafkalite produce`: send one record per line of standard input or of files, or per row of a table.

A line that cannot be sent is reported with its file and number. The other lines are sent, and the command fails at the
end. A `Producer` sends the lines. It commits batches within `linger_ms` of their first line, so typed lines appear
immediately.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import cache
from time import perf_counter
from typing import Any, Final, NamedTuple

import rich_click as click

import kafkalite
from kafkalite.cli import input_lines, output
from kafkalite.cli.app import CommandFailedError, examples, fail
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.input_files import STANDARD_INPUT, InputError, InputFile, format_suffix, open_input
from kafkalite.cli.options import (
    complete_topic,
    connect,
    encoding_option,
    get_topic,
    open_store,
    settings_option,
    store_or_url_argument,
)
from kafkalite.cli.position import duration_ms
from kafkalite.cli.record_format import ExactBytes, FormatError, Line, LineFormat, delimited, header, read_json
from kafkalite.cli.table_options import TableOptions, table_options
from kafkalite.config import MAX_RECORD_BYTES
from kafkalite.errors import ClosedError, StorePermissionError
from kafkalite.formats.serde import recorded
from kafkalite.runtime.extras import Extra
from kafkalite.system import streams

MAX_SHOWN_FAILURES: Final = 10
TABLES: Final = ("csv", "tsv", "parquet")

Read = Callable[[bytes], Line]


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "echo hello | kafkalite produce shop.klite greetings --create",
        "kafkalite produce shop.klite orders orders.csv --key-column customer --timestamp-column placed",
        "kafkalite produce shop.klite parts parts.csv --column-type version=text",
        r"kafkalite produce shop.klite orders -f '%k\t%v' -z zstd < orders.tsv",
        "kafkalite consume old.klite orders --json | kafkalite produce shop.klite orders --json",
        "echo | kafkalite produce shop.klite orders -k alice -Z",
    ),
)
@store_or_url_argument
@click.argument("topic", shell_complete=complete_topic)
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option(
    "-f",
    "--format",
    "template",
    metavar="FORMAT",
    help=r"The line format: %v value, %k key, %p partition, %d timestamp in ms, %t topic, %h headers (a=1,b=2), with "
    r"separators between them. Write %v{hex} or %v{base64} for a value in that encoding. The default is %v\n.",
)
@click.option("-K", "--key-delimiter", metavar="TEXT", help="Split each line into key and value at this text.")
@click.option("--json", "is_json", is_flag=True, help="Read each line as a JSON object, as `consume --json` prints it.")
@click.option("--table", type=click.Choice(TABLES), help="Read a table of this format, whatever the file's name.")
@table_options
@encoding_option
@click.option("-k", "--key", metavar="TEXT", help="The key for lines that have none.")
@click.option(
    "-H", "--header", "headers", multiple=True, metavar="NAME=VALUE", help="A header for each record. May be repeated."
)
@click.option("-p", "--partition", type=click.IntRange(min=0), metavar="N", help="Send all records to this partition.")
@click.option("-z", "--compression", type=click.Choice(["none", "zstd"]), help="The compression codec.")
@click.option("-Z", "--nulls", is_flag=True, help="Send empty values and keys as nulls (tombstones).")
@click.option("--delay", metavar="DURATION", help="Deliver each record after this time, such as 30s or 1h30m.")
@click.option("--create", is_flag=True, help="Create the store and the topic if they are missing.")
@click.option("-q", "--quiet", is_flag=True, help="Do not print a summary.")
@settings_option
def produce(
    store: str,
    topic: str,
    files: Sequence[str],
    *,
    template: str | None,
    key_delimiter: str | None,
    is_json: bool,
    table: str | None,
    encoding: str | None,
    key: str | None,
    headers: Sequence[str],
    partition: int | None,
    compression: str | None,
    nulls: bool,
    delay: str | None,
    create: bool,
    quiet: bool,
    settings: dict[str, str],
    **table_parameters: Any,
) -> None:
    r"""Send the lines or rows of FILES, or of standard input, to a topic.

    Each line is a value, unless --format, --key-delimiter or --json describe it. The key determines the partition, as
    in Kafka. From JSON lines, key, value, headers and timestamp_ms are used; topic, partition and offset are ignored.

    Text is converted to the topic's key.format and value.format: write an integer as digits, and MessagePack as JSON.
    Hexadecimal, base64 and the output of `consume --json` are sent unchanged.

    Without --format, --key-delimiter and --json, a file named *.csv, *.tsv or *.parquet is read as a table, and each
    row becomes a JSON object. The whole file is checked before a row is stored. CSV and TSV files need a header row;
    their separator and types are detected, and a title and empty rows are skipped. A key is the text of its cell.
    Reading tables needs the `sql` extra.

    Files named *.gz, *.bz2, *.zst or *.zip are unpacked. Without an option for lines, those of *.jsonl, *.ndjson and
    *.json must be JSON, and blank ones are skipped. JSON and tables are UTF-8, and other lines are bytes; --encoding
    converts any of them to UTF-8. A byte order mark and the \r of a \r\n are dropped.

    -c sets producer settings, such as -c linger.ms=100.
    """
    try:
        syntax = _syntax(template, key_delimiter, is_json=is_json)
        common_key = None if key is None else key.encode(errors="surrogateescape")
        common = Line(key=common_key, headers=tuple(map(header, headers)))
        delay_seconds = None if delay is None else duration_ms(delay) / 1000
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    if compression:
        settings = {**settings, "compression.type": compression}

    names = files or [STANDARD_INPUT]
    has_lines = template is not None or key_delimiter is not None or is_json
    table_formats = [_table_format(name, table, has_lines=has_lines) for name in names]
    has_only_tables = all(table_formats)
    options = TableOptions(**table_parameters)
    if not has_only_tables and (any(table_formats) or options != TableOptions()):
        raise click.UsageError(
            "not every input is a table: pass --table to read all as tables, or send the other inputs in a separate "
            "command, without the options for tables"
        )
    has_line_options = has_lines or common != Line() or partition is not None or nulls or delay or settings
    if has_only_tables and has_line_options:
        raise click.UsageError(
            "a table takes only the options for tables, such as --key-column: remove those for lines and the producer, "
            r"or pass -f '%v\n' to send the file's lines"
        )
    options.check(table_formats)

    opened = connect(store) if create else open_store(store, write=True)
    with opened:
        target = _target_topic(opened, topic, create=create)
        if has_only_tables:
            tables = zip(names, map(str, table_formats), strict=True)
            _send_tables(target, tables, encoding, options, quiet=quiet)
            return

        started = perf_counter()
        formats_of = cache(lambda name: opened.topic(name, create=False).formats)
        with opened.producer(config=settings) as producer:
            sender = _Sender(
                producer,
                topic,
                common._replace(partition=partition),
                syntax,
                _max_line_bytes(syntax, target),
                formats_of,
                delay_seconds,
                nulls=nulls,
            )
            if not files and not quiet and sys.stdin.isatty():
                output.print_message(f"Type records, one per line. Press {streams.END_OF_INPUT} to finish.")
            try:
                for name in names:
                    sender.send_all(name, encoding)
            except InputError as error:
                producer.flush()
                raise InputError(f"{error}. Sent before that: {output.plural(sender.sent, 'record')}.") from error
        if not quiet:
            output.print_message(sender.summary(perf_counter() - started))
    if sender.failed:
        fail()


def _target_topic(opened: kafkalite.Store, name: str, *, create: bool) -> kafkalite.Topic[Any, Any]:
    if create:
        return opened.topic(name)
    try:
        return get_topic(opened, name)
    except CommandFailedError as error:
        raise CommandFailedError(f"{error}; pass --create to create it") from error


def _table_format(name: str, requested: str | None, *, has_lines: bool) -> str | None:
    """Return the table format of an input, from --table or else from its name. Return None for an input of lines."""
    suffix = format_suffix(name)
    if requested:
        return requested
    if has_lines:
        return None
    return suffix if suffix in TABLES else None


def _send_tables(
    topic: kafkalite.Topic[Any, Any],
    files: Iterable[tuple[str, str]],
    encoding: str | None,
    options: TableOptions,
    *,
    quiet: bool,
) -> None:
    """Append the rows of each file, given as its name and format."""
    with Extra("reading a table", "sql", "pyarrow", error=CommandFailedError):
        from kafkalite.cli import table_files  # noqa: PLC0415  (it needs the extra)
    for name, file_format in files:
        started = perf_counter()
        imported = table_files.append(topic, name, file_format, encoding, options)
        duration = output.format_duration(perf_counter() - started)
        summary = f"{output.plural(imported.row_count, 'row')} of {name} to {topic.name} in {duration}"
        if imported.title_lines:
            summary += f"; skipped {output.plural(imported.title_lines, 'line')} above the header"
        if not quiet:
            output.print_message(summary)


class _Syntax(NamedTuple):
    """What the options say about a line."""

    read: Read
    end: bytes = b"\n"
    is_json: bool = False
    is_default: bool = False
    """No option describes the lines, so a file's name may."""
    key_separator: bytes | None = None
    names_topic: bool = False


def _syntax(template: str | None, key_delimiter: str | None, *, is_json: bool) -> _Syntax:
    if [template is not None, key_delimiter is not None, is_json].count(True) > 1:
        raise click.UsageError("--format, --key-delimiter and --json each describe a line: use only one")
    if is_json:
        return _Syntax(read_json, is_json=True)
    if key_delimiter is not None:
        separator = delimited(key_delimiter)
        return _Syntax(lambda line: _keyed(line, separator), key_separator=separator)
    line_format = LineFormat(template or r"%v\n")
    return _Syntax(line_format.read, line_format.end, is_default=template is None, names_topic=line_format.names_topic)


def _max_line_bytes(syntax: _Syntax, topic: kafkalite.Topic[Any, Any]) -> int:
    if syntax.names_topic:
        return MAX_RECORD_BYTES  # A line's topic, and so its limit, is unknown until the line is parsed.
    try:
        max_record_bytes = min(topic.settings["max_message_bytes"], MAX_RECORD_BYTES)
    except StorePermissionError:
        return MAX_RECORD_BYTES  # A user may write to a topic without the right to read its settings.
    return input_lines.max_line_bytes(max_record_bytes)


def _keyed(line: bytes, separator: bytes) -> Line:
    """Read a line as kcat -K does: without the separator it has no key."""
    first, matched, rest = line.partition(separator)
    return Line(value=rest, key=first) if matched else Line(value=first)


@dataclass
class _Sender:
    """Sends lines and counts them. `common` has what the options set for all records."""

    producer: kafkalite.Producer
    topic: str
    common: Line
    syntax: _Syntax
    max_line_bytes: int
    formats_of: Callable[[str], tuple[str, str]]
    """Returns the key format and the value format of a topic."""
    delay: float | None
    nulls: bool
    sent: int = 0
    sent_bytes: int = 0
    failed: int = 0
    last: kafkalite.Delivery[Any] | None = None
    """The delivery of the last record, for the schedule id in the summary."""

    def send_all(self, name: str, encoding: str | None) -> None:
        """Send every line of a file. Raises `InputError` if the rest of the file cannot be read."""
        syntax = self.syntax
        suffix = format_suffix(name)
        is_json_file = syntax.is_default and suffix in input_lines.JSON_SUFFIXES
        read = input_lines.read_json_value if is_json_file else syntax.read

        with open_input(name, encoding) as file, _progress_bar(file) as advance:
            lines = input_lines.read_lines(file, syntax.end, self.max_line_bytes, advance)
            is_keyed = syntax.key_separator is not None
            if syntax.is_default or syntax.is_json:
                lines = input_lines.refusing_json_document(lines, file.name, suffix)
            if syntax.is_default or syntax.is_json or is_keyed:
                lines = input_lines.refusing_carriage_returns(lines, file.name)
            has_tombstones = self.nulls and self.common.key is not None
            if syntax.is_json or ((is_json_file or is_keyed) and not has_tombstones):
                lines = input_lines.without_blanks(lines, syntax.key_separator)

            for number, line in lines:
                if line is None:
                    self._report(file.name, number, self._too_long())
                else:
                    self._send(read, line, file.name, number)

    def _send(self, read: Read, line: bytes, name: str, number: int) -> None:
        """Parse and send a line, or report why that fails."""
        try:
            self._send_record(read(line))
        except ClosedError:
            raise
        except (FormatError, kafkalite.KafkaliteError) as error:
            self._report(name, number, str(error))
        else:
            self.sent += 1
            self.sent_bytes += len(line)

    def _report(self, name: str, number: int, problem: str) -> None:
        """Count a failed line, and show the first ones with the input's `name` and the line `number`."""
        self.failed += 1
        if self.failed <= MAX_SHOWN_FAILURES:
            output.print_error(CommandFailedError(f"{name}, line {number}: {problem}"))

    def _too_long(self) -> str:
        return (
            f"it is longer than {output.size(self.max_line_bytes)}, which is too large for a record: "
            "write one record per line, or increase the topic's max.message.bytes"
        )

    def _send_record(self, record: Line) -> None:
        """Send a parsed line. Its own key and partition take precedence over those of the options."""
        common = self.common
        value = record.value
        key = common.key if record.key is None else record.key
        if self.nulls:
            value = value or None
            key = key or None

        topic = record.topic or self.topic
        key_format, value_format = self.formats_of(topic)
        self.last = self.producer.send(
            topic,
            _stored(topic, "value", value_format, value),
            key=_stored(topic, "key", key_format, key),
            partition=common.partition if record.partition is None else record.partition,
            timestamp_ms=record.timestamp_ms,
            headers=(*common.headers, *record.headers),
            delay=self.delay,
        )

    def summary(self, seconds: float) -> str:
        """Return a human-readable summary."""
        rate = output.count(round(self.sent / max(seconds, 1e-9)))
        text = f"{output.plural(self.sent, 'record')} ({output.size(self.sent_bytes)}) to {self.topic}"
        text += f" in {output.format_duration(seconds)}, {rate} records/s"
        if self.sent == 1 and self.last is not None and self.last.schedule_id:
            text += f"; schedule id {self.last.schedule_id}"
        if self.failed:
            text += f"; {output.plural(self.failed, 'line')} failed"
        return text


def _stored(topic: str, part: recorded.Part, format_name: str, data: bytes | None) -> bytes | None:
    """Convert a line's key or value to the topic's format. Raises `SerializationError`."""
    if data is None or format_name == recorded.RAW or isinstance(data, ExactBytes):
        return data
    return recorded.from_text(topic, part, format_name, data)


def _progress_bar(file: InputFile) -> AbstractContextManager[Callable[[int], None]]:
    """Return a progress bar, unless the input is typed."""
    return nullcontext(lambda _: None) if file.is_terminal else output.progress(file.name, file.size, "bytes")
