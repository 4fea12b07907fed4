"""Column types that are stored with a topic, and the SQL notation for types.

The compacted topic `_sql` has one record for each topic with stored types. Records with other keys belong to queries.

    key     columns:orders
    value   {"topic_id": "…", "types": {"id": "BIGINT", "price": "DECIMAL(9,2)"}, "fixed": true}

With `fixed`, the types are a user's declaration, and never change. A declared name matches a field ignoring case,
unless it is in double quotes or is not a plain identifier. Without `fixed`, they are starting types that widen as
needed. This module needs pyarrow (extra `sql`).
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

import msgspec
import pyarrow as pa

from kafkalite.errors import QueryError, StorePermissionError, UnknownTopicError
from kafkalite.formats.decoded import entry
from kafkalite.formats.tables import kinds
from kafkalite.formats.tables.kinds import MAX_DIGITS, Kind
from kafkalite.formats.tables.readers import MAX_OFFSET, StoreReader, offset_ranges, read_ranges

TOPIC: Final = "_sql"
KEY_PREFIX: Final = b"columns:"
IDENTIFIER: Final = re.compile(r"[^\W\d]\w*")

_TOKEN: Final = re.compile(r'--.*|/\*(?s:.*?)\*/|("(?:[^"]|"")+"|`[^`]+`|\w+|\S)')
_INTEGER_BITS: Final = {"TINYINT": 8, "SMALLINT": 16, "INTEGER": 32, "BIGINT": 64}
SCALARS: Final[Mapping[str, Kind]] = {
    kind.name: kind
    for kind in (
        *(
            kinds.integer(name, pa.type_for_alias(f"int{bits}"), -(2 ** (bits - 1)), 2 ** (bits - 1) - 1)
            for name, bits in _INTEGER_BITS.items()
        ),
        *(
            kinds.integer(f"U{name}", pa.type_for_alias(f"uint{bits}"), 0, 2**bits - 1)
            for name, bits in _INTEGER_BITS.items()
        ),
        replace(kinds.ANY_DOUBLE, name="FLOAT", arrow=pa.float32()),
        *(kinds.HUGEINT, kinds.ANY_DOUBLE, kinds.BOOLEAN, kinds.ANY_TEXT, kinds.ANY_JSON, kinds.BLOB, kinds.UUID_TEXT),
        *(kinds.TIMESTAMP, kinds.TIMESTAMPTZ, kinds.DATE, kinds.TIME),
    )
}
_SPELLINGS: Final = {
    spelling: name
    for name, spellings in {
        "TINYINT": "INT1",
        "SMALLINT": "INT2 SHORT",
        "INTEGER": "INT INT4",
        "BIGINT": "INT8 LONG",
        "HUGEINT": "INT128",
        "FLOAT": "REAL FLOAT4",
        "DOUBLE": "FLOAT8",
        "DECIMAL": "NUMERIC DEC",
        "BOOLEAN": "BOOL",
        "VARCHAR": "STRING TEXT CHAR",
        "BLOB": "BYTES BYTEA BINARY VARBINARY",
        "TIMESTAMP": "DATETIME TIMESTAMP_S TIMESTAMP_MS TIMESTAMP_US",
    }.items()
    for spelling in spellings.split()
}
_INFERRED: Final = {kind.name: kind for kind in (kinds.UNKNOWN, kinds.SMALL_INTEGER, kinds.DOUBLE, kinds.TEXT)}


class Declaration(msgspec.Struct, omit_defaults=True):
    """The stored column types of a topic."""

    topic_id: str
    types: dict[str, str]
    fixed: bool
    imported: bool = False
    """Whether `append_table` has written to the topic. Otherwise, starting types are those of a query's results."""


def read_declaration(store: StoreReader, name: str, topic_id: str) -> Declaration | None:
    """Return the stored types of a topic, unless they were stored for an earlier topic with its name."""
    try:
        topic = store.topic(TOPIC, create=False)
    except UnknownTopicError, StorePermissionError:  # for a user who may not see them, columns are inferred
        return None

    # Read past the current end: compaction may remove a record as soon as its key has a later one.
    ranges = {number: range(offsets.start, MAX_OFFSET) for number, offsets in offset_ranges(topic).items() if offsets}
    key = KEY_PREFIX + name.encode()
    latest = None
    for batch in read_ranges(topic, ranges):
        if key in batch.keys:
            latest = dict(zip(batch.keys, batch.values, strict=True))[key]
    declaration = entry(TOPIC, key, latest, Declaration)
    if declaration is None or declaration.topic_id != topic_id:
        return None
    return declaration


def parse_type(text: str) -> Kind:
    """Parse a type in DuckDB's or ksqlDB's notation. Raises `QueryError`."""
    parser = _Parser(text)
    kind = parser.kind()
    parser.expect("")
    return kind


def starting_kind(text: str) -> Kind:
    """Parse the type of a column that can still widen."""
    return _INFERRED.get(text) or parse_type(text)


def parse_columns(text: str) -> dict[str, Kind]:
    """Parse a list of names and types. A plain identifier that was in quotes keeps them. Raises `QueryError`."""
    return _Parser(text).members("")


