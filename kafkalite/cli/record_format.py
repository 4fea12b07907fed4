r"""Formats of records, as in rpk: what `consume -f` prints, and what `produce -f` reads.

    %t topic   %p partition   %o offset   %d timestamp   %k key   %v value   %h headers
    %T %K %V   length of topic, key, value in bytes      %H number of headers
    %i         how many records were printed before      %%  %{  %}  these characters
    \t \n \r \\ \xNN                                      characters that are hard to type

Modifiers follow the letter in braces:

    %v{hex} %v{base64} %v{json}       text of keys and values; {json} is a JSON string
    %v{int}                           an integer, stored as `int` and Kafka's LongSerializer do
    %o{big8} %K{big4} {big2} {byte}   a number as big-endian bytes; {hex} as hexadecimal digits
    %d{iso}  %d{strftime[%F %T]}      a timestamp as text, in UTC; without, ms since 1970
    %h{%k=%v;}                        a format for each header; without, k=v,k=v

Values are printed as bytes, unchanged unless there is a modifier. A null is printed as `nulls`, by default nothing.

For reading, a format is a line of fields with text between them: `%k\t%v` splits each line at its first tab. The text
after the last field ends a record; without such text, a newline does.
"""

import base64
import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, repeat
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kafkalite import Record
from kafkalite.cli.output import format_timestamp, printable_json
from kafkalite.formats.row_text import readable_blob
from kafkalite.model import utc_time
from kafkalite.runtime.log import printable

_TOKEN: Final = re.compile(
    r"(?s)%(?P<escape>[%{}])|%(?P<field>[A-Za-z])(?:\{(?P<modifier>(?:%h|[^{}])*)\})?|\\x(?P<hex>[0-9A-Fa-f]{2})"
    r"|\\(?P<slash>[tnr\\0])|(?P<text>[^%\\]+)|(?P<bad>.)"
)
_SLASHES: Final = {"t": b"\t", "n": b"\n", "r": b"\r", "\\": b"\\", "0": b"\0"}
_NUMBER_SIZES: Final = {"big8": 8, "big4": 4, "big2": 2, "byte": 1}
_STRFTIME: Final = re.compile(r"strftime\[(.*)\]")

RawRecord = Record[Any, Any]
Printer = Callable[[Sequence[RawRecord], int], bytes]
"""Formats records, given the number of the first one."""
_PartPrinter = Callable[[Sequence[RawRecord], int], Iterable[bytes]]
"""Like `Printer`, but returns one literal or field of each record."""
"""Turns a record into bytes. The second argument is the number of records printed before."""


class FormatError(ValueError):
    """A format is not valid, or a line does not match it; the message says why."""


class FormatField(NamedTuple):
    """A percent escape."""

    letter: str
    modifier: str | None


Part = bytes | FormatField


def parse(text: str) -> list[Part]:
    """Parse a format into literal bytes and fields; raises `FormatError`."""
    parts: list[Part] = []
    for token in _TOKEN.finditer(text):
        if token["field"]:
            parts.append(FormatField(token["field"], token["modifier"]))
            continue
        if token["bad"]:
            raise FormatError(
                f"format {text!r}: {text[token.start() :][:4]!r} is not valid; write %% for a literal percent sign, "
                "and \\\\ for a backslash"
            )
        literal = _literal(token)
        if parts and isinstance(parts[-1], bytes):
            literal = parts.pop() + literal  # type: ignore[operator]
        parts.append(literal)
    return parts


def _literal(token: re.Match[str]) -> bytes:
    if token["hex"]:
        return bytes.fromhex(token["hex"])
    if token["slash"]:
        return _SLASHES[token["slash"]]
    return (token["escape"] or token["text"]).encode(errors="surrogateescape")


# Printing


def printer(text: str, nulls: bytes = b"", escapes: bool = False) -> Printer:
    """Return a function that prints records in a format. For a terminal, pass `escapes`. Raises `FormatError`."""
    printers = [_part_printer(part, nulls, escapes) for part in parse(text)]
    return lambda records, first: b"".join(chain.from_iterable(_parts_by_record(printers, records, first)))


def _parts_by_record(printers: Sequence[_PartPrinter], records: Sequence[RawRecord], first: int) -> Iterator[Any]:
    """Return the printed parts of each record. They are printed column by column, which needs few Python calls."""
    return zip(*[print_part(records, first) for print_part in printers], strict=True)


