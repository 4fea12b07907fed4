"""Values for messages of Kafka's protocol, made from their tables: the same ones in each run."""

import random
import struct
from collections.abc import Iterator
from typing import Any, Final, TypeVar

from kafkalite.formats.codec.fields import Array, Blob, Chunks, FieldSpec, Fixed, Struct, Table, Text, fields_of

VALUES_OF_EACH: Final = 2
S = TypeVar("S", bound=Struct)


def some(rng: random.Random, kind: Any, version: int) -> Any:
    """A value of this type."""
    match kind:
        case Fixed(code):
            return some_fixed(rng, code)
        case Text():
            return rng.choice(["", "orders", "größe", "x" * 126, "x" * 127, "é" * 200])
        case Blob() | Chunks():
            raw = rng.randbytes(rng.choice([0, 1, 126, 127, 20_000]))
            return (memoryview(raw),) if isinstance(kind, Chunks) else raw
        case Array(item):
            count = rng.choice([0, 1, 2, 130 if isinstance(item, Fixed) else 3])
            return tuple(some(rng, item, version) for _ in range(count))
        case Table(key, value):
            return {some(rng, key, version): some(rng, value, version) for _ in range(rng.randrange(3))}
    return kind(**some_fields(rng, kind, version))


def some_fields(rng: random.Random, kind: type[Struct], version: int) -> dict[str, Any]:
    """Values for the fields that this version has."""
    present = [field for field in fields_of(kind) if version in field.versions]
    return {field.name: some_field(rng, field, version) for field in present}


def some_fixed(rng: random.Random, code: str) -> Any:
    if code == "?":
        return rng.random() < 0.5
    if code == "d":
        return rng.random()
    if code == "H":
        return rng.randrange(2**16)
    if code == "16s":
        return rng.randbytes(16)
    return rng.randrange(2 ** rng.randrange(8 * struct.calcsize(code))) - rng.randrange(2)


def some_field(rng: random.Random, field: FieldSpec, version: int) -> Any:
    if version in field.nullable and rng.random() < 0.3:
        return None
    if field.tag is not None and rng.random() < 0.3:
        return field.default
    if field.name.endswith("error_code"):
        return rng.randrange(-1, 80)  # kio knows only Kafka's own
    if "time" in field.name and field.type == Fixed("q"):
        return rng.randrange(-1, 2**45)  # kio makes dates of them
    return some(rng, field.type, version)


def generated(kind: type[S], version: int) -> Iterator[S]:
    """Messages of this kind, filled with what the version can hold."""
    rng = random.Random(f"{kind.__name__} {version}")
    return (some(rng, kind, version) for _ in range(VALUES_OF_EACH))
