"""Column types: which values fit each, and the narrowest type that holds two others.

    NULL → BIGINT → HUGEINT → VARCHAR (mixed)
           BIGINT → DOUBLE  → VARCHAR (mixed)     DOUBLE only if every integer is exact in it
    NULL → any other type   → VARCHAR (mixed)

`join` does not depend on the order of its arguments, so a column's type does not depend on the order of the records.

A value is what a decoder returns: a JSON value, or an object such as a `Decimal` from Avro. A JSON number with a
fraction or an exponent is a `msgspec.Raw`, which keeps all of its digits. This module needs pyarrow (extra `sql`).
"""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, time
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import cache, partial
from types import NoneType
from typing import Annotated, Any, Final, Literal
from uuid import UUID

import msgspec
import pyarrow as pa
from msgspec import Raw
from pyarrow import compute

from kafkalite.formats.decoded import json_encoder, text_or_raise

MAX_DIGITS: Final = 38
"""The precision of DuckDB's widest decimal, and of the Arrow decimal that carries a HUGEINT."""
MAX_EXACT_IN_DOUBLE: Final = 2**53
MISFIT: Final = (ValueError, ArithmeticError, RecursionError, msgspec.MsgspecError)
"""What `Kind.convert` raises."""

encode_json: Final = json_encoder(text_or_raise)

_PLAIN_TIME: Final = r"^[1-9]\d{3}-\d\d-\d\dT([01]\d|2[0-3]):[0-5]\d:[0-5]\d(\.\d{1,6})?Z?$"
"""The times that Arrow and msgspec are known to read alike. `append_table` writes no others after the year 999."""


@dataclass(frozen=True, slots=True)
class Kind:
    """The type of a column."""

    name: str
    """The SQL type."""
    arrow: pa.DataType
    convert: Callable[[Any], Any] = field(compare=False)
    """Turns a value other than None into what Arrow accepts. Raises one of `MISFIT` if it does not fit."""
    checked: Any = None
    """A type that msgspec decodes JSON to directly, without `convert`. It accepts no more than `convert` does."""
    family: Literal["integer", "decimal", "float", "text", "mixed", "json", "other"] = "other"
    digits: int = 0
    """For integers and decimals, the number of digits before the point."""
    has_numbers: bool = False
    """Whether numbers are among the values. For JSON: whether a schema puts decimals inside them."""
    needs_cast: bool = False
    """Whether DuckDB reads the Arrow type as something other than the SQL type."""


def _instance(*classes: type) -> Callable[[Any], Any]:
    def convert(value: Any) -> Any:
        if type(value) not in classes:
            raise ValueError
        return value

    return convert


def _parsed(tp: Any, finish: Callable[[Any], Any] = lambda value: value) -> Callable[[Any], Any]:
    """Return a function that accepts an instance of a type, or the string that stands for it in JSON."""
    return lambda value: finish(msgspec.convert(value, tp))


def integer(name: str, arrow: pa.DataType, low: int, high: int) -> Kind:
    """Return the type of the integers from `low` to `high`, inclusive."""

    def convert(value: Any) -> int:
        if type(value) is not int or not low <= value <= high:
            raise ValueError
        return value

    checked = Annotated[int, msgspec.Meta(ge=max(low, -(2**63)), le=min(high, 2**63 - 1))]
    return Kind(
        name,
        arrow,
        convert,
        checked,
        "integer",
        digits=len(str(high)),
        has_numbers=True,
        needs_cast=pa.types.is_decimal(arrow),
    )


@cache
def decimal(precision: int, scale: int) -> Kind:
    """Return a decimal type. A value that would have to be rounded does not fit."""
    context = Context(prec=precision, traps=[Inexact, InvalidOperation])
    unit = Decimal(1).scaleb(-scale)

    def convert(value: Any) -> Decimal:
        return _decimal(value).quantize(unit, context=context)

    arrow = pa.decimal128(precision, scale)
    name = f"DECIMAL({precision},{scale})"
    return Kind(name, arrow, convert, family="decimal", digits=precision - scale, has_numbers=True)


def _decimal(value: Any) -> Decimal:
    if type(value) not in (Raw, float, int, str, Decimal):
        raise ValueError
    number = Decimal(bytes(value).decode() if type(value) is Raw else str(value))
    if not number.is_finite():
        raise ValueError
    return number


def _exact_float(value: Any) -> float:
    if type(value) is float:
        return value
    if type(value) is Raw:
        number = float(bytes(value))
        if math.isfinite(number):
            return number
    return float(SMALL_INTEGER.convert(value))


