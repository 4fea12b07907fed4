"""The advice for a record that lacks a field of its class.

A new field needs a default. A renamed field must not get one, because every old record would then be read with the
default instead of its stored value. A stored field that the class lacks is the sign of a rename.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from kafkalite.formats.serde import codecs, evolution
from kafkalite.formats.serde.hints import class_of, is_typed_class, walk

_MISSING: Final = re.compile(r"Object missing required field `([^`]*)`|Field required")
"""The words of msgspec, or of Pydantic, which has the field's name at the end of its path."""
_PATH: Final = re.compile(r" - at `\$([^`]*)`")
_STEP: Final = re.compile(r"\.([^.\[]+)|\[(\d+|\.\.\.)\]")


def with_advice(reason: str, tp: Any, data: bytes) -> str:
    """Add the fix to the reason for a failed read, if msgspec or Pydantic has reported a missing field."""
    missing = _MISSING.match(reason)
    if missing is None:
        return reason

    # The error of a model in a field has two paths, the inner one first.
    path = "".join(reversed(_PATH.findall(reason)))
    steps = [name or index for name, index in _STEP.findall(path)]
    field = missing[1]
    if field is None:
        field = steps.pop() if steps else ""

    try:
        event = msgspec.json.decode(data)
    except msgspec.MsgspecError, ValueError, RecursionError:  # decoding has stopped before the malformed part
        return reason
    unread_names: set[str] = set()
    for stored in _objects_at(event, steps):
        if field not in stored:
            unread_names |= _unread_names(tp, stored, field)

    if not unread_names:
        return f"{reason}. If the field is new, give it a default, which older records get"
    shown = ", ".join(f"`{name}`" for name in sorted(unread_names))
    return (
        f"{reason}. The record has {shown:.200}, which the class lacks. If `{field}` was renamed, move the stored "
        "value to it in a function that you pass as kafkalite.json(..., upcast=). If it is new, set it there"
    )


def _objects_at(event: Any, steps: list[str]) -> list[dict[str, Any]]:
    """Return the JSON objects that a path may mean. A step that leads nowhere is a tag that Pydantic has added."""
    nodes = [event]
    for step in steps:
        children = [child for node in nodes for child in _children(node, step)]
        if children:
            nodes = children
    return [node for node in nodes if isinstance(node, dict)]


def _children(node: Any, step: str) -> list[Any]:
    if isinstance(node, list) and step.isdecimal():
        return node[int(step) : int(step) + 1]
    if not isinstance(node, dict):
        return []
    if step == "...":  # msgspec does not name the key of a dict
        return list(node.values())
    return [node[step]] if step in node else []


def _unread_names(tp: Any, stored: dict[str, Any], field: str) -> set[str]:
    """Return the fields of a stored object that its class lacks. That is a class within `tp` that has `field`."""
    owners = [cls for cls in _classes_in(tp, []) if field in evolution.readable_names(cls)]
    tagged_owners = [cls for cls in owners if _has_tag_of(stored, cls)]

    names: set[str] = set()
    for cls in tagged_owners or owners:
        names |= stored.keys() - evolution.readable_names(cls)
        if stored.get(codecs.TYPE_FIELD) == codecs.stored_name(cls):
            names.discard(codecs.TYPE_FIELD)
    return names


def _classes_in(tp: Any, seen: list[Any]) -> Iterator[Any]:
    """Yield the classes of a type and of their fields, at any depth. `walk` alone does not enter Pydantic's models."""
    for cls in filter(is_typed_class, walk(tp, seen, into_classes=True)):
        yield cls
        for field in getattr(class_of(cls), "__pydantic_fields__", {}).values():
            yield from _classes_in(field.annotation, seen)


def _has_tag_of(stored: dict[str, Any], cls: Any) -> bool:
    if stored.get(codecs.TYPE_FIELD) == codecs.stored_name(cls):
        return True
    return any(
        stored[name] in codecs.declared_tags(cls, name) for name in stored.keys() & evolution.readable_names(cls)
    )
