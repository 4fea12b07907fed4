"""Reads the records of a topic whose type has grown from one class to a union.

    value=Trip             {"km":8.0}                    untagged
    value=Trip | Refund    {"type":"Trip","km":8.0}      tagged

Such a topic has both kinds of records, and during a deploy it has both kinds of readers. `UntaggedReader` lets a union
read the first kind, and `TaggedReader` lets a single class read the second. They inspect the classes only when they
meet such a record.

A tag has the same bytes as an ordinary first field named `type`, and a class can have any name. So a reader refuses
every unknown `type` at the start of a record, unless the user has named its class in `untagged`.
"""

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec

from kafkalite.formats.serde import codecs
from kafkalite.formats.serde.base import type_name
from kafkalite.formats.serde.codecs import TAG_START
from kafkalite.formats.serde.hints import class_of, is_typed_class, members
from kafkalite.runtime import interrupts

_TAG_END: Final = TAG_START + b"\xff"
"""Sorts after every record that starts with a tag, because UTF-8 never has this byte."""


class _Candidate(NamedTuple):
    """A class that an untagged record may have."""

    member: codecs.UnionMember
    field_names: set[str]
    declared_types: tuple[Any, ...]
    decode: Callable[[bytes], Any]

    @property
    def has_ordinary_type(self) -> bool:
        """Whether the class has a field named `type` that is not a discriminator."""
        return codecs.TYPE_FIELD in self.field_names and not self.declared_types


class UntaggedReader:
    """Decodes the records from before a union had its discriminator.

    Their class is the one that an earlier union has stored, or else `untagged`, or else the only one that fits.
    """

    def __init__(self, tp: Any, untagged: Any) -> None:
        self._tp = tp
        self._untagged = untagged
        """The class that the topic began with, if the user has named it in `kafkalite.json`."""

    @cached_property
    def _union(self) -> codecs.TaggedUnion | None:
        classes = list(filter(is_typed_class, members(self._tp)))
        return codecs.tagged_union(self._tp) or codecs.declared_union(classes)

    @cached_property
    def _candidates(self) -> list[_Candidate]:
        assert self._union is not None
        return [
            _Candidate(
                member,
                readable_names(member.tp),
                codecs.declared_types(member.tp),
                codecs.make_codec(member.tp, True, False).decode,
            )
            for member in self._union.members
        ]

    def untagged_fields(self, data: bytes) -> dict[str, msgspec.Raw] | None:
        """Return the fields of a record if it is a JSON object without the union's tag."""
        try:
            fields = codecs.split_fields(data)
        except msgspec.MsgspecError, ValueError, RecursionError:
            return None
        if self._union is None:
            return None
        if self._union.field not in fields:
            return fields

        # Classes that have gained a Literal `type` store it where their names were.
        if self._union.field == codecs.TYPE_FIELD:
            tag = _type_of(fields)
            named = self._named_by(tag)
            if named is not None and tag not in named.member.tags:
                return fields
        return None

    def decode(self, data: bytes, fields: dict[str, msgspec.Raw]) -> Any:
        """Decode an untagged record. Raises `ValueError` unless its class is certain."""
        first = next(
            (candidate for candidate in self._candidates if class_of(candidate.member.tp) is self._untagged), None
        )
        possible_firsts = self._candidates if first is None else [first]
        type_owners = [candidate for candidate in possible_firsts if candidate.has_ordinary_type]
        tag = _type_of(fields)
        named = self._named_by(tag)

        # Unless the topic's first class has written `type` as an ordinary field, an earlier union has.
        if not type_owners:
            if named is not None:
                return self._decode_named(named, data, fields)
            is_declared = any(tag in candidate.declared_types for candidate in self._candidates)
            if data.startswith(TAG_START) and not is_declared:
                raise ValueError(f"{_ambiguous_type(tag)}. {codecs.unknown_type_fix(tag)}")
        if first is not None:
            return self._decode_as(first, data, fields)
        return self._decode_only_fit(data, fields, named)

    def _named_by(self, tag: str) -> _Candidate | None:
        """Return the class for which a union writes, or once wrote, this value of `type`."""
        named = [candidate for candidate in self._candidates if tag in candidate.declared_types]
        if not named:
            named = [candidate for candidate in self._candidates if tag == codecs.stored_name(candidate.member.tp)]
        return named[0] if len(named) == 1 else None

    def _decode_named(self, candidate: _Candidate, data: bytes, fields: dict[str, msgspec.Raw]) -> Any:
        """Decode a record whose `type` names this class. That field is removed unless the class reads it."""
        if _type_of(fields) not in candidate.declared_types and not candidate.has_ordinary_type:
            fields = {name: raw for name, raw in fields.items() if name != codecs.TYPE_FIELD}
            data = msgspec.json.encode(fields)
        return self._decode_as(candidate, data, fields)

    def _decode_only_fit(self, data: bytes, fields: dict[str, msgspec.Raw], named: _Candidate | None) -> Any:
        """Decode a record as the only class that it fits, or raise `ValueError`.

        `named` is the class that the record's `type` names, if any. It is tried even if it lacks some of the fields.
        """
        assert self._union is not None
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
            if missing_names and candidate is not named and not _keeps_extra_fields(tp):
                problems.append(f"{type_name(tp)} has no field {min(missing_names)!r:.60}")
                continue
            decode = self._decode_named if candidate is named else self._decode_as
            try:
                fits.append((tp, decode(candidate, data, fields)))
            except Exception as error:  # noqa: BLE001  (__post_init__ may raise anything)
                interrupts.reraise()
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
        """Decode a record as this class. If that fails and the class declares a tag, try again with the tag added."""
        assert self._union is not None
        try:
            return candidate.decode(data)
        except Exception:
            interrupts.reraise()
            if not candidate.member.is_declared:
                raise
        # The class may have gained a discriminator without a default, which a TypedDict cannot have.
        return candidate.decode(msgspec.json.encode({self._union.field: candidate.member.tags[0], **fields}))


