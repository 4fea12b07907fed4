"""Reads the events of other releases of an application: `upcast=` and `unknown=` of `kafkalite.json`.

    stored bytes -> upcast -> the classes -> a value
                                  | no class has the event's tag
                                  +--------> unknown(tag, fields)

`upcast` comes first, so it can give an event the tag of another class.
"""

from collections.abc import Callable
from typing import Any, Final, Self

import msgspec

from kafkalite.errors import text_of
from kafkalite.formats.serde import codecs, evolution
from kafkalite.formats.serde.codecs import TAG_START, TYPE_FIELD
from kafkalite.formats.serde.hints import class_of, is_typed_class, members, unwrap
from kafkalite.runtime import interrupts


class _StoredFloat(float):
    """A number that is written back with its stored digits, which a `Decimal` field may need."""

    __slots__ = ("text",)
    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number.text = text
        return number


def _parse_float(text: str) -> float:
    number = float(text)
    return number if repr(number) == text else _StoredFloat(text)


def _encode_stored_float(value: Any) -> msgspec.Raw:
    if isinstance(value, _StoredFloat):
        return msgspec.Raw(value.text)
    raise TypeError(f"{type(value).__name__} is not JSON")


_parse: Final = msgspec.json.Decoder(float_hook=_parse_float).decode
_encode: Final = msgspec.json.Encoder(enc_hook=_encode_stored_float).encode


def upcast_json(upcast: Callable[[Any], Any], data: bytes) -> bytes:
    """Return a stored event as the user's function converts it. Raises `ValueError` if either is not valid JSON."""
    stored = _parse(data)
    try:
        event = upcast(stored)
    except Exception as error:
        interrupts.reraise()
        raise ValueError(f"upcast= raised {type(error).__name__}: {text_of(error)}") from error
    if event is None:
        raise ValueError("upcast= returned None: return the event, also if it needs no change")

    if data.startswith(TAG_START) and isinstance(event, dict) and TYPE_FIELD in event:
        # The reader of a single class sees only a tag at the start.
        event = {TYPE_FIELD: event[TYPE_FIELD], **event}
    try:
        return _encode(event)
    except TypeError as error:
        raise ValueError(f"upcast= must return plain JSON, but {error}") from error


class UnknownTypes:
    """Recognizes the events whose tag belongs to none of a type's classes."""

    def __init__(self, tp: Any, untagged: Any) -> None:
        """Raise `TypeError` if the records of this type have no tags."""
        classes = list(filter(is_typed_class, members(tp)))
        self._discriminator = _discriminator(tp, classes)
        self._known_tags: dict[str, set[Any]] = {}
        """The tags of the classes, by field. The first of these fields that a record has decides."""
        if self._discriminator is not None:
            self._known_tags[self._discriminator] = {
                tag for cls in classes for tag in codecs.declared_tags(cls, self._discriminator)
            }

        # Whatever the discriminator is now, an earlier or later union may store the names of its classes in `type`.
        reads_all = len(classes) == 1 and untagged is not None
        if classes and not reads_all and not any(map(_has_ordinary_type, classes)):
            names = self._known_tags.setdefault(TYPE_FIELD, set())
            for cls in classes:
                names.update([codecs.stored_name(cls), *codecs.declared_types(cls)])
        if not self._known_tags:
            raise TypeError("its records have no field that names their class, so remove unknown=")

    def split(self, data: bytes) -> tuple[Any, dict[str, Any]] | None:
        """Return the tag and the other fields of an event of an unknown type, or `None` for any other record."""
        try:
            fields = msgspec.json.decode(data, type=dict[str, Any])
        except msgspec.MsgspecError, ValueError, RecursionError:
            return None

        field = next((name for name in self._known_tags if name in fields), None)
        if field is None:
            return None
        is_tag = field == self._discriminator or data.startswith(TAG_START)
        tag = fields.pop(field)
        if is_tag and type(tag) in (str, int) and tag not in self._known_tags[field]:
            return tag, fields
        return None


def _discriminator(tp: Any, classes: list[Any]) -> str | None:
    """Return the field that tells these classes apart. A single class has one only if it is a tag or named `type`."""
    if not classes:
        return None
    union = codecs.tagged_union(tp)
    if union is not None:
        return union.field

    _, metadata = unwrap(tp)
    declared = [getattr(annotation, "discriminator", None) for annotation in metadata]
    declared.append(getattr(getattr(class_of(classes[0]), "__struct_config__", None), "tag_field", None))
    for field in declared:
        if isinstance(field, str) and codecs.declared_tags(classes[0], field):
            return field

    union = codecs.declared_union(classes)
    if union is not None and (len(classes) > 1 or union.field == TYPE_FIELD):
        return union.field
    return None


def _has_ordinary_type(cls: Any) -> bool:
    return TYPE_FIELD in evolution.readable_names(cls) and not codecs.declared_types(cls)