def _part_printer(part: Part, nulls: bytes, escapes: bool) -> _PartPrinter:
    """Return the printer of one literal or field. With `escapes`, text without a modifier is made printable."""
    if isinstance(part, bytes):
        return lambda records, _: repeat(part, len(records))

    numbers: dict[str, Callable[[RawRecord], int]] = {
        "p": attrgetter("partition"),
        "o": attrgetter("offset"),
        "T": lambda record: len(record.topic.encode()),
        "K": lambda record: len(record.key or b""),
        "V": lambda record: len(record.value or b""),
        "H": lambda record: len(record.headers),
    }
    if part.letter in numbers:
        number_of = numbers[part.letter]
        number_text = _number(part)
        return lambda records, _: map(number_text, map(number_of, records))
    if part.letter == "i":
        index_text = _number(part)
        return lambda records, first: map(index_text, range(first, first + len(records)))
    if part.letter == "d":
        time_text = _time(part)
        return lambda records, _: [time_text(record.timestamp_ms) for record in records]
    if part.letter == "h":
        headers_text = _headers(part, nulls, escapes)
        return lambda records, _: map(headers_text, records)

    texts: dict[str, Callable[[RawRecord], bytes | None]] = {
        "t": lambda record: record.topic.encode(),
        "k": attrgetter("key"),
        "v": attrgetter("value"),
    }
    if part.letter not in texts:
        raise FormatError(f"%{part.letter} is not a field: use %t %p %o %d %k %v %h, %T %K %V %H and %i")
    data_of = texts[part.letter]
    as_text = _text(part, escapes)
    return lambda records, _: [nulls if data is None else as_text(data) for data in map(data_of, records)]


def _number(part: FormatField) -> Callable[[int], bytes]:
    """Return the function that prints a number as the field's modifier says. A binary one keeps its low bytes."""
    size = _NUMBER_SIZES.get(part.modifier or "")
    if size:
        modulus = 1 << (8 * size)
        return lambda number: (number % modulus).to_bytes(size, "big")
    if part.modifier in (None, "ascii"):
        return lambda number: str(number).encode()
    if part.modifier == "hex":
        return lambda number: f"{number:x}".encode()
    raise FormatError(
        f"%{part.letter}{{{part.modifier}}}: the modifier of a number can be ascii, hex, {', '.join(_NUMBER_SIZES)}"
    )


def _time(part: FormatField) -> Callable[[int], bytes]:
    if part.modifier == "iso":
        return lambda timestamp_ms: format_timestamp(timestamp_ms).encode()
    match = _STRFTIME.fullmatch(part.modifier or "")
    if match:
        pattern = match[1]
        return lambda timestamp_ms: utc_time(timestamp_ms).strftime(pattern).encode()
    if part.modifier in _NUMBER_SIZES or part.modifier in (None, "ascii", "hex"):
        return _number(part)
    raise FormatError(f"%d{{{part.modifier}}}: a timestamp can be iso, strftime[%F %T], big8, or ms without a modifier")


def _text(part: FormatField, escapes: bool) -> Callable[[bytes], bytes]:
    """Return the function that prints a topic, a key or a value as the field's modifier says."""
    encoders: dict[str | None, Callable[[bytes], bytes]] = {
        None: _escaped if escapes else bytes,
        "hex": lambda data: data.hex().encode(),
        "base64": base64.b64encode,
        "json": lambda data: printable_json(json.dumps(readable_blob(data), ensure_ascii=False)).encode(),
        "int": lambda data: str(int.from_bytes(data, "big", signed=True)).encode(),
    }
    if part.modifier not in encoders:
        raise FormatError(
            f"%{part.letter}{{{part.modifier}}}: the modifier of a text field can be hex, base64, json or int"
        )
    return encoders[part.modifier]


def _escaped(data: bytes) -> bytes:
    return printable(readable_blob(data)).encode()


def _headers(part: FormatField, nulls: bytes, escapes: bool) -> Callable[[RawRecord], bytes]:
    """Print each header in its own format; by default k=v, with commas between."""
    header_parts = parse("%k=%v" if part.modifier is None else part.modifier)
    if any(isinstance(item, FormatField) and item.letter not in "kv" for item in header_parts):
        raise FormatError(f"%h{{{part.modifier}}}: a header has %k and %v only")
    separator = b"," if part.modifier is None else b""
    printers = [_part_printer(item, nulls, escapes) for item in header_parts]

    def text(record: RawRecord) -> bytes:
        # Each header takes the place of the key and the value, so that the printers of %k and %v apply.
        as_records = [record._replace(key=name.encode(), value=value) for name, value in record.headers]
        return separator.join(map(b"".join, _parts_by_record(printers, as_records, 0)))

    return text


