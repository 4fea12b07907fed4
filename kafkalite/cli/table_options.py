"""The options of `kafkalite produce` that describe a table file."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import rich_click as click

COLUMN_TYPES: Final = ("text", "integer", "float", "decimal-comma", "boolean", "date", "time", "timestamp")


class TableOptions(NamedTuple):
    """What the user has stated about a table. The fields are named as the command's parameters."""

    key_column: str | None = None
    timestamp_column: str | None = None
    timestamp_unit: str | None = None
    column_types: Mapping[str, str] = {}
    separator: str | None = None
    header_line: int | None = None

    def check(self, file_formats: Sequence[str | None]) -> None:
        """Raise `UsageError` for an option that cannot apply."""
        if self.timestamp_unit and self.timestamp_column in (None, self.key_column):
            raise click.UsageError("--timestamp-unit needs a --timestamp-column that is not the --key-column")
        if "parquet" in file_formats and (self.column_types or self.separator or self.header_line):
            raise click.UsageError("--column-type, --separator and --header-line do not apply to Parquet: remove them")


def table_options[F: Callable[..., Any]](command: F) -> F:
    """Add a parameter for each field of `TableOptions`."""
    options = [
        click.option("--key-column", metavar="NAME", help="The table's column with the keys."),
        click.option("--timestamp-column", metavar="NAME", help="The table's column with the timestamps."),
        click.option(
            "--timestamp-unit",
            type=click.Choice(["s", "ms", "us", "ns"]),
            help="The unit of a timestamp column of Unix times. The column is then stored as times.",
        ),
        click.option(
            "--column-type",
            "column_types",
            multiple=True,
            callback=_parse_column_types,
            metavar="NAME=TYPE",
            help=f"The type of a CSV file's column: {', '.join(COLUMN_TYPES)}. May be repeated.",
        ),
        click.option(
            "--separator",
            callback=_parse_separator,
            metavar="CHAR",
            help=r"The character between a CSV file's cells, such as ; or \t. By default, it is detected.",
        ),
        click.option(
            "--header-line",
            type=click.IntRange(min=1),
            metavar="N",
            help="The line with a CSV file's column names. By default, it is the first one after any title.",
        ),
    ]
    for option in reversed(options):
        command = option(command)
    return command


def _parse_column_types(_: click.Context, __: click.Parameter, declarations: Sequence[str]) -> dict[str, str]:
    types = {}
    for declaration in declarations:
        name, equals, type_name = declaration.rpartition("=")
        if not equals or type_name not in COLUMN_TYPES:
            raise click.BadParameter(f"{declaration!r} is not NAME=TYPE with one of {', '.join(COLUMN_TYPES)}")
        types[name] = type_name
    return types


def _parse_separator(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    if text in (r"\t", "tab"):
        return "\t"
    if text is not None and (len(text) != 1 or not text.isascii() or text in '"\r\n'):
        raise click.BadParameter(rf"{text!r} is not a separator: pass one ASCII character, such as ; or \t")
    return text