class TaggedReader:
    """Checks the tags that a union wrote, for a single class, which would otherwise ignore them as unknown fields."""

    def __init__(self, tp: Any, untagged: Any) -> None:
        self._tp = tp
        self._reads_all = untagged is not None

    @cached_property
    def _ignores_tags(self) -> bool:
        return codecs.json_fields(self._tp) is not None and codecs.TYPE_FIELD not in readable_names(self._tp)

    def may_have_tags(self, datas: Sequence[Any]) -> bool:
        """Return False if no record needs `without_tag`. Raises `TypeError` for a null.

        The records of one class start alike, so comparing them is much faster than `startswith` on each.
        """
        return max(datas, default=b"") >= TAG_START and min(datas) < _TAG_END and self._ignores_tags

    def without_tag(self, data: bytes) -> bytes:
        """Remove the class's own tag from a record. Raises `ValueError` for what may be the tag of another class."""
        if not data.startswith(TAG_START) or not self._ignores_tags:
            return data
        fields = codecs.split_fields(data)
        tag = msgspec.json.decode(fields.pop(codecs.TYPE_FIELD), type=str)
        if tag == codecs.stored_name(self._tp):
            return msgspec.json.encode(fields)
        if self._reads_all:
            return data
        name = type_name(self._tp)
        raise ValueError(
            f"{_ambiguous_type(tag)}. If it is a field, read all records as {name} with "
            f"kafkalite.json({name}, untagged={name}). {codecs.unknown_class_fix(tag)}"
        )


def _ambiguous_type(tag: str) -> str:
    return f"it is ambiguous: it was written as the class {tag!r:.100}, or `type` is an ordinary field"


def _type_of(fields: dict[str, msgspec.Raw]) -> str:
    """Return the `type` of a record, or an empty string if that is missing or is not valid text."""
    try:
        return msgspec.json.decode(fields[codecs.TYPE_FIELD], type=str)
    except KeyError, msgspec.MsgspecError, ValueError:
        return ""


def _keeps_extra_fields(tp: Any) -> bool:
    """Return whether a class is a Pydantic model that can have written any field."""
    return bool(getattr(class_of(tp), "model_config", {}).get("extra") == "allow")


def readable_names(tp: Any) -> set[str]:
    """Return the names in JSON that a class reads. Pydantic accepts several for a field."""
    names = set(codecs.json_fields(tp) or ())
    for name, field in getattr(class_of(tp), "__pydantic_fields__", {}).items():
        names.add(name)
        alias = field.validation_alias or name
        for choice in getattr(alias, "choices", [alias]):
            names.add(choice if isinstance(choice, str) else choice.path[0])
    return names
