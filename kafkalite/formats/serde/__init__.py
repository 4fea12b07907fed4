"""Types to bytes and back: what `key=` and `value=` of a topic may be.

base.py    `Serde` (users may write one), `BatchSerde` (what the engine calls), the errors of serdes plain.py   bytes,
str, int typed.py   JSON and MessagePack by msgspec, imported when first used spec.py    `resolve`: turns what the user
gives into a serde; optional values; wraps a user's serde

Importing this does not import msgspec.
"""

from kafkalite.formats.serde.base import BatchSerde, Serde
from kafkalite.formats.serde.spec import optional, resolve, resolve_key
from kafkalite.formats.serde.typed import JSON, MSGPACK, json

__all__ = ["JSON", "MSGPACK", "BatchSerde", "Serde", "json", "optional", "resolve", "resolve_key"]
