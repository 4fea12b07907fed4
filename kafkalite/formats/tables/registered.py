"""Converts values in Confluent's wire format to JSON. The offset and size of each field, in bytes:

    0  1  always 0
    1  4  the id of the schema
    5     the value, in Avro or JSON

The schemas are in the topic `_schemas` of the same store (see `registry.subjects`).
"""

import json
from collections.abc import Callable, Iterator
from io import BytesIO
from typing import Any, Final

import msgspec

from kafkalite.errors import DeserializationError, UnknownTopicError, UnsupportedError, missing_extra
from kafkalite.formats.tables.readers import StoreReader, offset_ranges, read_ranges

TOPIC: Final = "_schemas"
HEADER_SIZE: Final = 5

_encode: Final = msgspec.json.Encoder(enc_hook=str).encode
_decode: Final = msgspec.json.Decoder().decode


def is_registered(data: bytes | None) -> bool:
    """Return whether a value has the header of the wire format. Text never starts with a zero byte."""
    return data is not None and len(data) > HEADER_SIZE and data[0] == 0


class Schemas:
    """The schemas of a store. The topic is read when a value needs a schema that is not cached."""

    def __init__(self, store: StoreReader) -> None:
        self._store = store
        self._end = 0
        self._by_id: dict[int, Any] = {}
        self._by_version: dict[tuple[str, int], Any] = {}
        self._readers: dict[int, Callable[[bytes], bytes]] = {}

    def to_json(self, data: bytes | None) -> bytes | None:
        """Return a value as JSON, or unchanged if it has no schema id. Raises `DeserializationError`."""
        if data is None or not is_registered(data):
            return data
        schema_id = int.from_bytes(data[1:HEADER_SIZE], "big")
        read = self._readers.get(schema_id) or self._readers.setdefault(schema_id, self._reader(schema_id))
        return read(data[HEADER_SIZE:])

    def _reader(self, schema_id: int) -> Callable[[bytes], bytes]:
        """Return a function that converts a value without its header to JSON."""
        if schema_id not in self._by_id:
            self._catch_up()
        registered = self._by_id.get(schema_id)
        if registered is None:
            raise DeserializationError(f"the value names schema {schema_id}, which is not in the topic {TOPIC!r}")
        kind = registered.get("schemaType", "AVRO")
        if kind == "JSON":
            return bytes
        if kind != "AVRO":
            raise DeserializationError(f"schema {schema_id} is of type {kind}: only AVRO and JSON can be read")
        try:
            import fastavro  # noqa: PLC0415  (it needs the extra)
        except ModuleNotFoundError as error:
            raise UnsupportedError(missing_extra("decoding Avro", "registry", error)) from error
        names: dict[str, Any] = {}
        for reference in self._referenced(registered):
            fastavro.parse_schema(json.loads(reference["schema"]), names)
        schema = fastavro.parse_schema(json.loads(registered["schema"]), names)
        return lambda data: _encode(fastavro.schemaless_reader(BytesIO(data), schema, None))

    def _referenced(self, schema: Any) -> Iterator[Any]:
        """Yield the schemas that a schema refers to, dependencies first."""
        for one in schema.get("references") or ():
            registered = self._by_version[one["subject"], one["version"]]
            yield from self._referenced(registered)
            yield registered

    def _catch_up(self) -> None:
        """Read the schemas that were registered since the last call."""
        try:
            topic = self._store.topic(TOPIC, create=False)
        except UnknownTopicError:
            return
        offsets = offset_ranges(topic)[0]
        for batch in read_ranges(topic, {0: range(max(offsets.start, self._end), offsets.stop)}):
            for key, value in zip(batch.keys, batch.values, strict=True):
                if value is not None and _decode(key or b"{}").get("keytype") == "SCHEMA":
                    schema = _decode(value)
                    self._by_id[schema["id"]] = self._by_version[schema["subject"], schema["version"]] = schema
        self._end = offsets.stop
