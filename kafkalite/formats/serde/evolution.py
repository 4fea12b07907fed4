"""Reads the records of a topic whose type has grown from one class to a union.

    value=Trip             {"km":8.0}                    untagged
    value=Trip | Refund    {"type":"Trip","km":8.0}      tagged

Such a topic has both kinds of records, and during a deploy it has both kinds of readers. `UntaggedReader` lets a union
read the first kind, and `TaggedReader` lets a single class read the second. They inspect the classes only when they
meet such a record.
"""

import re
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from kafkalite.formats.serde import codecs
from kafkalite.formats.serde.base import type_name
from kafkalite.formats.serde.hints import class_of, is_typed_class, members

TAG_START: Final = b'{"type":"'
"""How a union starts the record of a class that has no discriminator of its own."""
_TAG_END: Final = TAG_START + b"\xff"
"""Sorts after every such record, because UTF-8 never has this byte."""
_CLASS_NAME: Final = re.compile(r"(?![A-Z_]{2,}$)_*[A-Z]\w*(\[.*\])?")
"""A capitalized name, but not a constant such as "BUY"."""

_split_fields: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class _Candidate(NamedTuple):
    """A class that an untagged record may have."""

    member: codecs.UnionMember
    field_names: set[str]
    decode: Callable[[bytes], Any]


class UntaggedReader:
    """Decodes the records of a union that have no tag: as the class `untagged`, or else as the only one that fits."""

    def __init__(self, tp: Any, untagged: Any) -> None:
        self._tp = tp
        self._untagged = untagged

    @cached_property
    def _union(self) -> codecs.TaggedUnion | None:
        classes = list(filter(is_typed_class, members(self._tp)))
        return codecs.tagged_union(self._tp) or codecs.declared_union(classes)

    @cached_property
    def _candidates(self) -> list[_Candidate]:
        assert self._union is not None
        return [
            _Candidate(member, _field_names(member.tp), codecs.make_codec(member.tp, True, False).decode)
            for member in self._union.members
        ]

    def untagged_fields(self, data: bytes) -> dict[str, msgspec.Raw] | None:
        """Return the fields of a record if it is a JSON object without the union's tag."""
        try:
            fields = _split_fields(data)
        except (msgspec.MsgspecError, ValueError, RecursionError):
            return None
        if self._union is None or self._union.field in fields:
            return None
        return fields

    def decode(self, data: bytes, fields: dict[str, msgspec.Raw]) -> Any:
        """Decode an untagged record. Raises `ValueError` unless its class is certain."""
        assert self._union is not None
        for candidate in self._candidates:
            if class_of(candidate.member.tp) is self._untagged:
                return self._decode_as(candidate, data, fields)

        # Decoding ignores unknown fields, so a class with few fields would accept the records of all others. Only a
        # field that no class has counts as one that was removed.
        known_names: set[str] = set()
        for candidate in self._candidates:
            known_names |= candidate.field_names.intersection(fields)
        required_names = known_names or set(fields)

        fits: list[tuple[Any, Any]] = []
        problems = []
        for candidate in self._candidates:
            tp = candidate.member.tp
            missing_names = required_names - candidate.field_names
            if missing_names and not _keeps_extra_fields(tp):
                problems.append(f"{type_name(tp)} has no field {min(missing_names)!r:.60}")
                continue
            try:
                fits.append((tp, self._decode_as(candidate, data, fields)))
            except Exception as error:  # noqa: BLE001  (__post_init__ may raise anything)
                problems.append(f"{type_name(tp)}: {codecs.explain(error)}")
        if len(fits) == 1:
            return fits[0][1]

        if fits:
            outcome = "is ambiguous: it fits " + " and ".join(type_name(tp) for tp, _ in fits)
            example = fits[0][0]
        else:
            outcome = f"fits no class ({'; '.join(problems)})"
            example = self._candidates[0].member.tp
        raise ValueError(
            f"it has no field `{self._union.field}`, and {outcome}. Name the class that the topic began with, as in "
            f"kafkalite.json({type_name(self._tp)}, untagged={type_name(example)})"
        )

    def _decode_as(self, candidate: _Candidate, data: bytes, fields: dict[str, msgspec.Raw]) -> Any:
        assert self._union is not None
        try:
            return candidate.decode(data)
        except Exception:
            if not candidate.member.is_declared:
                raise
        # The class may have gained a discriminator without a default, which a TypedDict cannot have.
        return candidate.decode(msgspec.json.encode({self._union.field: candidate.member.tags[0], **fields}))


class TaggedReader:
    """Checks the tags that a union wrote, for a single class, which would otherwise ignore them as unknown fields."""

    def __init__(self, tp: Any) -> None:
        self._tp = tp

    @cached_property
    def _ignores_tags(self) -> bool:
        return codecs.json_fields(self._tp) is not None and codecs.TYPE_FIELD not in _field_names(self._tp)

    def may_have_tags(self, datas: Sequence[Any]) -> bool:
        """Return False if no record needs `without_tag`. Raises `TypeError` for a null.

        The records of one class start alike, so comparing them is much faster than `startswith` on each.
        """
        return max(datas, default=b"") >= TAG_START and min(datas) < _TAG_END and self._ignores_tags

    def without_tag(self, data: bytes) -> bytes:
        """Remove the class's own tag from a record. Raises `ValueError` for the tag of another class."""
        if not data.startswith(TAG_START) or not self._ignores_tags:
            return data
        fields = _split_fields(data)
        tag = msgspec.json.decode(fields.pop(codecs.TYPE_FIELD), type=str)
        if tag == codecs.stored_name(self._tp):
            return msgspec.json.encode(fields)
        if not _CLASS_NAME.fullmatch(tag):  # an ordinary field of another program, as in {"type":"click"}
            return data
        raise ValueError(
            f"it was written as the class {tag!r:.100}. {codecs.unknown_class_fix(tag)}. To read all records as "
            f"{type_name(self._tp)}, give it the field `type: str`"
        )


def _keeps_extra_fields(tp: Any) -> bool:
    """Return whether a class is a Pydantic model that can have written any field."""
    return bool(getattr(class_of(tp), "model_config", {}).get("extra") == "allow")


def _field_names(tp: Any) -> set[str]:
    """Return the names in JSON that a class reads. Pydantic accepts several for a field."""
    names = set(codecs.json_fields(tp) or ())
    for name, field in getattr(class_of(tp), "__pydantic_fields__", {}).items():
        names.add(name)
        alias = field.validation_alias or name
        for choice in getattr(alias, "choices", [alias]):
            names.add(choice if isinstance(choice, str) else choice.path[0])
    return names