# Reading


class ExactBytes(bytes):
    """A key or value that is sent unchanged. Any other is text, which is converted to the topic's format."""


class Line(NamedTuple):
    """The parts of a record that a line has; the others are None."""

    value: bytes | None = None
    key: bytes | None = None
    partition: int | None = None
    topic: str | None = None
    timestamp_ms: int | None = None
    headers: tuple[tuple[str, bytes | None], ...] = ()


class LineFormat:
    """A format for reading lines. `end` is the text that ends a record."""

    def __init__(self, text: str) -> None:
        parts = parse(text)
        self.end = b"\n"
        if len(parts) > 1 and isinstance(parts[-1], bytes):
            self.end = parts.pop()  # type: ignore[assignment]

        self._fields: list[tuple[str, Callable[[bytes], Any]]] = []
        self._before: list[bytes] = []
        """For each field, the literal text that precedes it."""
        literal = b""
        for part in parts:
            if isinstance(part, bytes):
                literal = part
                continue
            if self._fields and not literal:
                raise FormatError(f"format {text!r}: two fields with nothing between them are ambiguous")
            self._before.append(literal)
            decode = _decoder(part)  # This refuses the fields that cannot be read.
            self._fields.append((_NAMES[part.letter], decode))
            literal = b""

        names = [name for name, _ in self._fields]
        if not names or len(set(names)) < len(names):
            raise FormatError(f"format {text!r}: use at least one of %v %k %p %t %d %h, each at most once")
        self.names_topic = "topic" in names

    def read(self, line: bytes) -> Line:
        """Parse a line without its terminator; raises `FormatError`."""
        return Line(**{name: decode(text) for (name, decode), text in zip(self._fields, self._cut(line), strict=True)})

    def _cut(self, line: bytes) -> Iterator[bytes]:
        """Yield the text of each field of a line. The last field takes the rest, even if it contains a separator."""
        first = self._before[0]
        if not line.startswith(first):
            raise FormatError(f"it does not begin with {first.decode('utf-8', 'backslashreplace')!r}")
        rest = line[len(first) :]
        for separator in self._before[1:]:
            text, matched, rest = rest.partition(separator)
            if not matched:
                raise FormatError(f"there is no {separator.decode('utf-8', 'backslashreplace')!r} in it")
            yield text
        yield rest


_NAMES: Final = {"v": "value", "k": "key", "p": "partition", "t": "topic", "d": "timestamp_ms", "h": "headers"}


def _decoder(part: FormatField) -> Callable[[bytes], Any]:
    """Return the function that converts a field's text to its part of a `Line`. Raises `FormatError`."""
    if part.letter in "kv" and part.modifier in _DECODERS:
        return _DECODERS[part.modifier]
    plain: dict[str, Callable[[bytes], Any]] = {"t": _utf8, "p": _whole_number, "d": _whole_number, "h": _header_list}
    if part.letter in plain and part.modifier is None:
        return plain[part.letter]
    shown = f"%{part.letter}"
    if part.modifier is not None:
        shown += f"{{{part.modifier}}}"
    raise FormatError(f"{shown} cannot be read: use %k %v (and {{hex}}, {{base64}}), %t %p %d %h")


def _converted(convert: Callable[[bytes], Any], expected: str, text: bytes) -> Any:
    try:
        return convert(text)
    except ValueError:
        raise FormatError(f"{text[:40].decode('utf-8', 'backslashreplace')!r} is not {expected}") from None


_unhex = partial(_converted, lambda text: ExactBytes.fromhex(text.decode("ascii")), "hexadecimal")
_whole_number = partial(_converted, int, "an integer")
_utf8 = partial(_converted, bytes.decode, "UTF-8")


def unbase64(text: bytes | str) -> bytes:
    """Decode base64; raises `FormatError`."""
    try:
        return ExactBytes(base64.b64decode(text, validate=True))
    except TypeError, ValueError:  # binascii's is a ValueError
        raise FormatError(f"{str(text)[:40]!r} is not base64") from None


