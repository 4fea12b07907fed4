"""Converts one value of a task to JSON and back, by its annotation.

Most types use the codecs of topics. This module takes an annotation apart only for what functions need in addition:

    Path, PurePath, os.PathLike        a string
    Iterable, Collection, Sequence     an array, which is read as a list
    str | Path, and other unions       the first member that fits. A path is `{"$path": "a.png"}`, to differ from a str

A *strict codec* refuses a value that would not be read back equal, except that a tuple may become a list.
"""

import dataclasses
import math
import os
from collections.abc import (
    Collection,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    MutableSequence,
    Sequence,
    ValuesView,
)
from collections.abc import Set as AbstractSet
from contextlib import suppress
from enum import Enum
from itertools import chain, repeat
from types import GenericAlias, NoneType
from typing import Any, Final, Never, NoReturn, Union, get_args, get_type_hints

import msgspec
from msgspec import Raw, inspect

from kafkalite.formats.serde.base import type_name
from kafkalite.formats.serde.codecs import Codec, make_codec, path_of
from kafkalite.formats.serde.hints import (
    bare,
    class_of,
    expand,
    is_constraint,
    is_model,
    is_path,
    is_union,
    members,
    needs_pydantic,
    unwrap,
    walk,
)
from kafkalite.formats.serde.validation import check_value, parts_of

_PATH_PREFIX: Final = b'{"$path":'
_READ_AS_LIST: Final = (Iterable, Collection, Sequence, MutableSequence)
_MISMATCH: Final = (TypeError, ValueError, AttributeError, msgspec.MsgspecError)
"""What a codec raises for a value of another type."""

_split_array: Final = msgspec.json.Decoder(list[Raw]).decode
_split_object: Final = msgspec.json.Decoder(dict[str, Raw]).decode
_encode_as_field: Final = make_codec(list[Any], True, False).encode
"""Encodes any value. Unlike the codec of `Any`, a typed one knows models, paths and subclasses of scalars."""


def codec_of(hint: Any, *, is_strict: bool) -> Codec:
    """Create the codec of an annotation. If that is impossible, the error says why."""
    if hint in (NoReturn, Never):
        return _topic_codec(Any, is_strict)
    _, metadata = unwrap(hint)
    if any(is_constraint(entry) or isinstance(entry, msgspec.Meta) for entry in metadata):
        # Taking the annotation apart would lose its constraints.
        return _topic_codec(hint, is_strict)
    if is_union(hint) and NoneType in get_args(hint):
        return _optional_codec(hint, is_strict)

    classes = map(class_of, walk(hint, [], into_classes=False))
    needs_composing = any(is_path(cls) or cls in _READ_AS_LIST for cls in classes)
    if needs_composing and (codec := _composed_codec(hint, is_strict)):
        return codec

    try:
        return _topic_codec(hint, is_strict)
    except TypeError:
        if codec := _composed_codec(hint, is_strict):
            return codec
        raise


def _topic_codec(hint: Any, is_strict: bool) -> Codec:
    """Return the JSON codec that a topic would use for a type. Raises `TypeError` if that is not supported."""
    codec = make_codec(hint, True, False)
    for member in members(hint):
        if not needs_pydantic(member):
            _refuse_unknown_classes(inspect.type_info(expand(member)), set())
    if not is_strict:
        return codec

    def encode(value: Any) -> bytes:
        data = codec.encode(value)
        try:
            check_value(codec, value, data)
        except ValueError:
            check_value(codec, _with_lists(value), data)
        return data

    return Codec(encode, codec.decode)


def _refuse_unknown_classes(node: Any, visited_ids: set[int]) -> None:
    """Raise `TypeError` for a class inside a type that msgspec would refuse only once it meets an instance."""
    is_optional_field = isinstance(node, inspect.Field) and not node.required
    if is_optional_field or id(node) in visited_ids:
        return
    visited_ids.add(id(node))

    if isinstance(node, inspect.CustomType):
        cls = class_of(node.cls)
        if not (cls is object or cls in _READ_AS_LIST or is_model(cls) or is_path(cls)):
            raise TypeError(f"{type_name(cls)} is not supported")
    elif isinstance(node, inspect.Type | inspect.Field):
        for child in msgspec.structs.astuple(node):
            _refuse_unknown_classes(child, visited_ids)
    elif isinstance(node, tuple):
        for child in node:
            _refuse_unknown_classes(child, visited_ids)


