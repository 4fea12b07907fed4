"""Creates the functions that convert one type to and from bytes.

    a union of classes                         `_union_codec`, over a codec for each class
    a model, a constraint, a container of them Pydantic
    anything else                              msgspec, which passes models in fields to Pydantic

A class in a union that declares no discriminator gets the field `type`, with its name.

This module is imported when a typed serde is first used. It imports Pydantic only for a type that comes from Pydantic.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from enum import Enum
from functools import lru_cache, partial
from os import PathLike
from pathlib import Path, PurePath
from typing import Any, Final, Literal, NamedTuple, get_args, get_origin

import msgspec
from msgspec import inspect

from kafkalite.errors import text_of
from kafkalite.formats.serde.base import type_name
from kafkalite.formats.serde.hints import (
    bare,
    class_of,
    expand,
    generic_of,
    is_constraint,
    is_model,
    is_path,
    is_typed_class,
    is_typed_dict,
    is_union,
    members,
    needs_pydantic,
    unwrap,
    walk,
)
from kafkalite.runtime.scalars import plain

TYPE_FIELD: Final = "type"
TAG_START: Final = b'{"type":"'
"""How a union starts the record of a class that has no discriminator of its own."""
MIN_PYDANTIC: Final = (2, 11)
"""The first release that can read a field by its name and by its alias, whatever the model's configuration."""


class Codec(NamedTuple):
    """The functions for one type."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


def make_codec(tp: Any, is_json: bool, is_sorted: bool) -> Codec:
    """Create the codec of a type. If that is impossible, the error says why."""
    try:
        hash(tp)
    except TypeError:  # the metadata of an annotation can be anything
        return _new_codec(tp, is_json, is_sorted)
    return _cached_codec(tp, is_json, is_sorted)


def _new_codec(tp: Any, is_json: bool, is_sorted: bool) -> Codec:
    """Create a codec. `is_sorted` gives equal values equal bytes. Without `is_json`, `Any` is MessagePack."""
    union = tagged_union(tp)
    _check_stored_names(tp)
    if union is not None:
        _refuse(filter(is_constraint, _union_metadata(tp)), "move it from the union to its classes")
        return _union_codec(union, is_sorted)
    if needs_pydantic(tp):
        return _pydantic_codec(tp, is_sorted)

    tp = expand(tp)  # msgspec does not know the aliases of typing_extensions
    order: Literal["deterministic"] | None = "deterministic" if is_sorted else None
    if tp is Any or tp is object:
        module = msgspec.json if is_json else msgspec.msgpack
        return Codec(module.Encoder(order=order, enc_hook=_encode_numpy).encode, module.Decoder().decode)

    decoder = msgspec.json.Decoder(tp, dec_hook=_decode_field)
    if isinstance(inspect.type_info(tp), inspect.CustomType):
        raise TypeError(f"msgspec does not support {type_name(tp)}")
    _refuse(
        filter(is_constraint, walk(tp, [], into_classes=True)),
        "make the class that has it a Pydantic model or a Pydantic dataclass, or use msgspec.Meta",
    )

    encode = msgspec.json.Encoder(order=order, enc_hook=partial(_encode_field, is_sorted)).encode

    def encode_sorted(value: Any) -> bytes:
        try:
            return encode(value)
        except TypeError:  # msgspec sorts only dicts whose keys are strings
            builtins = msgspec.to_builtins(
                value, str_keys=True, order=order, enc_hook=lambda part: msgspec.json.decode(encode(part))
            )
            return encode(builtins)

    return Codec(encode_sorted if is_sorted else encode, decoder.decode)


def _refuse(ignored: Iterable[Any], fix: str) -> None:
    """Raise `TypeError` if there are constraints that would be ignored."""
    for constraint in ignored:
        raise TypeError(f"the constraint {type_name(constraint)} would be ignored: {fix}")


_cached_codec = lru_cache(maxsize=1024)(_new_codec)


# Pydantic


def _pydantic_codec(tp: Any, is_sorted: bool) -> Codec:
    """Create the JSON codec of a type that needs Pydantic. Raises `TypeError` if it has msgspec's constraints."""
    parts = walk(tp, [], into_classes=True)
    _refuse((part for part in parts if type(part).__name__ in ("Meta", "Timezone")), "use one that Pydantic supports")
    adapter = _adapter(tp)
    # `round_trip` omits computed fields. Instead of warnings about wrong types, validation reports errors.
    dump = partial(adapter.serializer.to_json, by_alias=_uses_aliases(adapter), round_trip=True, warnings=False)
    load = partial(adapter.validator.validate_json, by_alias=True, by_name=True)
    if not is_sorted:
        return Codec(dump, load)
    if any(node.get("type") in ("set", "frozenset") for node in _nodes(adapter.core_schema)):
        raise TypeError("Pydantic writes a set in arbitrary order, so equal keys would differ: use a sorted tuple")
    return Codec(lambda value: msgspec.json.encode(msgspec.json.decode(dump(value)), order="deterministic"), load)


