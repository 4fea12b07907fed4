"""The checksums of the format.

`batch_digest` is the 64-bit digest of a record batch from its attributes on, where Kafka's own CRC starts too. So base
offset and leader epoch can be assigned later, without rereading the records. The header's fields are the seed:
the payload, which may be large and is in a buffer of its own, is hashed once and never copied.
"""

from collections.abc import Iterable
from typing import Final

import xxhash

from kafkalite.runtime.extras import Extra

hash64 = xxhash.xxh3_64_intdigest
MASK32: Final = 0xFFFF_FFFF


def hash_parts(parts: Iterable[bytes]) -> int:
    """Return `hash64` of the concatenated parts."""
    state = xxhash.xxh3_64()
    for part in parts:
        state.update(part)
    return state.intdigest()


def batch_digest(fields: bytes, payload: bytes | memoryview) -> int:
    """Return the 64-bit digest of a batch: XXH3 of the payload, seeded with XXH3 of the 40 header bytes before it."""
    return hash64(payload, hash64(fields))


def crc32c(fields: bytes, payload: bytes | memoryview) -> int:
    """Kafka's CRC-32C of a magic-2 batch, attributes to end; needs the `wire` extra."""
    with Extra("support for Kafka clients", "wire", "crc32c"):
        import crc32c as library  # noqa: PLC0415  (an extra, needed for Kafka's own batches only)
    return library.crc32c(payload, library.crc32c(fields))
