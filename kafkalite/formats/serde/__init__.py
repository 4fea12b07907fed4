"""Serdes: the types that a topic's `key=` and `value=` accept, and their conversion to and from bytes.

Importing this package does not import msgspec. In all modules, `tp` is a type as a user annotates it.

Modules:

    base         `Serde`, which users implement, `BatchSerde`, and the shared errors
    spec         turns the user's argument into a serde
    recorded     the formats that a topic records, and their text in the commands and the console
    plain        bytes, str, int and UUID

    typed            JSON and MessagePack
    hints            what kind of type an annotation is
    codecs           converts one type, with msgspec or Pydantic
    validation       the checks before a write
    evolution        reads a topic whose type has grown from one class to a union
    upcasting        converts old events, and recognizes those of unknown types
    missing_fields   the advice for a record that lacks a field

Terms:

    *discriminator*   The JSON field that tells the classes of a union apart.
    *tag*             A value of the discriminator.

From `formats` this package borrows raw and format, and from Pydantic, model.
"""

from kafkalite.formats.serde.base import BatchSerde, Serde, SerializedColumn, serialize_column
from kafkalite.formats.serde.spec import optional, resolve, resolve_key
from kafkalite.formats.serde.typed import JSON, MSGPACK, json

__all__ = [
    "JSON",
    "MSGPACK",
    "BatchSerde",
    "Serde",
    "SerializedColumn",
    "json",
    "optional",
    "resolve",
    "resolve_key",
    "serialize_column",
]