def _adapter(tp: Any) -> Any:
    import pydantic  # noqa: PLC0415  (the user's type has imported it)

    if tuple(map(int, pydantic.VERSION.split(".")[:2])) < MIN_PYDANTIC:
        raise TypeError(f"Pydantic {pydantic.VERSION} is too old: install 2.11 or later")
    adapter = pydantic.TypeAdapter(tp)
    adapter.rebuild()  # raises for an undefined forward reference
    return adapter


def _nodes(schema: Any) -> Iterator[Mapping[str, Any]]:
    """Yield all parts of a Pydantic core schema."""
    if isinstance(schema, dict):
        yield schema
        schema = list(schema.values())
    if isinstance(schema, list | tuple):
        for part in schema:
            yield from _nodes(part)


def _uses_aliases(adapter: Any) -> bool:
    """Return whether fields are written by alias. That requires that every such alias can also be read."""
    for node in _nodes(adapter.core_schema):
        written = node.get("serialization_alias")
        read = node.get("validation_alias")
        is_readable = written == read or (isinstance(read, list) and [written] in read)
        if isinstance(written, str) and not is_readable:
            return False
    return True


def _encode_numpy(value: Any) -> Any:
    converted = plain(value)
    if converted is not value:
        return converted
    # msgspec encodes these classes itself when they are values, so here they are the keys of a dict.
    where = " as keys" if isinstance(value, tuple | frozenset | bool | None) else ""
    raise TypeError(f"Encoding objects of type {type(value).__name__}{where} is unsupported")


def _encode_field(is_sorted: bool, value: Any) -> Any:
    """Convert what msgspec does not know: models, paths, subclasses of scalars, and NumPy's scalars."""
    if isinstance(value, str):
        return str.__str__(value)  # the subclass may override `__str__`
    if isinstance(value, int):
        return int(value)
    if isinstance(value, float):
        return float(value)
    if isinstance(value, datetime):
        return datetime.combine(value.date(), value.timetz())
    if isinstance(value, PurePath):
        return str(value)
    if not is_model(type(value)):
        return _encode_numpy(value)
    return msgspec.Raw(make_codec(type(value), True, is_sorted).encode(value))


def path_of(cls: Any, text: str) -> Any:
    """Create an instance of `os.PathLike`, or of a class of pathlib."""
    return Path(text) if cls is PathLike else cls(text)


def _decode_field(tp: Any, value: Any) -> Any:
    """Convert parsed JSON to a type that msgspec does not know: a Pydantic model or a path."""
    if not is_model(tp):
        if is_path(class_of(tp)):
            return path_of(class_of(tp), value)
        return value  # msgspec checks its class
    try:
        return make_codec(tp, True, False).decode(msgspec.json.encode(value))  # strict models accept dates only in JSON
    except ValueError as error:
        raise ValueError(explain(error)) from error


def explain(error: Exception) -> str:
    """Describe an error in one line. Pydantic's own text has several, and includes the input."""
    if not type(error).__module__.startswith("pydantic_core") or not hasattr(error, "errors"):
        return f"{text_of(error)} ({type(error).__name__})"
    first, *others = error.errors()
    path = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in first["loc"])
    more = f", and {len(others)} more" if others else ""
    return f"{text_of(first['msg'])} - at `${path}`{more}"


# Fields