def unquoted(name: str) -> str:
    """Return the field name for a name from `parse_columns`."""
    is_quoted = name.startswith('"') and name.endswith('"')
    if is_quoted and IDENTIFIER.fullmatch(name[1:-1]):
        return name[1:-1]
    return name


class _Parser:
    """A recursive descent parser for types. The empty token marks the end."""

    def __init__(self, text: str) -> None:
        self._text = text
        tokens = [token for token in _TOKEN.findall(text) if token]  # a comment matches as an empty token
        self._tokens = ["", *reversed(tokens)]
        """The remaining tokens. The next one is the last."""

    def _accept(self, *tokens: str) -> bool:
        """Consume these tokens, if they are next."""
        upcoming = reversed(self._tokens[-len(tokens) :])
        if [token.upper() for token in upcoming] != list(tokens):
            return False
        del self._tokens[-len(tokens) :]
        return True

    def expect(self, token: str) -> None:
        if not self._accept(token):
            raise self._expected(repr(token) if token else "the end")

    def _expected(self, what: str) -> QueryError:
        actual = repr(self._tokens[-1]) if self._tokens[-1] else "the end"
        return QueryError(f"cannot parse {self._text.strip()!r}: expected {what}, found {actual}")

    def _number(self) -> int:
        if not self._tokens[-1].isdecimal():
            raise self._expected("a number")
        return int(self._tokens.pop())

    def members(self, end: str) -> dict[str, Kind]:
        """Parse `name type, …` up to and including the token `end`."""
        members: dict[str, Kind] = {}
        while True:
            name = self._name()
            if unquoted(name).lower() in {unquoted(other).lower() for other in members}:
                raise QueryError(f"{name} is declared twice; SQL names ignore case. Read one of them from _value")
            members[name] = self.kind()
            if self._accept("KEY") or self._accept("PRIMARY", "KEY") or self._accept("HEADERS"):
                raise QueryError(
                    f"{name} cannot be declared as a KEY or HEADERS column: declare only the fields of the value. "
                    "The record's key is the column _key, and its headers are _headers"
                )
            if self._accept(end):
                return members
            self.expect(",")

    def _name(self) -> str:
        token = self._tokens[-1]
        if len(token) > 1 and token[0] in '"`' and "\0" not in token:
            name = self._tokens.pop()[1:-1].replace('""', '"')
            return f'"{name}"' if IDENTIFIER.fullmatch(name) else name
        if not IDENTIFIER.fullmatch(token):
            raise self._expected("a column name")
        return self._tokens.pop()

    def kind(self) -> Kind:
        kind = self._nested() or self._scalar()
        while self._accept("["):
            if not self._accept("]"):
                self._number()
                self.expect("]")
            kind = kinds.list_of(kind)
        return kind

    def _nested(self) -> Kind | None:
        """Parse a STRUCT, an ARRAY or a MAP, with parentheses or angle brackets. Return None for any other type."""
        for start, end in ("()", "<>"):
            if self._accept("STRUCT", start):
                return kinds.struct_of({unquoted(name): kind for name, kind in self.members(end).items()})
            if self._accept("ARRAY", start):
                kind = kinds.list_of(self.kind())
            elif self._accept("MAP", start):
                key = self.kind()
                if key.family != "text":
                    raise QueryError(f"a MAP cannot have {key.name} keys, because JSON has only strings: use VARCHAR")
                self.expect(",")
                kind = kinds.map_of(self.kind())
            else:
                continue
            self.expect(end)
            return kind
        return None

    def _scalar(self) -> Kind:
        spelling = self._tokens[-1].upper()
        name = _SPELLINGS.get(spelling, spelling)
        if name not in SCALARS and name != "DECIMAL":
            raise self._expected(f"a type ({', '.join(SCALARS)}, DECIMAL(p,s), ARRAY, MAP or STRUCT)")
        self._tokens.pop()
        if name == "DECIMAL":
            return self._decimal()
        if name == "TIMESTAMP" and self._accept("WITH", "TIME", "ZONE"):
            return kinds.TIMESTAMPTZ
        if name == "VARCHAR" and self._accept("("):  # DuckDB ignores the length too
            self._number()
            self.expect(")")
        # These words, as in DOUBLE PRECISION, do not change the type.
        if not self._accept("WITHOUT", "TIME", "ZONE"):
            self._accept("PRECISION")
        return SCALARS[name]

    def _decimal(self) -> Kind:
        """Parse the optional `(precision, scale)` that follows DECIMAL."""
        if not self._accept("("):
            return kinds.decimal(18, 3)  # DuckDB's default
        precision = self._number()
        scale = self._number() if self._accept(",") else 0
        self.expect(")")
        if not 0 < precision <= MAX_DIGITS or scale > precision:
            raise QueryError(
                f"DECIMAL({precision},{scale}) is invalid: use a precision from 1 to {MAX_DIGITS}, and a scale that is "
                "not larger than the precision"
            )
        return kinds.decimal(precision, scale)
