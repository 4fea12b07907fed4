"""The fields of a topic's values as columns, from the topic's type or from a sample of its JSON.

Each field has one of a few kinds. Everything else, such as lists, objects and mixed types, is JSON text (`OTHER`). This
module needs pyarrow (extra `sql`).
"""

from collections.abc import Iterable, Iterator, Mapping
from datetime import date, datetime
from types import NoneType
from typing import Annotated, Any, Final, NamedTuple

import msgspec
import pyarrow as pa
from msgspec import inspect

MAX_FIELDS: Final = 1000
"""The maximum number of field columns. Further fields can be read from `_value`."""


class Kind(NamedTuple):
    """The type of a field: the Python type that msgspec validates, and the Arrow type."""

    checked: Any
    arrow: pa.DataType


INTEGER: Final = Kind(Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)], pa.int64())
REAL: Final = Kind(float, pa.float64())
BOOL: Final = Kind(bool, pa.bool_())
TEXT: Final = Kind(str, pa.string())
TIME: Final = Kind(datetime, pa.timestamp("us", tz="UTC"))
DATE: Final = Kind(date, pa.date32())
OTHER: Final = Kind(Any, pa.json_())
UNKNOWN: Final = Kind(NoneType, pa.null())
"""A field that has always been null. `learn_wider` determines its kind when a value arrives."""

_BY_CLASS: Final[Mapping[type, Kind]] = {int: INTEGER, float: REAL, bool: BOOL, str: TEXT}
_BY_TYPE: Final[Mapping[type, Kind]] = {
    inspect.IntType: INTEGER,
    inspect.FloatType: REAL,
    inspect.BoolType: BOOL,
    inspect.StrType: TEXT,
    inspect.DecimalType: TEXT,
    inspect.UUIDType: TEXT,
    inspect.DateTimeType: TIME,
    inspect.DateType: DATE,
}


def usable(fields: Mapping[str, Kind | None], taken: Iterable[str], unknown: Kind = OTHER) -> dict[str, Kind]:
    """Return the fields that can be columns. Fields without a kind get `unknown`.

    SQL names are case-insensitive, so of two fields that differ only in case, the first one is used.
    """
    names = set(taken)
    columns: dict[str, Kind] = {}
    for name, kind in fields.items():
        if name and "\0" not in name and name.lower() not in names and len(columns) < MAX_FIELDS:
            names.add(name.lower())
            columns[name] = kind or unknown
    return columns


# From a type


def of_type(tp: Any) -> dict[str, Kind | None]:
    """Return the fields of a dataclass, Struct or TypedDict, or of all classes of a union."""
    fields: dict[str, Kind | None] = {}
    for name, kind in _members(inspect.type_info(tp)):
        _add(fields, name, kind)
    return fields


def _members(info: inspect.Type) -> Iterator[tuple[str, Kind]]:
    if isinstance(info, inspect.UnionType):
        for part in info.types:
            yield from _members(part)
    elif isinstance(info, inspect.StructType) and info.array_like:
        return
    elif isinstance(info, inspect.StructType | inspect.DataclassType | inspect.TypedDictType):
        if isinstance(info, inspect.StructType) and info.tag_field is not None:
            yield info.tag_field, _BY_CLASS[type(info.tag)]
        yield from ((field.encode_name, _kind(field.type)) for field in info.fields)


def _kind(info: inspect.Type) -> Kind:
    if isinstance(info, inspect.UnionType):
        kinds = {_kind(part) for part in info.types if not isinstance(part, inspect.NoneType)}
        return kinds.pop() if len(kinds) == 1 else REAL if kinds == {INTEGER, REAL} else OTHER
    return _BY_TYPE.get(type(info), OTHER)


# From a sample


def learn(fields: dict[str, Kind | None], json: bytes | None) -> None:
    """Add the fields of a value, if it is a JSON object. A field that has always been null has no kind."""
    try:
        value = None if json is None else msgspec.json.decode(json)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return
    for name, part in value.items() if isinstance(value, dict) else ():
        if part is None:
            fields.setdefault(name, None)
        else:
            _add(fields, name, _kind_of(part))


def learn_wider(fields: dict[str, Kind | None], name: str, kind: Kind, value: Any) -> None:
    """Record a wider kind for a field, if this value needs one."""
    known = fields.get(name) or kind
    if known is UNKNOWN:
        fields[name] = _kind_of(value)
    elif known is INTEGER and isinstance(value, float):
        fields[name] = REAL


def _kind_of(value: Any) -> Kind:
    return _BY_CLASS.get(type(value), OTHER) if _fits(value) else OTHER


def _fits(value: Any) -> bool:
    return type(value) is not int or -(2**63) <= value < 2**63


def _add(fields: dict[str, Kind | None], name: str, kind: Kind) -> None:
    known = fields.get(name) or kind
    fields[name] = kind if known is kind else REAL if {known, kind} == {INTEGER, REAL} else OTHER