def json_fields(tp: Any) -> dict[str, Any] | None:
    """Return the fields of a class by their names in JSON, or `None` if its values are not JSON objects.

    Each field has msgspec's description of its type. The tag of a Struct is a field with one literal value.
    """
    cls = class_of(tp)
    if is_model(cls):
        if getattr(cls, "__pydantic_root_model__", False):
            return None
        uses_aliases = _uses_aliases(_adapter(tp))
        fields = {}
        for name, field in cls.__pydantic_fields__.items():
            json_name = name
            if uses_aliases and field.serialization_alias:
                json_name = field.serialization_alias
            fields[json_name] = _described(field.annotation)
        return fields

    if not is_typed_class(tp):
        return None
    info: Any = inspect.type_info(expand(bare(tp)))
    if getattr(info, "array_like", False):
        return None
    tag = {}
    if getattr(info, "tag_field", None):
        tag[info.tag_field] = inspect.LiteralType((info.tag,))
    return tag | {field.encode_name: field.type for field in info.fields}


def _described(annotation: Any) -> inspect.Type:
    if get_origin(bare(annotation)) is Literal:
        values = get_args(bare(annotation))
        return inspect.LiteralType(tuple(value.value if isinstance(value, Enum) else value for value in values))
    try:
        return inspect.type_info(annotation)
    except TypeError, NameError:  # Pydantic supports more types than msgspec
        return inspect.AnyType()


# Unions


class UnionMember(NamedTuple):
    """One class of a union."""

    tp: Any
    tags: tuple[Any, ...]
    """The values of the discriminator that select it."""
    is_declared: bool
    """Whether the class writes the discriminator itself."""


class TaggedUnion(NamedTuple):
    """A union of classes, and the field that tells them apart."""

    field: str
    members: list[UnionMember]


def tagged_union(tp: Any) -> TaggedUnion | None:
    """Find the discriminator of a union of classes. Raises `TypeError` if they cannot be told apart.

    Returns `None` for other types, and for unions that msgspec or Pydantic tell apart as the user has declared.
    """
    parts = members(tp)
    if not _needs_discriminator(parts):
        return None
    _, metadata = unwrap(tp)
    if any(getattr(annotation, "discriminator", None) for annotation in metadata):
        return None

    described = []
    for part in parts:
        fields = json_fields(part)
        if fields is None:
            raise TypeError(f"{type_name(part)} is not written as a JSON object, so it cannot have a `type` field")
        described.append(fields)
    union = declared_union(parts)
    if union is not None:
        return union

    named_members = list(map(_named_member, parts, described, strict=False))
    clash = _clash(named_members)
    if clash is not None:
        raise TypeError(f"{clash}: rename one, or give each class a Literal field with its own value")
    return TaggedUnion(TYPE_FIELD, named_members)


def _needs_discriminator(parts: list[Any]) -> bool:
    """Return whether several of these types are written as JSON objects, and not all of those are tagged Structs."""
    objects = 0
    has_untagged = False
    for part in parts:
        config = getattr(class_of(part), "__struct_config__", None)
        is_array = config is not None and config.array_like
        if is_typed_class(part) and not is_array:
            objects += 1
            if config is None or config.tag is None:
                has_untagged = True
    return objects >= 2 and has_untagged


def declared_union(classes: list[Any]) -> TaggedUnion | None:
    """Find a Literal field or a Struct's tag that all classes have, each with its own values."""
    described = [json_fields(tp) or {} for tp in classes]
    for name in sorted(described[0], key=lambda name: (name != TYPE_FIELD, name)):
        candidates = [
            UnionMember(tp, _tags(fields.get(name)), True) for tp, fields in zip(classes, described, strict=True)
        ]
        if all(member.tags for member in candidates) and _clash(candidates) is None:
            return TaggedUnion(name, candidates)
    return None


def stored_name(tp: Any) -> str:
    """Return the tag of a class that has no discriminator."""
    return _chosen_name(tp) or str(class_of(tp).__name__)


def _chosen_name(tp: Any) -> str | None:
    """Return the `__stored_name__` of a class. A subclass is another kind of event, so it does not inherit it."""
    name = vars(generic_of(class_of(tp))).get("__stored_name__")
    if name is None or (isinstance(name, str) and name):
        return name
    raise TypeError(f"{type_name(tp)}.__stored_name__ is {name!r}: assign a name to it, without an annotation")