def _with_lists(value: Any) -> Any:
    """Return a value with its tuples replaced by lists, as JSON without a type would read it back."""
    if type(value) is dict:
        return {key: _with_lists(item) for key, item in value.items()}
    if type(value) in (tuple, list):
        return [_with_lists(item) for item in value]
    return value


def _composed_codec(hint: Any, is_strict: bool) -> Codec | None:
    """Create a codec from those of an annotation's parts. Return None if it has none."""
    hint = bare(hint)
    cls = class_of(hint)
    if is_union(hint):
        return _union_codec(members(hint))
    if is_path(cls):
        return _path_codec(cls)
    if cls in (*_READ_AS_LIST, list, tuple, set, frozenset, AbstractSet):
        return _array_codec(cls, get_args(hint) or (Any,), is_strict)
    if cls in (dict, Mapping, MutableMapping):
        return _mapping_codec(hint, is_strict)
    if dataclasses.is_dataclass(cls) and not any(map(is_constraint, walk(hint, [], into_classes=True))):
        return None if is_model(cls) else _dataclass_codec(cls, is_strict)
    return None


def _require_instance(value: object, cls: Any) -> None:
    if not isinstance(value, cls):
        raise TypeError(f"expected {cls.__name__}, got {type(value).__name__}")


def _optional_codec(hint: Any, is_strict: bool) -> Codec:
    others = tuple(member for member in get_args(hint) if member is not NoneType)
    codec = codec_of(Union[others], is_strict=is_strict)  # noqa: UP007
    return Codec(
        lambda value: b"null" if value is None else codec.encode(value),
        lambda data: None if data == b"null" else codec.decode(data),
    )


def _path_codec(cls: Any) -> Codec:
    def encode(value: Any) -> bytes:
        _require_instance(value, cls)
        return msgspec.json.encode(os.fsdecode(value))

    def decode(data: bytes) -> Any:
        if data.startswith(_PATH_PREFIX):
            # A union has written this path, as an object around the string.
            data = data[len(_PATH_PREFIX) : -1]
        return path_of(cls, msgspec.json.decode(data, type=str))

    return Codec(encode, decode)


def _array_codec(cls: Any, item_hints: tuple[Any, ...], is_strict: bool) -> Codec:
    has_fixed_length = cls is tuple and ... not in item_hints
    codecs = [codec_of(hint, is_strict=is_strict) for hint in item_hints if hint is not ...]

    def with_codecs(items: Iterable[Any]) -> Iterable[tuple[Codec, Any]]:
        if has_fixed_length:
            return zip(codecs, items, strict=True)
        return zip(repeat(codecs[0]), items)

    def encode(value: Any) -> bytes:
        # An iterator would be empty in a second attempt, such as that for the next member of a union.
        if isinstance(value, str | bytes | Iterator):
            raise TypeError(f"expected a collection such as a list, got {type(value).__name__}")
        _require_instance(value, Sequence if cls is list else cls)
        return msgspec.json.encode([Raw(codec.encode(item)) for codec, item in with_codecs(value)])

    def decode(data: bytes) -> Any:
        items = [codec.decode(bytes(item)) for codec, item in with_codecs(_split_array(data))]
        if cls in _READ_AS_LIST:
            return items
        return set(items) if cls is AbstractSet else cls(items)

    return Codec(encode, decode)


def _mapping_codec(hint: Any, is_strict: bool) -> Codec:
    key_hint, item_hint = get_args(hint)
    # JSON writes a key differently from a value, so the keys are converted as a dict without values.
    keys_codec = _topic_codec(GenericAlias(dict, (key_hint, NoneType)), is_strict)
    item_codec = codec_of(item_hint, is_strict=is_strict)

    def encode(value: Any) -> bytes:
        _require_instance(value, Mapping)
        names = _split_object(keys_codec.encode(dict.fromkeys(value)))
        items = [Raw(item_codec.encode(item)) for item in value.values()]
        return msgspec.json.encode(dict(zip(names, items, strict=True)))

    def decode(data: bytes) -> Any:
        stored = _split_object(data)
        keys = keys_codec.decode(msgspec.json.encode(dict.fromkeys(stored)))
        items = [item_codec.decode(bytes(item)) for item in stored.values()]
        return dict(zip(keys, items, strict=True))

    return Codec(encode, decode)


