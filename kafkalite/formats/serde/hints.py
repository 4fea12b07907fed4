"""Recognizes the kinds of types by their attributes, so that no library has to be imported for it.

`metadata` holds the extra arguments of `Annotated`.
"""

from collections.abc import Iterator, Mapping
from operator import is_
from os import PathLike
from pathlib import PurePath
from types import UnionType
from typing import TYPE_CHECKING, Annotated, Any, NewType, TypeVar, Union, get_args, get_origin, get_type_hints

if TYPE_CHECKING:  # type checkers bundle typing_extensions
    from typing_extensions import TypeForm as TypeForm  # noqa: PLC0414  (this form exports the name)
else:

    class TypeForm:
        """Stands in for PEP 747's `TypeForm` in `get_type_hints`, since typing_extensions may not be installed."""

        def __class_getitem__(cls, _: object) -> object:
            return Any


_DESCRIPTIONS = ("Unit", "DocInfo")
"""The classes of annotated-types that constrain nothing."""


def _is_alias(tp: Any) -> bool:
    """Return whether `tp` comes from `type X = ...` or from typing_extensions, with or without arguments."""
    return type(get_origin(tp) or tp).__name__ == "TypeAliasType"


def expand(tp: Any, bound: Mapping[Any, Any] | None = None, outer: tuple[Any, ...] = ()) -> Any:
    """Replace aliases with their values, and the type variables in `bound`.

    `outer` are the aliases that are being replaced already, so that a recursive one is replaced only once.
    """
    if bound and isinstance(tp, TypeVar):
        return bound.get(tp, tp)

    origin = get_origin(tp) or tp
    args = get_args(tp)
    if bound and is_model(tp):  # Pydantic's `Model[T]` is a class
        args = getattr(tp, "__pydantic_generic_metadata__", {}).get("parameters", ())
    expanded = tuple(expand(arg, bound, outer) for arg in args)

    if _is_alias(tp) and origin not in outer:
        arguments = dict(zip(origin.__type_params__, expanded, strict=False))
        return expand(origin.__value__, arguments, (*outer, origin))
    if all(map(is_, args, expanded, strict=False)):
        return tp
    generic: Any = Union if is_union(tp) else origin
    return generic[expanded] if len(expanded) > 1 else generic[expanded[0]]


def unwrap(tp: Any) -> tuple[Any, list[Any]]:
    """Return a type without the names and annotations around it, and the metadata of those annotations."""
    metadata: list[Any] = []
    while True:
        if get_origin(tp) is Annotated:
            tp, *more = get_args(tp)
            metadata += more
        elif isinstance(tp, NewType):
            tp = tp.__supertype__
        elif _is_alias(tp):
            tp = expand(tp)
        else:
            return tp, metadata


def bare(tp: Any) -> Any:
    """Remove names and annotations around a type."""
    return unwrap(tp)[0]


def class_of(tp: Any) -> Any:
    """Return a type without its arguments: a `Box[int]` is a `Box`."""
    tp = bare(tp)
    return get_origin(tp) or tp


def is_union(tp: Any) -> bool:
    """Return whether `tp` is a union, without looking through names and annotations."""
    return get_origin(tp) in (Union, UnionType)


def members(tp: Any) -> list[Any]:
    """Return the members of a union, including those of nested unions. Any other type is its own only member."""
    if not is_union(bare(tp)):
        return [tp]
    return [member for part in get_args(bare(tp)) for member in members(part)]


def is_typed_class(tp: Any) -> bool:
    """Return whether `tp` is a dataclass, a Struct, a TypedDict or a Pydantic model."""
    cls = class_of(tp)
    marks = ("__dataclass_fields__", "__struct_fields__")
    return isinstance(cls, type) and (any(hasattr(cls, mark) for mark in marks) or is_typed_dict(cls) or is_model(cls))


def is_typed_dict(cls: Any) -> bool:
    """Unlike `typing.is_typeddict`, this also recognizes those of typing_extensions."""
    return isinstance(cls, type) and dict in cls.__mro__ and hasattr(cls, "__required_keys__")


def is_model(cls: Any) -> bool:
    """Return whether `cls` is a model or a dataclass of Pydantic 2."""
    return isinstance(cls, type) and hasattr(cls, "__pydantic_validator__")


def is_path(cls: Any) -> bool:
    """Return whether `cls` is `os.PathLike` or a class of pathlib."""
    return cls is PathLike or (isinstance(cls, type) and issubclass(cls, PurePath))


def generic_of(cls: Any) -> Any:
    """Return `Model` for Pydantic's `Model[int]`, which is a subclass with equal instances. Other classes are kept."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def needs_pydantic(tp: Any) -> bool:
    """Return whether Pydantic converts `tp` as a whole: it has a model or a constraint that is not inside a class."""
    return any(is_model(class_of(part)) or is_for_pydantic(part) for part in walk(tp, [], into_classes=False))


def is_for_pydantic(part: Any) -> bool:
    """Return whether only Pydantic understands a type, such as `AwareDatetime`, or metadata, such as `Gt(0)`."""
    if isinstance(part, type):
        return part.__module__.startswith("pydantic.") and not is_model(part)
    packages = {cls.__module__.partition(".")[0] for cls in type(part).__mro__}
    is_hook = hasattr(type(part), "__get_pydantic_core_schema__")
    return is_hook or (bool(packages & {"pydantic", "annotated_types"}) and type(part).__name__ not in _DESCRIPTIONS)


def is_constraint(part: Any) -> bool:
    """Like `is_for_pydantic`, but false for a `Field` that only describes, or names a discriminator."""
    return is_for_pydantic(part) and getattr(part, "metadata", None) != [] and type(part).__name__ != "Discriminator"


def walk(tp: Any, seen: list[Any], *, into_classes: bool) -> Iterator[Any]:
    """Yield a type and the types and metadata in it. Pydantic's models are never entered."""
    tp, metadata = unwrap(tp)
    yield from metadata
    if tp in seen:
        return
    seen.append(tp)
    yield tp

    cls = class_of(tp)
    parts = get_args(tp)
    if is_typed_class(tp):
        if is_model(cls) or not into_classes:
            return
        parts += tuple(get_type_hints(cls, include_extras=True).values())
        defaults = [field.default for field in getattr(cls, "__dataclass_fields__", {}).values()]
        yield from (default for default in defaults if type(default).__name__ == "FieldInfo")
    for part in parts:
        yield from walk(part, seen, into_classes=into_classes)