def _check_stored_names(tp: Any) -> None:
    """Raise `TypeError` for a `__stored_name__` that is invalid, or that a union would ignore."""
    classes = list(filter(is_typed_class, members(tp)))
    for cls in classes:
        if _chosen_name(cls) is None:
            continue
        # With a discriminator in another field, the name still identifies the records from before that was added.
        if len(classes) > 1 and declared_types(cls):
            raise TypeError(
                f"{type_name(cls)} has its own discriminator, so __stored_name__ would be ignored: remove it, and keep "
                "the old name in the Literal field or the Struct's tag"
            )


def declared_types(tp: Any) -> tuple[Any, ...]:
    """Return the values of a class's own `type` field, if that is a Literal or a Struct's tag."""
    return declared_tags(tp, TYPE_FIELD)


def declared_tags(tp: Any, field: str) -> tuple[Any, ...]:
    """Return the values of a class's field, if that is a Literal or a Struct's tag."""
    fields = json_fields(tp) or {}
    return _tags(fields.get(field))


def unknown_class_fix(tag: Any) -> str:
    """Return the advice for a record whose tag is the name of no class."""
    if isinstance(tag, str) and tag:
        declaration = f"__stored_name__ = {tag!r:.100}"
    else:
        declaration = f"the field `type: Literal[{tag!r:.100}]`"
    return f"If it is a class, add it to a union, or if it was renamed, give it {declaration}"


def unknown_type_fix(tag: Any) -> str:
    """Return the advice for a union that meets an unknown `type`, which may also be an ordinary field."""
    return (
        "A newer version of your program may have written it, and then this one needs an upgrade, or a fallback: "
        "kafkalite.json(..., unknown=). "
        f"{unknown_class_fix(tag)}. If `type` was a field of the topic's first class, keep that field, and give each "
        "class a Literal field such as `kind`"
    )


def _union_metadata(tp: Any) -> list[Any]:
    """Return the metadata of a union and of its nested unions, which no member has."""
    tp, metadata = unwrap(tp)
    if not is_union(tp):
        return []
    return metadata + [annotation for part in get_args(tp) for annotation in _union_metadata(part)]


def _tags(info: Any) -> tuple[Any, ...]:
    """Return the values of a field whose type is a Literal of strings or integers. Other types have none."""
    if isinstance(info, inspect.Metadata):
        info = info.type
    if isinstance(info, inspect.LiteralType) and set(map(type, info.values)) <= {str, int}:
        return tuple(info.values)
    return ()


def _named_member(tp: Any, fields: Mapping[str, Any]) -> UnionMember:
    """Return a class as a member of a union on `type`. Its tags are those of its own field, or else its name."""
    if tags := _tags(fields.get(TYPE_FIELD)):
        return UnionMember(tp, tags, True)
    if TYPE_FIELD in fields:
        raise TypeError(
            f"{type_name(tp)} has its own field `type`, where the class name would be stored: make it a Literal, "
            "or give each class another Literal field with its own value"
        )
    if is_typed_dict(class_of(tp)):
        raise TypeError(f"a {type_name(tp)} is a plain dict at run time: give it a Literal field named `type`")
    return UnionMember(tp, (stored_name(tp),), False)


def _clash(union_members: list[UnionMember]) -> str | None:
    """Describe two members that have the same tag or the same class."""
    for index, member in enumerate(union_members):
        for other in union_members[:index]:
            if class_of(member.tp) is class_of(other.tp):
                return f"{other.tp} and {member.tp} are the same class at run time"
            if shared := set(member.tags) & set(other.tags):
                return f"{other.tp} and {member.tp} would both have the type {shared.pop()!r}"
    return None


def _omits_defaults(value: Any) -> bool:
    return msgspec.Struct in type(value).__mro__ and value.__struct_config__.omit_defaults


_Variant = tuple[Codec, bytes]
"""The codec of one class of a union, and the prefix with its tag, which is empty if the class writes the tag itself."""

split_fields: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
"""Splits a JSON object into its fields, without decoding their values."""


def _tag_prefix(field: str, tag: Any) -> bytes:
    """Return the start of a JSON object that has a tag and more fields: `{"type":"Paid",`."""
    return msgspec.json.encode({field: tag})[:-1] + b","


