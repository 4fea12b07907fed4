"""How Kafka's messages are described: a class for each struct, an annotated field for each field.

    class FetchPartition(Struct):
        partition: Int32
        current_leader_epoch: Int32 = field("9+", default=-1)
        high_watermark: Int64 = field("18+", tag=1, default=2**63 - 1)

The fields are in wire order. The annotation is the type; `| None` allows null. `field` says which versions
have the field, in Kafka's notation: "9+", "0-12" or "4". In the other versions its value is the default. With a `tag`
it is a tagged field, which is written only when it is not at its default. By default, a field applies to all versions.

An instance takes its fields by keyword. A field without a default is required. A subclass is a table of its own,
without the fields that it inherits: records of the internal logs inherit those of their key.
"""

from collections.abc import Mapping, Sequence
from inspect import get_annotations
from types import NoneType
from typing import Annotated, Any, ClassVar, Final, NamedTuple, dataclass_transform, get_args, get_origin

from kafkalite.formats.codec.source import SourceBuilder

NEWEST: Final = 0x7FFF
ALL: Final = range(NEWEST + 1)
MISSING: Final[Any] = object()
UUID_SIZE: Final = 16
NO_UUID: Final = bytes(UUID_SIZE)

# Types


class Fixed(NamedTuple):
    """A value of fixed size, by its code in `struct`."""

    code: str

    @property
    def is_number(self) -> bool:
        """Whether it is a number; the only other fixed-size value is a UUID."""
        return len(self.code) == 1


class Text(NamedTuple):
    """A string in UTF-8. Kafka writes the client id of a request's header in the fixed form always."""

    is_always_fixed: bool = False


class Blob(NamedTuple):
    """Bytes. A view refers to the message instead of copying from it."""

    is_view: bool = False


class Chunks(NamedTuple):
    """Bytes that are given in pieces, and written without being copied."""


class Array(NamedTuple):
    """An array, a tuple in Python."""

    item: "Type"


class Table(NamedTuple):
    """An array of structs with two fields, a dict in Python."""

    key: "Type"
    value: "Type"


Type = Fixed | Text | Blob | Chunks | Array | Table | type["Struct"]

_SECRET_FIELDS: Final = ("auth_bytes", "salted_password", "hmac")

Boolean = Annotated[bool, Fixed("?")]
Int8 = Annotated[int, Fixed("b")]
Int16 = Annotated[int, Fixed("h")]
UInt16 = Annotated[int, Fixed("H")]
Int32 = Annotated[int, Fixed("i")]
Int64 = Annotated[int, Fixed("q")]
Float64 = Annotated[float, Fixed("d")]
Uuid = Annotated[bytes, Fixed(f"{UUID_SIZE}s")]
String = Annotated[str, Text()]
FixedString = Annotated[str, Text(is_always_fixed=True)]
Bytes = Annotated[bytes, Blob()]
Records = Annotated[bytes | memoryview, Blob(is_view=True)]
RecordChunks = Annotated[Sequence[bytes | memoryview], Chunks()]


# Structs


class VersionRange(NamedTuple):
    """The arguments of `field`."""

    versions: range
    default: Any
    tag: int | None
    nullable: range


def field(versions: str = "0+", *, default: Any = MISSING, tag: int | None = None, nullable: str = "0+") -> Any:
    """Describe a field that is not the same in all versions; `nullable` are the versions where it may be null."""
    return VersionRange(versions_of(versions), default, tag, versions_of(nullable))


def versions_of(text: str) -> range:
    """Return the versions that "9+", "0-12" or "4" mean."""
    if text.endswith("+"):
        return range(int(text.removesuffix("+")), NEWEST + 1)
    first, dash, last = text.partition("-")
    if not dash:
        last = first
    return range(int(first), int(last) + 1)


_versions: dict[type, dict[str, VersionRange]] = {}
"""For each subclass of `Struct`, what its fields declare with `field`."""


