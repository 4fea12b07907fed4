"""Recognizes the kinds of types by their attributes, so that no library has to be imported for it."""

import typing
from types import UnionType
from typing import Annotated, Any, NewType, Union, get_args, get_origin

_ALIAS: Any = getattr(typing, "TypeAliasType", ())  # `type X = ...`, from Python 3.12 on


def unwrap(tp: Any) -> tuple[Any, list[Any]]:
    """Return a type without the names and annotations around it, and the metadata of those annotations."""
    metadata: list[Any] = []
    while True:
        if get_origin(tp) is Annotated:
            tp, *more = get_args(tp)
            metadata += more
        elif isinstance(tp, NewType):
            tp = tp.__supertype__
        elif isinstance(tp, _ALIAS):
            tp = tp.__value__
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
    return [member for part in get_args(bare(tp)) for member in members(part)] if is_union(bare(tp)) else [tp]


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


def needs_pydantic(tp: Any) -> bool:
    """Return whether Pydantic converts `tp` as a whole: a model, a container of models, or a type with a `Field`."""
    tp, metadata = unwrap(tp)
    if is_model(class_of(tp)) or any(type(one).__module__.startswith("pydantic.") for one in metadata):
        return True
    return not is_typed_class(tp) and any(map(needs_pydantic, get_args(tp)))
