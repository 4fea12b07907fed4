"""Finds the fields of JSON objects that a class ignores, so that `append_table` can refuse to lose them.

A class's list of fields does not answer that, because of aliases, unions and `upcast`. So each object is compared with
what would be stored for it.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from kafkalite.errors import DeserializationError
from kafkalite.formats.serde.typed import JSON, TypedSerde

_MARKER: Final = {"kafkalite": ["marker"]}
"""A value that no field has. A class that reads a field refuses it, or returns something else than before."""


def dropped_fields(serde: TypedSerde[Any], documents: Sequence[bytes], values: Sequence[Any]) -> list[str]:
    """Return the names, such as `origin` or `plane.seats`, of the fields that are not null and that `serde` ignores.

    `values` are the `documents` as `serde` has read them.
    """
    if serde.tp is dict:
        return []

    is_ignored: dict[tuple[type, str], bool] = {}  # by the class of the value, and the name of the field
    for document, value, stored_document in zip(documents, values, serde.serialize_many(values), strict=True):
        if stored_document == document:
            continue

        given = JSON.deserialize(document)
        stored = JSON.deserialize(stored_document)
        for name, parent, field in _missing_fields(given, stored, prefix=""):
            if (type(value), name) in is_ignored:
                continue

            # A missing field may still have been read: it may be stored under another name, or omitted as a default.
            original = parent[field]
            parent[field] = _MARKER
            is_ignored[type(value), name] = _is_read_as(serde, given, value)
            parent[field] = original

    names = [name for (_, name), ignored in is_ignored.items() if ignored]
    return list(dict.fromkeys(names))


def _missing_fields(given: Any, stored: Any, prefix: str) -> Iterator[tuple[str, dict[str, Any], str]]:
    """Yield the full name, the object and the key of each field that has a value in `given`, and is not in `stored`."""
    if given == stored:
        return

    if isinstance(given, list) and isinstance(stored, list):
        for given_element, stored_element in zip(given, stored, strict=False):
            yield from _missing_fields(given_element, stored_element, prefix)
    elif isinstance(given, dict) and isinstance(stored, dict):
        for field, part in given.items():
            if field not in stored and part is not None:
                yield prefix + field, given, field
            elif isinstance(part, dict | list):
                yield from _missing_fields(part, stored[field], f"{prefix}{field}.")


def _is_read_as(serde: TypedSerde[Any], fields: Any, value: Any) -> bool:
    try:
        changed_value = serde.deserialize(JSON.serialize(fields))
    except DeserializationError:
        return False
    return bool(changed_value == value)
