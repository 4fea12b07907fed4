"""The columns that come from the fields of values: their names, their types, and how they widen.

SQL names ignore case, so not every field can have its own name. Of fields that differ only in case, the first in sort
order keeps its name and the others get a suffix, as in DuckDB: `T`, `t_1`. So do an empty name and the name of a
metadata column: `_1`, `_key_1`. This module needs pyarrow (extra `sql`).
"""

import dataclasses
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cache, lru_cache
from itertools import count
from operator import attrgetter
from typing import Any, Final

import msgspec

from kafkalite.formats.decoded import OutOfRangeError
from kafkalite.formats.tables import kinds
from kafkalite.formats.tables.kinds import MISFIT, UNKNOWN, Kind
from kafkalite.formats.tables.loading import MALFORMED, Undecodable

MAX_SHOWN: Final = 60
"""The number of characters of a value that a message shows."""

NEEDS_ESCAPE: Final = re.compile(r'["\\\x00-\x1f]')
"""Finds what JSON must escape. msgspec rejects such a name for a field of a `Struct`."""

_LOWER: Final = str.maketrans("ABCDEFGHIJKLMNOPQRSTUVWXYZ", "abcdefghijklmnopqrstuvwxyz")


@lru_cache(maxsize=4096)
def fold(name: str) -> str:
    """Return the form in which DuckDB compares names: it ignores the case of ASCII letters only."""
    return name.translate(_LOWER)


@dataclasses.dataclass(eq=False)
class Column:
    """A column for a field, or for the key."""

    field: str
    kind: Kind = UNKNOWN
    name: str = ""
    """The name in SQL and Arrow."""
    ignores_case: bool = False
    """Whether the column was declared with a name that matches a field in any case."""
    evidence: list[str] = dataclasses.field(default_factory=list)
    """What caused each change of the type."""

    def widen(self, kind: Kind, reason: str, *, pinned: bool) -> bool:
        """Change the type, and return whether it changed. With `pinned`, only text becomes mixed."""
        if kind == self.kind:
            return False
        if pinned and kind.family == "mixed" and self.kind.name not in ("NULL", "VARCHAR"):
            return False
        self.kind = kind
        self.evidence.append(reason)
        return True

    def convert(
        self, values: Sequence[Any], place: Callable[[int], str], *, widens: bool, pinned: bool
    ) -> tuple[list[Any], dict[int, str]]:
        """Convert values for Arrow, widening the type if allowed. Also returns why values do not fit, by index."""
        converted: list[Any] = [None] * len(values)
        misfits: dict[int, str] = {}
        convert = self.kind.convert
        if not widens or (pinned and self.kind.family == "json"):
            convert = {"VARCHAR": kinds.ANY_TEXT, "JSON": kinds.ANY_JSON}.get(self.kind.name, self.kind).convert

        for index, value in enumerate(values):
            if type(value) is Undecodable:
                misfits[index] = f"{self.field!r} cannot be decoded: {value.message}"
            elif value is not None:
                try:
                    converted[index] = convert(value)
                except (*MISFIT, OutOfRangeError):
                    try:
                        shown = _shown(value)
                    except OutOfRangeError as error:  # no wider type would help
                        misfits[index] = f"{self.field!r} cannot be decoded: {error}"
                        continue
                    reason = f"{place(index)} has {shown}"
                    if widens and self.widen(kinds.widened(self.kind, value), reason, pinned=pinned):
                        return self.convert(values, place, widens=widens, pinned=pinned)
                    misfits[index] = f"{self.field!r} is {shown}, which does not fit the type {self.kind.name}"
        return converted, misfits


def _shown(value: Any) -> str:
    try:
        text = kinds.encode_json(value).decode()
    except MISFIT:
        return "a value that is nested too deeply"
    return text if len(text) <= MAX_SHOWN else text[:MAX_SHOWN] + "…"


def assign_names(columns: Iterable[Column], reserved: Iterable[str]) -> dict[str, Column]:
    """Give each column a unique name. Returns the columns by folded name."""
    named: dict[str, Column] = {}
    taken = {"", *reserved}
    renamed = []
    for column in sorted(columns, key=attrgetter("field")):
        if fold(column.field) in taken or "\0" in column.field:
            renamed.append(column)
        else:
            column.name = column.field
            taken.add(fold(column.name))
            named[fold(column.name)] = column

    for column in renamed:
        candidates = (column.field.replace("\0", "") + f"_{number}" for number in count(1))
        column.name = next(name for name in candidates if fold(name) not in named)
        named[fold(column.name)] = column
    return named


class _Absent:
    """A type that no JSON value has."""


class FastDecoder:
    """Decodes some fields of JSON objects and skips the others, if every value is as expected."""

    def __init__(self, selected: dict[str, Kind], absent: Collection[str], others: Collection[str] | None) -> None:
        """No value may have a field in `absent`. Unless `others` is None, it lists all other fields that may occur."""
        types: dict[str, Any] = {}
        for name, kind in selected.items():
            types[name] = Any if kind.checked is None else kind.checked | None
        for name in others or ():
            types.setdefault(name, msgspec.Raw)
        for name in absent:
            types.setdefault(name, _Absent)

        self._is_usable = not any(map(NEEDS_ESCAPE.search, [*selected, *(others or ())]))
        types = {name: tp for name, tp in types.items() if not NEEDS_ESCAPE.search(name)}

        row_fields = [(f"c{number}", tp, None) for number, tp in enumerate(types.values())]
        rename = {f"c{number}": name for number, name in enumerate(types)}
        row = msgspec.defstruct("Row", row_fields, rename=rename, forbid_unknown_fields=others is not None, gc=False)
        self._decode: Callable[[Any], Any] = msgspec.json.Decoder(row, float_hook=msgspec.Raw).decode
        self._count = len(selected)

    def __call__(self, values: Sequence[bytes | None]) -> list[list[Any]] | None:
        """Return the values of each selected field, or None if a value is not as expected."""
        if not self._is_usable:
            return None
        try:
            try:
                rows = list(map(self._decode, values))
            except TypeError:  # a tombstone
                rows = [self._decode(b"{}" if data is None else data) for data in values]
        except MALFORMED:
            return None
        return [_column_getter(number)(rows) for number in range(self._count)]


@cache
def _column_getter(number: int) -> Callable[[Sequence[Any]], list[Any]]:
    """Return a function that collects one member of all rows. It is almost three times as fast as `attrgetter`."""
    source = f"lambda rows: [row.c{number:d} for row in rows]"
    getter: Callable[[Sequence[Any]], list[Any]] = eval(source)  # noqa: S307  (only a number is inserted)
    return getter
