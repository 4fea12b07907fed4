"""Random messages of Kafka's protocol, generated from the declarations of their fields with fixed seeds."""

import random
import struct
from collections.abc import Iterator
from typing import Any, Final

from kafkalite.formats.codec.fields import Array, Blob, Chunks, FieldSpec, Fixed, Struct, Table, Text, fields_of

MESSAGES_PER_VERSION: Final = 2


def random_value(rng: random.Random, kind: Any, version: int) -> Any:
    """Return a value of a field's type. Between the lengths 126 and 127, a compact length grows to two bytes."""
    match kind:
        case Fixed(code):
            return random_fixed(rng, code)
        case Text():
            return rng.choice(["", "orders", "größe", "x" * 126, "x" * 127, "é" * 200])
        case Blob() | Chunks():
            raw = rng.randbytes(rng.choice([0, 1, 126, 127, 20_000]))
            return (memoryview(raw),) if isinstance(kind, Chunks) else raw
        case Array(element_type):
            max_count = 130 if isinstance(element_type, Fixed) else 3
            count = rng.choice([0, 1, 2, max_count])
            return tuple(random_value(rng, element_type, version) for _ in range(count))
        case Table(key, value):
            count = rng.randrange(3)
            return {random_value(rng, key, version): random_value(rng, value, version) for _ in range(count)}
    return kind(**random_fields(rng, kind, version))


def random_fields(rng: random.Random, kind: type[Struct], version: int) -> dict[str, Any]:
    """Return values for the fields that this version has, by name."""
    fields = [field for field in fields_of(kind) if version in field.versions]
    return {field.name: random_field(rng, field, version) for field in fields}


def random_fixed(rng: random.Random, code: str) -> Any:
    """Return a value for a format code of `struct`."""
    if code == "?":
        return rng.random() < 0.5
    if code == "d":
        return rng.random()
    if code == "H":
        return rng.randrange(2**16)
    if code == "16s":
        return rng.randbytes(16)

    # The other codes are signed integers. They get a value of any magnitude, from -1 up.
    bits = rng.randrange(8 * struct.calcsize(code))
    return rng.randrange(2**bits) - rng.randrange(2)


def random_field(rng: random.Random, field: FieldSpec, version: int) -> Any:
    if version in field.nullable and rng.random() < 0.3:
        return None
    if field.tag is not None and rng.random() < 0.3:
        return field.default

    # Tests compare the messages with the library kio, which knows only Kafka's error codes, and turns times into dates.
    if field.name.endswith("error_code"):
        return rng.randrange(-1, 80)
    if "time" in field.name and field.type == Fixed("q"):
        return rng.randrange(-1, 2**45)
    return random_value(rng, field.type, version)


def generated[S: Struct](kind: type[S], version: int) -> Iterator[S]:
    """Return messages of this kind, with values for all fields of the version."""
    rng = random.Random(f"{kind.__name__} {version}")
    return (random_value(rng, kind, version) for _ in range(MESSAGES_PER_VERSION))