def _dataclass_codec(cls: Any, is_strict: bool) -> Codec:
    hints = get_type_hints(cls, include_extras=True)
    codecs = {
        field.name: codec_of(hints[field.name], is_strict=is_strict) for field in dataclasses.fields(cls) if field.init
    }

    def encode(value: Any) -> bytes:
        data = msgspec.json.encode({name: Raw(codec.encode(getattr(value, name))) for name, codec in codecs.items()})
        if is_strict:
            check_value(Codec(encode, decode), value, data)
        return data

    def decode(data: bytes) -> Any:
        stored = _split_object(data)
        return cls(**{name: codec.decode(bytes(stored[name])) for name, codec in codecs.items() if name in stored})

    return Codec(encode, decode)


def _union_codec(hints: list[Any]) -> Codec:
    """Create a codec that writes a value as the first member of a union from which it is read back equal."""
    # Only a strict codec tells whether a value belongs to its member.
    path_codecs = [codec_of(hint, is_strict=True) for hint in hints if is_path(class_of(hint))]
    other_codecs = [codec_of(hint, is_strict=True) for hint in hints if not is_path(class_of(hint))]
    expected = " or ".join(map(type_name, hints))

    def encode(value: Any) -> bytes:
        for codec in path_codecs + other_codecs:
            with suppress(*_MISMATCH):
                data = codec.encode(value)
                restored = codec.decode(data)
                if codec in path_codecs:
                    data = _PATH_PREFIX + data + b"}"
                # An earlier member may read the same JSON as another value.
                check_value(Codec(encode, decode), restored, data)
                return data
        raise ValueError(f"this {type(value).__name__} would not be read back equal as {expected}")

    def decode(data: bytes) -> Any:
        codecs = path_codecs + other_codecs if data.startswith(_PATH_PREFIX) else other_codecs + path_codecs
        for codec in codecs:
            with suppress(*_MISMATCH):
                return codec.decode(data)
        raise ValueError(f"expected {expected}")

    return Codec(encode, decode)


def check_numbers(codec: Codec, value: Any, data: bytes) -> None:
    """Raise `ValueError` if a NaN or an infinity in a value has become null in `data`, its JSON."""
    if b"null" not in data:
        return
    number = _first_not_finite(value)
    if number is None:
        return

    try:
        check_value(codec, value, data)  # A model can be configured to write such numbers as strings.
    except ValueError:
        raise ValueError(f"JSON cannot represent the number {number}") from None


def _first_not_finite(value: Any) -> float | None:
    """Return the first NaN or infinity in a value, at any depth, if there is one."""
    if isinstance(value, float):
        return None if math.isfinite(value) else value
    if isinstance(value, str | int | bytes | bytearray | memoryview | None) and not isinstance(value, Enum):
        return None

    for part in _written_parts(value):
        number = _first_not_finite(part)
        if number is not None:
            return number
    return None


def _written_parts(value: Any) -> Iterable[Any]:
    """Return the values from which a value's JSON is made."""
    if isinstance(value, Enum):
        return [value.value]
    if is_model(type(value)):
        # This omits the excluded fields, and applies the model's serializers.
        return [value.__pydantic_serializer__.to_python(value, round_trip=True, warnings=False)]
    if type(value).__module__ == "numpy":
        return [value.tolist()]
    if isinstance(value, Mapping):
        return chain(value.keys(), value.values())
    if isinstance(value, Sequence | AbstractSet | ValuesView):
        return value
    return (parts_of(value) or {}).values()


def json_form(value: Any) -> bytes:
    """Convert a value without an annotation, even if it will be read back as another type."""
    return msgspec.json.encode(_simplified(value))


def _simplified(value: Any) -> Any:
    """Replace the parts of a value that msgspec cannot write."""
    if isinstance(value, Enum):
        return _simplified(value.value)
    if isinstance(value, os.PathLike):
        return _simplified(os.fsdecode(value))
    if isinstance(value, str):
        return value.encode(errors="backslashreplace").decode()  # A file's name may have surrogates.
    if isinstance(value, Mapping):
        return {_key_text(key): _simplified(item) for key, item in value.items()}
    if isinstance(value, Sequence | AbstractSet | ValuesView) and not isinstance(value, bytes | bytearray | memoryview):
        return [_simplified(item) for item in value]
    if type(value).__module__ == "numpy":
        return _simplified(value.tolist())
    if dataclasses.is_dataclass(value) and not is_model(type(value)):
        return {field.name: _simplified(getattr(value, field.name)) for field in dataclasses.fields(value)}
    return Raw(_encode_as_field(value))


def _key_text(key: Any) -> str:
    data = json_form(key)
    if data.startswith(b'"'):
        return msgspec.json.decode(data, type=str)
    return data.decode()
