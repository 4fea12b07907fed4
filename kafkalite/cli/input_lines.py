r"""Splits the input of `kafkalite produce` into lines.

Lines are bytes. Where \n ends them, a leading byte order mark and the \r before each \n are dropped. Under another
terminator, nothing is dropped or checked, because the data may be binary.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

from kafkalite.cli.input_files import InputError, InputFile
from kafkalite.cli.record_format import Line, parse_json

JSON_SUFFIXES: Final = ("json", "jsonl", "ndjson")
MAX_EXPANSION: Final = 8
"""How many times larger than a record its line may be. JSON writes a control character as six bytes."""
MAX_OVERHEAD_BYTES: Final = 32 << 20
"""What a line may have in addition, such as the decoded copy of a value that `consume --json` prints."""

_ONLY_BRACKETS: Final = re.compile(rb"\s*(\[|\{|\[\s*\{)\s*")
_ARRAY_OR_OPEN_OBJECT: Final = re.compile(rb"\s*(\[.*|\{.*[\[{,]\s*|\{\s*)")

NumberedLines = Iterator[tuple[int, bytes | None]]
"""Lines with their numbers, from 1. None stands for a line that is too long."""


def max_line_bytes(max_record_bytes: int) -> int:
    """Return the length beyond which a line is refused without being parsed."""
    return max_record_bytes * MAX_EXPANSION + MAX_OVERHEAD_BYTES


def read_lines(file: InputFile, end: bytes, max_bytes: int, advance: Callable[[int], None]) -> NumberedLines:
    """Yield each line as soon as it is complete. Calls `advance` with the number of bytes read since its last call."""
    if file.encoding:
        chunks = file.utf8_chunks()
    elif end == b"\n":
        chunks = file.text_chunks()
    else:
        chunks = file.chunks()

    def reported_chunks() -> Iterator[bytes]:
        reported = 0
        for chunk in chunks:
            yield chunk
            position = file.position
            advance(position - reported)
            reported = position

    return enumerate(split(reported_chunks(), end, max_bytes), start=1)


def split(chunks: Iterable[bytes], end: bytes, max_bytes: int) -> Iterator[bytes | None]:
    """Split at `end`. A nonempty remainder is the last line. One that outgrows `max_bytes` is yielded as None."""
    dropped_suffix = b"\r" if end == b"\n" else b""
    pending = bytearray()
    is_skipping = False
    for chunk in chunks:
        search_start = max(len(pending) - len(end) + 1, 0)
        pending += chunk
        if pending.find(end, search_start) >= 0:
            *lines, rest = bytes(pending).split(end)
            pending = bytearray(rest)
            if is_skipping:
                del lines[0]
                is_skipping = False
            for line in lines:
                yield line.removesuffix(dropped_suffix)

        if len(pending) > max_bytes and not is_skipping:
            is_skipping = True
            yield None
        if is_skipping:
            del pending[: -len(end)]  # The last bytes may be the start of a terminator.

    if pending and not is_skipping:
        yield bytes(pending)


def refusing_json_document(lines: NumberedLines, name: str, suffix: str) -> NumberedLines:
    """Pass the lines on, unless the first one with text opens a JSON array or an indented object."""
    opening = _ARRAY_OR_OPEN_OBJECT if suffix == "json" else _ONLY_BRACKETS
    for number, line in lines:
        if line and opening.fullmatch(line):
            raise InputError(
                f"{name} is a JSON array or an indented JSON document, not JSON Lines: write one record per line, "
                r"as `jq -c '.[]'` does for an array, or pass -f '%v\n' to send each line as it is"
            )
        yield number, line
        if not _is_blank(line):
            break
    yield from lines


def refusing_carriage_returns(lines: NumberedLines, name: str) -> NumberedLines:
    r"""Pass the lines on, unless the first is a whole file whose lines end in \r alone."""
    for number, line in islice(lines, 1):
        if line and line.endswith(b"\r") and b"\r" in line.strip():
            raise InputError(
                rf"the lines of {name} end in a carriage return: convert each to \n, or pass a format such as -f '%v\r'"
            )
        yield number, line
    yield from lines


def without_blanks(lines: NumberedLines, separator: bytes | None = None) -> NumberedLines:
    """Skip the lines that have only white space, unless it includes the `separator` of key and value."""
    for number, line in lines:
        if not _is_blank(line) or (line and separator and separator in line):
            yield number, line


def _is_blank(line: bytes | None) -> bool:
    return line is not None and not line.strip()


def read_json_value(line: bytes) -> Line:
    """Read a line of a JSON Lines file as a value, unchanged. Raises `FormatError`."""
    if line:  # An empty line is a tombstone under --nulls.
        parse_json(line)
    return Line(line)