@dataclass_transform(kw_only_default=True, field_specifiers=(field,))
class Struct:
    """A Kafka message, or a part of one."""

    def __init_subclass__(cls) -> None:
        """Move what `field` has declared to `_versions`, and leave each default as the class attribute."""
        declared = _versions[cls] = {}
        # A class does not inherit the constructor that was compiled for its base.
        cls.__init__ = Struct.__init__  # type: ignore[method-assign]
        for name, value in list(vars(cls).items()):
            if isinstance(value, VersionRange):
                declared[name] = value
                delattr(cls, name)
                if value.default is not MISSING:
                    setattr(cls, name, value.default)

    def __init__(self, **values: Any) -> None:
        """Compile the constructor of this class, which replaces this one, and call it."""
        cls = type(self)
        source = SourceBuilder()
        parameters = []
        for name in _names(cls):
            default = getattr(cls, name, MISSING)
            if default is MISSING:
                parameters.append(name)
            else:
                parameters.append(f"{name}={source.constant(default)}")
            source.line(f"self.{name} = {name}")
        head = f"__init__(self, *, {', '.join(parameters)})"
        cls.__init__ = source.function(head, f"make {cls.__name__}")  # type: ignore[method-assign]
        cls.__init__(self, **values)

    def __eq__(self, other: object) -> bool:
        return type(self) is type(other) and _values(self) == _values(other)

    def __hash__(self) -> int:
        return hash(tuple(_values(self).items()))

    def __repr__(self) -> str:
        shown = {name: ... if name in _SECRET_FIELDS else value for name, value in _values(self).items()}
        return f"{type(self).__name__}({', '.join(f'{name}={value!r}' for name, value in shown.items())})"


def _names(struct: type[Struct]) -> list[str]:
    tables = [table for table in reversed(struct.__mro__) if issubclass(table, Struct)]
    return [field.name for table in tables for field in fields_of(table)]


def _values(struct: Struct) -> dict[str, Any]:
    return {name: getattr(struct, name) for name in _names(type(struct))}


class FieldSpec(NamedTuple):
    """A field as the codec needs it."""

    name: str
    type: Type
    versions: range
    nullable: range
    default: Any
    tag: int | None


_FIELDS: Final[dict[type[Struct], tuple[FieldSpec, ...]]] = {}


def fields_of(struct: type[Struct]) -> tuple[FieldSpec, ...]:
    """Return the fields of a struct, in wire order."""
    fields = _FIELDS.get(struct)
    if fields is None:
        hints = get_annotations(struct).items()
        fields = _FIELDS[struct] = tuple(
            _field_of(struct, name, hint) for name, hint in hints if ClassVar not in (hint, get_origin(hint))
        )
    return fields


def _field_of(struct: type[Struct], name: str, hint: Any) -> FieldSpec:
    """Combine a field's annotation, `hint`, with what `field` has declared for it."""
    default = getattr(struct, name, MISSING)
    declared = _versions[struct].get(name, VersionRange(ALL, default, None, ALL))
    is_everywhere = declared.versions == ALL and declared.tag is None
    assert is_everywhere or default is not MISSING, f"{struct.__name__}.{name} needs a default"
    if NoneType not in get_args(hint):
        return FieldSpec(name, _type_of(hint), declared.versions, range(0), default, declared.tag)
    hint = next(option for option in get_args(hint) if option is not NoneType)
    return FieldSpec(name, _type_of(hint), declared.versions, declared.nullable, default, declared.tag)


def _type_of(hint: Any) -> Type:
    """Return the wire type for an annotation without `| None`."""
    origin = get_origin(hint)
    arguments = get_args(hint)
    if origin is Annotated:
        kind: Type = hint.__metadata__[0]
        return kind
    if origin is Sequence:
        return Array(_type_of(arguments[0]))
    if origin is Mapping:
        return Table(_type_of(arguments[0]), _type_of(arguments[1]))
    assert isinstance(hint, type) and issubclass(hint, Struct), f"{hint} is not a Kafka type"  # noqa: PT018
    return hint