def _any_float(value: Any) -> float:
    is_special = type(value) is str and value.lower().lstrip("+-") in ("nan", "inf", "infinity")
    if is_special or type(value) in (int, Decimal):
        return float(value)
    return _exact_float(value)


def _json(value: Any) -> str:
    return encode_json(value).decode()


def _nested_json(value: Any) -> str:
    if type(value) not in (dict, list):
        raise ValueError
    return _json(value)


def as_text(value: Any) -> str:
    """Return a value as DuckDB's `->>` does."""
    if type(value) is str:
        return value
    if type(value) in (Raw, float, int, bool, dict, list):
        return _duckdb_json(value)
    return str(msgspec.to_builtins(value, enc_hook=text_or_raise))


def _duckdb_json(value: Any) -> str:
    """Return compact JSON in which floats are written as DuckDB writes them: 1e3 becomes 1000.0."""
    if type(value) is dict:
        return "{" + ",".join(f"{_json(name)}:{_duckdb_json(part)}" for name, part in value.items()) + "}"
    if type(value) is list:
        return "[" + ",".join(map(_duckdb_json, value)) + "]"
    if type(value) not in (Raw, float):
        return _json(value)

    number = value if type(value) is float else float(bytes(value))
    if not math.isfinite(number):
        return json.dumps(value) if type(value) is float else _json(value)
    if number and not 1e-6 <= abs(number) < 1e21:  # DuckDB writes an exponent only outside this range
        return _json(number)
    digits = format(Decimal(repr(number)), "f")
    return digits if "." in digits else digits + ".0"


def _text_without_numbers(value: Any) -> str:
    if type(value) in (Raw, float, int, Decimal):
        raise ValueError
    return as_text(value)


def _naive_utc(moment: datetime) -> datetime:
    return moment if moment.tzinfo is None else moment.astimezone(UTC).replace(tzinfo=None)


def plain_times(kind: Kind, values: Sequence[Any]) -> pa.Array | None:
    """Convert a whole column of timestamps at once. Return None for other types, or if a value needs `convert`."""
    if not pa.types.is_timestamp(kind.arrow) or not set(map(type, values)) <= {str, NoneType}:
        return None
    try:
        texts = pa.array(values, pa.string())
        if compute.match_substring_regex(texts, _PLAIN_TIME).false_count:
            return None
        return compute.ascii_rtrim(texts, "Z").cast(TIMESTAMP.arrow).cast(kind.arrow)
    except ValueError:  # such as February 30
        return None


UNKNOWN: Final = Kind("NULL", pa.null(), _instance(), NoneType)
"""The type of a field that has always been null."""
SMALL_INTEGER: Final = integer("BIGINT", pa.int64(), -MAX_EXACT_IN_DOUBLE, MAX_EXACT_IN_DOUBLE)
"""A BIGINT that can still become a DOUBLE."""
BIGINT: Final = integer("BIGINT", pa.int64(), -(2**63), 2**63 - 1)
HUGEINT: Final = integer("HUGEINT", pa.decimal128(MAX_DIGITS, 0), 1 - 10**MAX_DIGITS, 10**MAX_DIGITS - 1)
DOUBLE: Final = Kind("DOUBLE", pa.float64(), _exact_float, SMALL_INTEGER.checked | float, "float", has_numbers=True)
BOOLEAN: Final = Kind("BOOLEAN", pa.bool_(), _instance(bool), bool)
TEXT: Final = Kind("VARCHAR", pa.string(), _instance(str), str, "text")
MIXED: Final = Kind("VARCHAR", pa.string(), _text_without_numbers, None, "mixed")
MIXED_NUMBERS: Final = Kind("VARCHAR", pa.string(), as_text, None, "mixed", has_numbers=True)
NESTED: Final = Kind("JSON", pa.json_(), _nested_json, None, "json")
NESTED_DECIMALS: Final = replace(NESTED, has_numbers=True)
TIMESTAMP: Final = Kind("TIMESTAMP", pa.timestamp("us"), _parsed(datetime, _naive_utc))
TIMESTAMPTZ: Final = Kind("TIMESTAMPTZ", pa.timestamp("us", tz="UTC"), TIMESTAMP.convert)
DATE: Final = Kind("DATE", pa.date32(), _parsed(date), date)
TIME: Final = Kind("TIME", pa.time64("us"), _parsed(Annotated[time, msgspec.Meta(tz=False)]))
BLOB: Final = Kind("BLOB", pa.binary(), _parsed(bytes), bytes)
UUID_TEXT: Final = Kind("UUID", pa.string(), _parsed(UUID, str), needs_cast=True)

