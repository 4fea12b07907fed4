"""Decodes keys and values in Confluent's wire format. The offset and size of each field, in bytes:

    0  1  always 0
    1  4  the id of the schema, from 1
    5     the data, in Avro or JSON

The schemas are in the topic `_schemas` of the same store (see `registry.subjects`).
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from io import BytesIO
from typing import Any, Final

import msgspec

from kafkalite.errors import DeserializationError, UnknownTopicError, UnsupportedError, missing_extra
from kafkalite.formats.tables.readers import StoreReader, offset_ranges, read_ranges

TOPIC: Final = "_schemas"
HEADER_SIZE: Final = 5

_encode: Final = msgspec.json.Encoder(enc_hook=str).encode
_decode: Final = msgspec.json.Decoder().decode


class UnreadableError(DeserializationError):
    """The data may be valid, but its schema is missing or has an unsupported type."""


@dataclass(frozen=True, eq=False)
class Schema:
    """A registered schema."""

    root: Any
    names: dict[str, Any]
    """For Avro, the named types. For JSON Schema, the referenced documents."""
    read_avro: Callable[[bytes], Any] | None
    """Decodes data without its header."""

    @property
    def is_avro(self) -> bool:
        """Whether the data is Avro, not JSON."""
        return self.read_avro is not None


def is_registered(data: bytes | None) -> bool:
    """Return whether data has the header of the wire format. Text never starts with a zero byte."""
    return data is not None and len(data) >= HEADER_SIZE and data[0] == 0 and _schema_id(data) != 0


def _schema_id(data: bytes) -> int:
    return int.from_bytes(data[1:HEADER_SIZE], "big")


class Schemas:
    """The schemas of a store. The topic is read when data needs a schema that is not cached."""

    def __init__(self, store: StoreReader) -> None:
        self._store = store
        self._end = 0
        self._is_current = False
        self._by_id: dict[int, Any] = {}
        self._by_version: dict[tuple[str, int], Any] = {}
        self._subjects: set[str] = set()
        self._key_ids: set[int] = set()
        self._parsed: dict[int, Schema] = {}

    def expire(self) -> None:
        """Allow one more read of the topic, so that a chunk of records with unknown ids costs only one."""
        self._is_current = False

    def to_json(self, data: bytes | None) -> bytes | None:
        """Return a value as JSON, or unchanged if it has no schema id. Raises `DeserializationError`."""
        if data is None or not is_registered(data):
            return data
        self.expire()
        read = self.schema_of(data).read_avro
        return data[HEADER_SIZE:] if read is None else _encode(read(data[HEADER_SIZE:]))

    def is_key(self, topic: str, data: bytes) -> bool:
        """Return whether a key with the header is in the wire format, and not just binary, such as an integer."""
        if _schema_id(data) not in self._key_ids:
            self._catch_up()
        return _schema_id(data) in self._key_ids or f"{topic}-key" in self._subjects

    def schema_of(self, data: bytes) -> Schema:
        """Return the schema that the header names. Raises `UnreadableError`."""
        schema_id = _schema_id(data)
        return self._parsed.get(schema_id) or self._parsed.setdefault(schema_id, self._parse(schema_id))

    def _parse(self, schema_id: int) -> Schema:
        if schema_id not in self._by_id:
            self._catch_up()
        registered = self._by_id.get(schema_id)
        if registered is None:
            raise UnreadableError(f"it names schema {schema_id}, which is not in the topic {TOPIC!r}")
        kind, root = registered.get("schemaType", "AVRO"), registered["schema"]
        if kind not in ("AVRO", "JSON"):
            raise UnreadableError(f"schema {schema_id} is of type {kind}: only AVRO and JSON can be read")
        referenced = {name: json.loads(one["schema"]) for name, one in self._referenced(registered)}
        if kind == "JSON":
            return Schema(json.loads(root), referenced, None)
        try:
            import fastavro  # noqa: PLC0415  (it needs the extra)
        except ModuleNotFoundError as error:
            raise UnsupportedError(missing_extra("decoding Avro", "registry", error)) from error
        names: dict[str, Any] = {}
        for reference in referenced.values():
            fastavro.parse_schema(reference, names)
        parsed = fastavro.parse_schema(json.loads(root), names)
        # fastavro keeps the named types only in a record, and a record with one field has the encoding of that field.
        wrapper: dict[str, Any] = {"type": "record", "name": "", "fields": [{"name": "root", "type": parsed}]}
        wrapper |= {"__fastavro_parsed": True, "__named_schemas": names}

        def read(data: bytes) -> Any:
            stream = BytesIO(data)
            record: Any = fastavro.schemaless_reader(stream, wrapper, None)
            if stream.tell() != len(data):
                raise DeserializationError(f"it has {len(data) - stream.tell()} more bytes than schema {schema_id}")
            return record["root"]

        return Schema(parsed, names, read)

    def _referenced(self, schema: Any) -> Iterator[tuple[str, Any]]:
        """Yield the schemas that a schema refers to, with their names, dependencies first."""
        for one in schema.get("references") or ():
            registered = self._by_version.get((one["subject"], one["version"]))
            if registered is None:
                raise UnreadableError(f"its schema refers to {one['subject']!r}, which is not in the topic {TOPIC!r}")
            yield from self._referenced(registered)
            yield one["name"], registered

    def _catch_up(self) -> None:
        """Read the schemas that were registered since the last call."""
        if self._is_current:
            return
        self._is_current = True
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
                    self._subjects.add(schema["subject"])
                    if not schema["subject"].endswith("-value"):
                        self._key_ids.add(schema["id"])
        self._end = offsets.stop