_DECODERS: Final[dict[str | None, Callable[[bytes], bytes]]] = {None: bytes, "hex": _unhex, "base64": unbase64}


def _header_list(text: bytes) -> tuple[tuple[str, bytes | None], ...]:
    return tuple(header(_utf8(pair)) for pair in text.split(b",") if pair)


def header(text: str) -> tuple[str, bytes | None]:
    """Parse a header written k=v (or k:v); without a separator its value is null. Raises `FormatError`."""
    match = re.fullmatch(r"(?s)([^=:]+)(?:[=:](.*))?", text)
    if not match:
        raise FormatError(f"{text!r} is not a header: write name=value")
    name, value = match.groups()
    return name, None if value is None else value.encode()


# JSON lines

_MEMBERS: Final = {
    *("key", "key_base64", "value", "value_base64", "headers", "partition", "topic", "timestamp_ms", "offset"),
    *("key_decoded", "value_decoded"),
}


def parse_json(line: bytes) -> Any:
    """Parse a line of JSON in UTF-8; raises `FormatError`."""
    try:
        return json.loads(line.decode())
    except UnicodeDecodeError:
        raise FormatError("it is not UTF-8: pass --encoding with the file's encoding, such as cp1252") from None
    except json.JSONDecodeError as error:
        raise FormatError(f"it is not JSON: {error.msg} at character {error.pos + 1}") from None
    except (ValueError, RecursionError) as error:
        raise FormatError(f"it is not JSON: {error}") from None


def read_json(line: bytes) -> Line:
    """Read a record from the JSON that `consume --json` prints; raises `FormatError`.

    `value` and `key` are strings, null, or any other JSON, which is sent in its compact form; `…_base64` are bytes.
    Topic, partition and offset are ignored: the command and the key determine where the record goes. So are
    `…_decoded`, which repeat the bytes in another form.
    """
    members = parse_json(line)
    if not isinstance(members, dict):
        raise FormatError('it is not a JSON object: write {"key": …, "value": …}')
    if unknown := sorted(set(members) - _MEMBERS):
        raise FormatError(f"it has the unknown member {unknown[0]!r}: there are {', '.join(sorted(_MEMBERS))}")

    for part in ("key", "value"):
        if f"{part}_decoded" in members and not members.keys() & {part, f"{part}_base64"}:
            raise FormatError(f"it has only {part}_decoded, which cannot be encoded: add {part} or {part}_base64")

    value = _json_bytes(members, "value")
    key = _json_bytes(members, "key")
    timestamp_ms = _typed_member(members, "timestamp_ms", int)
    headers = tuple(_json_header(member) for member in _typed_member(members, "headers", list) or ())
    return Line(value, key, timestamp_ms=timestamp_ms, headers=headers)


def _json_bytes(members: dict[str, Any], name: str) -> bytes | None:
    """Return the member `name` or `name_base64` as bytes, which are `ExactBytes` if they must not be converted."""
    encoded = members.get(f"{name}_base64")
    if encoded is not None:
        return unbase64(encoded)
    value = members.get(name)
    if value is None:
        return None
    if isinstance(value, str):
        data = value.encode("utf-8", "surrogatepass")
        # `consume --json` prints the stored bytes as a string if they are UTF-8, as those of many integers are.
        is_copy = "offset" in members or f"{name}_decoded" in members
        return ExactBytes(data) if is_copy else data
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def _typed_member(members: dict[str, Any], name: str, kind: type) -> Any:
    value = members.get(name)
    if value is not None and (not isinstance(value, kind) or isinstance(value, bool)):
        raise FormatError(f"its {name} is {value!r}, not {kind.__name__}")
    return value


def _json_header(member: Any) -> tuple[str, bytes | None]:
    if not isinstance(member, dict) or not isinstance(member.get("key"), str):
        raise FormatError('a header is written {"key": "name", "value": …}')
    value = _json_bytes(member, "value")
    return member["key"], None if value is None else bytes(value)


def delimited(text: str) -> bytes:
    r"""Parse a delimiter from the command line, where \t and the like are one character; raises `FormatError`."""
    parts = parse(text.replace("%", "%%"))
    if len(parts) != 1 or not isinstance(parts[0], bytes):
        raise FormatError(f"{text!r} is not a delimiter")
    return parts[0]