ANY_DOUBLE: Final = replace(DOUBLE, convert=_any_float, checked=float)
ANY_TEXT: Final = replace(TEXT, convert=as_text)
ANY_JSON: Final = replace(NESTED, convert=_json)
"""These three are for columns that cannot widen. They accept every value that they can represent."""

_BY_CLASS: Final[Mapping[type, Kind]] = {
    bool: BOOLEAN,
    str: TEXT,
    dict: NESTED,
    list: NESTED,
    date: DATE,
    time: TIME,
    bytes: BLOB,
    UUID: UUID_TEXT,
}


def list_of(item: Kind) -> Kind:
    """Return the type of a list."""

    def convert(value: Any) -> list[Any]:
        return [_nullable(item, part) for part in _instance(list)(value)]

    return Kind(f"{item.name}[]", pa.list_(_storage(item)), convert, needs_cast=True)


def map_of(item: Kind) -> Kind:
    """Return the type of a JSON object that is read as a map."""

    def convert(value: Any) -> list[Any]:
        return [(name, _nullable(item, part)) for name, part in _instance(dict)(value).items()]

    return Kind(f"MAP(VARCHAR, {item.name})", pa.map_(pa.string(), _storage(item)), convert, needs_cast=True)


def struct_of(members: Mapping[str, Kind]) -> Kind:
    """Return the type of a JSON object with these members. A member without an exact match ignores case."""

    def convert(value: Any) -> dict[str, Any]:
        member = partial(get_ignoring_case, _instance(dict)(value))
        return {name: _nullable(kind, member(name)) for name, kind in members.items()}

    names = ", ".join(f"{quoted(name)} {kind.name}" for name, kind in members.items())
    arrow = pa.struct({name: _storage(kind) for name, kind in members.items()})
    return Kind(f"STRUCT({names})", arrow, convert, needs_cast=True)


def _nullable(kind: Kind, value: Any) -> Any:
    return None if value is None else kind.convert(value)


def _storage(kind: Kind) -> pa.DataType:
    return pa.string() if kind.family == "json" else kind.arrow


def get_ignoring_case(value: Mapping[str, Any], name: str) -> Any:
    """Return an object's member with this name, or else the first one whose name differs only in case."""
    if name in value:
        return value[name]
    lower = name.lower()
    return next((part for other, part in value.items() if other.lower() == lower), None)


def quoted(name: str) -> str:
    """Quote an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def fits(kind: Kind, value: Any) -> bool:
    """Return whether a value other than None fits a type."""
    try:
        kind.convert(value)
    except MISFIT:
        return False
    return True


def widened(kind: Kind, value: Any) -> Kind:
    """Return the narrowest type that holds a type's values and this one, which does not fit it."""
    if kind.family == "decimal" or type(value) is Decimal:
        try:
            scale = max(0, -int(_decimal(value).as_tuple().exponent))
        except MISFIT:
            return MIXED_NUMBERS
        wider = join(kind, decimal(MAX_DIGITS, min(scale, MAX_DIGITS)))
    elif type(value) is datetime:
        wider = join(kind, TIMESTAMP if value.tzinfo is None else TIMESTAMPTZ)
    elif type(value) in (Raw, float, int):
        candidates = (SMALL_INTEGER, BIGINT, HUGEINT, DOUBLE, MIXED_NUMBERS)
        wider = join(kind, next(candidate for candidate in candidates if fits(candidate, value)))
    else:
        wider = join(kind, _BY_CLASS.get(type(value), MIXED))
    return wider if fits(wider, value) else join(wider, MIXED)


def join(first: Kind, second: Kind) -> Kind:
    """Return the narrowest type that holds the values of two types."""
    if first is UNKNOWN:
        return second
    if second is UNKNOWN or first == second:
        return first

    families = {first.family, second.family}
    digits = max(first.digits, second.digits)
    if families == {"integer"}:
        return next((kind for kind in (SMALL_INTEGER, BIGINT) if digits <= kind.digits), HUGEINT)
    if families <= {"integer", "decimal"}:
        scale = max(kind.arrow.scale for kind in (first, second) if kind.family == "decimal")
        return decimal(min(digits + scale, MAX_DIGITS), scale)
    if families <= {"integer", "float"} and digits <= SMALL_INTEGER.digits:
        return DOUBLE

    has_numbers = first.has_numbers or second.has_numbers
    if families == {"json"}:
        return NESTED_DECIMALS if has_numbers else NESTED
    return MIXED_NUMBERS if has_numbers else MIXED
