"""Serdes: the types that a topic's `key=` and `value=` accept, and their conversion to and from bytes.

- `base`: `Serde` (implemented by users), `BatchSerde` (called by the engine), and the shared errors.
- `plain`: bytes, str, int and UUID.
- `typed`: JSON and MessagePack. On first use it imports `codecs` (msgspec, Pydantic, unions) and `validation`.
- `evolution`: reading a topic whose type has grown from one class to a union.
- `recorded`: the formats that a topic records, and their text in the commands and the console.
- `hints`: what kind of type an annotation is.
- `spec`: `resolve`, which turns the user's argument into a serde; optional values; the wrapper for custom serdes.

Importing this package does not import msgspec.
"""

from kafkalite.formats.serde.base import BatchSerde, Serde, serialize_column
from kafkalite.formats.serde.spec import optional, resolve, resolve_key
from kafkalite.formats.serde.typed import JSON, MSGPACK, json

__all__ = ["JSON", "MSGPACK", "BatchSerde", "Serde", "json", "optional", "resolve", "resolve_key", "serialize_column"]