def _union_codec(union: TaggedUnion, is_sorted: bool) -> Codec:
    """Write `{"type":"Paid",` before the fields of a class that has no discriminator, and remove it for reading."""
    by_tag: dict[Any, _Variant] = {}
    by_class: dict[type, _Variant] = {}
    adds_tags = not all(member.is_declared for member in union.members)
    for member in union.members:
        codec = make_codec(member.tp, True, is_sorted)
        if member.is_declared and adds_tags and not is_sorted:
            # A reader of one of the other classes sees only a tag at the start. Keys must keep their bytes.
            codec = codec._replace(encode=partial(_encode_tag_first, codec.encode))
        prefix = b"" if member.is_declared else _tag_prefix(union.field, member.tags[0])
        variant = codec, prefix
        by_class[class_of(member.tp)] = variant
        by_tag |= dict.fromkeys(member.tags, variant)

    def variant_of_tag(tag: Any) -> _Variant:
        if tag not in by_tag:
            problem = f"Invalid value {tag!r}, expected one of {list(by_tag)} - at `$.{union.field}`"
            if not adds_tags:
                raise ValueError(problem)
            raise ValueError(f"{problem}. {unknown_type_fix(tag)}")
        return by_tag[tag]

    return Codec(_union_encoder(union.field, by_class, variant_of_tag), _union_decoder(union.field, variant_of_tag))


def _encode_tag_first(encode: Callable[[Any], bytes], value: Any) -> bytes:
    """Encode a value whose class declares the field `type`, and move that field to the start."""
    data = encode(value)
    if data.startswith(TAG_START) or not data.startswith(b"{"):
        return data
    fields = split_fields(data)
    if TYPE_FIELD not in fields:  # The Struct omits defaults, so the union adds the tag.
        return data
    return msgspec.json.encode({TYPE_FIELD: fields[TYPE_FIELD], **fields})


def _union_encoder(
    field: str, by_class: dict[type, _Variant], variant_of_tag: Callable[[Any], _Variant]
) -> Callable[[Any], bytes]:
    """Return the function that writes a value of a union as a JSON object with the discriminator `field`."""

    def inherited_variant(value: Any) -> _Variant:
        """Find the variant for a value of a subclass, of a generic class, or of a TypedDict."""
        base = next((cls for cls in type(value).__mro__ if cls in by_class), None)
        if base is not None:
            return by_class[base]
        generics = [cls for cls in by_class if generic_of(cls) in type(value).__mro__]
        if len(generics) > 1:
            raise ValueError(f"its type arguments are unknown: create it as {' or '.join(map(type_name, generics))}")
        if generics:
            return by_class[generics[0]]
        return variant_of_tag(value.get(field))

    def encode(value: Any) -> bytes:
        codec, prefix = by_class.get(type(value)) or inherited_variant(value)
        data = codec.encode(value)
        if not data.startswith(b"{"):
            raise ValueError(f"it is not written as a JSON object, so it cannot have a `{field}` field")

        # A Struct that omits defaults may have left out its own discriminator.
        if not prefix and _omits_defaults(value) and field not in split_fields(data):
            name = value.__struct_fields__[value.__struct_encode_fields__.index(field)]
            prefix = _tag_prefix(field, getattr(value, name))

        if not prefix:
            return data
        if data == b"{}":
            return prefix[:-1] + b"}"
        return prefix + data[1:]

    return encode


def _union_decoder(field: str, variant_of_tag: Callable[[Any], _Variant]) -> Callable[[bytes], Any]:
    """Return the function that decodes an object as the class that its discriminator `field` selects.

    A tag that the union added is removed first, because the class does not have that field.
    """
    only_tag = msgspec.defstruct("Tagged", [("tag", str | int)], rename={"tag": field})
    peek: Any = msgspec.json.Decoder(only_tag).decode

    def decode(data: bytes) -> Any:
        codec, prefix = variant_of_tag(peek(data).tag)
        if not prefix:
            return codec.decode(data)
        if data.startswith(prefix):
            return codec.decode(b"{" + data[len(prefix) :])
        other_fields = {name: raw for name, raw in split_fields(data).items() if name != field}
        return codec.decode(msgspec.json.encode(other_fields))

    return decode
