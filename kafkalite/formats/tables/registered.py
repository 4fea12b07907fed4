"""Decodes keys and values in Confluent's wire format. The offset and size of each field, in bytes:

    0  1  always 0
    1  4  the id of the schema, from 1
    5     the data, in Avro, JSON or Protobuf (see `formats.protobuf.values`)

The schemas are in the topic `_schemas` of the same store (see `registry.subjects`).
"""

import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from typing import Any, Final, Literal

import msgspec

from kafkalite.errors import (
    DeserializationError,
    StorePermissionError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.formats import decoded
from kafkalite.formats.tables.readers import MAX_OFFSET, RawBatch, StoreReader, offset_ranges
from kafkalite.runtime import interrupts
from kafkalite.runtime.extras import Extra

TOPIC: Final = "_schemas"
HEADER_SIZE: Final = 5


class UnreadableError(DeserializationError):
    """The data may be valid, but its schema is missing or has an unsupported type."""


@dataclass(frozen=True, eq=False)
class Schema:
    """A registered schema. For Protobuf, one message type of it."""

    format: Literal["AVRO", "JSON", "PROTOBUF"]
    root: Any
    names: dict[str, Any]
    """For Avro, the named types. For JSON Schema, the referenced documents."""
    read: Callable[[bytes], Any] | None
    """Decodes data without its header, unless it is JSON."""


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
        """Whether the topic was read since the last call of `expire`."""
        self._by_id: dict[int, Any] = {}
        self._by_version: dict[tuple[str, int], Any] = {}
        self._subjects: set[str] = set()
        self._key_ids: set[int] = set()
        """The schemas that keys may use: those with a subject that does not end in `-value`."""
        self._parsed: dict[int, Callable[[bytes], Schema] | str] = {}
        """By id, a function that returns the schema of some data, or why the schema is invalid."""

    def expire(self) -> None:
        """Allow one more read of the topic, so that a chunk of records with unknown ids costs only one."""
        self._is_current = False

    def to_json(self, data: bytes | None, key_of: str | None = None) -> bytes | None:
        """Return a value as JSON, or unchanged if it has no schema id. For a key, `key_of` is the topic's name.

        Raises:
            DeserializationError: The data does not match its schema, or the schema is missing.
            UnsupportedError: The extra `registry` is not installed.
        """
        if data is None or not is_registered(data):
            return data
        if key_of is not None and not self.is_key(key_of, data):
            return data

        read = self.schema_of(data).read
        content = data[HEADER_SIZE:]
        try:
            if read is None:  # it is JSON already
                return msgspec.json.format(content, indent=-1)
            return decoded.to_json(read(content))
        except Exception as error:  # each format has its own errors
            interrupts.reraise()
            raise DeserializationError(str(error) or type(error).__name__) from error

    def has_schema_id(self, data: bytes) -> bool:
        """Return whether the id in the header is known."""
        return _schema_id(data) in self._by_id

    def is_key(self, topic: str, data: bytes) -> bool:
        """Return whether a key with the header is in the wire format, and not just binary, such as an integer."""
        if _schema_id(data) not in self._key_ids:
            self._catch_up()
        return _schema_id(data) in self._key_ids or f"{topic}-key" in self._subjects

    def may_have_keys(self) -> bool:
        """Return whether any key of the store may be in the wire format. Then a key's text does not give its bytes."""
        self.expire()
        try:
            self._catch_up()
        except StorePermissionError:
            return True
        return bool(self._key_ids)

    def schema_of(self, data: bytes) -> Schema:
        """Return the schema that the header names. Raises `DeserializationError`, which may be `UnreadableError`."""
        schema_id = _schema_id(data)
        parsed = self._parsed.get(schema_id)
        if parsed is None:
            parsed = self._parsed.setdefault(schema_id, self._parse(schema_id))
        if isinstance(parsed, str):
            raise UnreadableError(parsed)
        return parsed(data)

    def _parse(self, schema_id: int) -> Callable[[bytes], Schema] | str:
        """Return the entry of `_parsed` for an id. A failure that may be temporary is raised, so it is not cached."""
        if schema_id not in self._by_id:
            self._catch_up()
        registered = self._by_id.get(schema_id)
        if registered is None:
            raise UnreadableError(f"it names schema {schema_id}, which is not in the topic {TOPIC!r}")
        kind = registered.get("schemaType") or "AVRO"
        if kind not in _PARSERS:
            return f"schema {schema_id} is of type {kind}: only {', '.join(_PARSERS)} can be read"

        referenced: dict[tuple[str, str, int], Any] = {}
        try:
            self._collect(registered, referenced)
            dependencies = [(name, schema) for (name, _, _), schema in referenced.items()]
            if kind not in _PACKAGES:
                return _PARSERS[kind](registered, dependencies)
            with Extra(f"decoding {kind.title()}", "registry", *_PACKAGES[kind]):
                return _PARSERS[kind](registered, dependencies)
        except UnreadableError, UnsupportedError, OSError, MemoryError:  # these may be temporary
            raise
        except Exception as error:  # noqa: BLE001  (each parser has its own errors)
            return f"schema {schema_id} is not valid: {error}"

    def _collect(self, schema: Any, referenced: dict[tuple[str, str, int], Any]) -> None:
        """Add the schemas that a schema refers to, by name, subject and version, dependencies first."""
        for listed in schema.get("references") or ():
            reference = listed["name"], listed["subject"], listed["version"]
            _, subject, version = reference
            if (subject, version) not in self._by_version:
                raise UnreadableError(f"its schema refers to {subject!r}, which is not in the topic {TOPIC!r}")
            if reference not in referenced:
                referenced[reference] = self._by_version[subject, version]
                self._collect(referenced[reference], referenced)
                referenced[reference] = referenced.pop(reference)  # moves it after its own dependencies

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
        start = max(offsets.start, self._end)
        batches: Iterable[RawBatch] = ()
        if start < offsets.stop:
            # An explicit end keeps this from becoming a precondition of the program's transaction.
            batches = topic.batches(0, start=start, until=MAX_OFFSET)
        for batch in batches:
            for key, value in zip(batch.keys, batch.values, strict=True):
                is_schema = (decoded.entry(TOPIC, key, key, dict) or {}).get("keytype") == "SCHEMA"
                if is_schema and value and decoded.entry(TOPIC, key, value, decoded.Registered):
                    self._add(json.loads(value))
        self._end = offsets.stop

    def _add(self, schema: Any) -> None:
        subject = schema["subject"]
        self._by_id[schema["id"]] = schema
        self._by_version[subject, schema["version"]] = schema
        self._subjects.add(subject)
        if not subject.endswith("-value"):
            self._key_ids.add(schema["id"])


def _parse_json(registered: Any, referenced: list[tuple[str, Any]]) -> Callable[[bytes], Schema]:
    documents = {name: json.loads(dependency["schema"]) for name, dependency in referenced}
    schema = Schema("JSON", json.loads(registered["schema"]), documents, None)
    return lambda _: schema


def _parse_avro(registered: Any, referenced: list[tuple[str, Any]]) -> Callable[[bytes], Schema]:
    from kafkalite.formats import avro  # noqa: PLC0415  (it needs the extra)

    root, names = avro.parse(registered["schema"], (dependency["schema"] for _, dependency in referenced))
    schema = Schema("AVRO", root, names, avro.reader(root, names))
    return lambda _: schema


def _parse_protobuf(registered: Any, referenced: list[tuple[str, Any]]) -> Callable[[bytes], Schema]:
    """Return a function that finds the message type of some data, by the indexes after its header."""
    from kafkalite.formats.protobuf import descriptors, values  # noqa: PLC0415  (they need the extra)

    sources = tuple(descriptors.source_of(*dependency) for dependency in referenced)
    loaded = descriptors.load(descriptors.source_of("", registered).schema, sources)

    @cache
    def schema_at(path: tuple[int, ...]) -> Schema:
        descriptor = values.message_at(loaded, path)
        return Schema("PROTOBUF", descriptor, {}, values.reader(descriptor))

    return lambda data: schema_at(values.read_path(data, HEADER_SIZE)[0])


_PACKAGES: Final = {"AVRO": ["fastavro"], "PROTOBUF": ["protobuf", "grpcio-tools", "googleapis-common-protos"]}
_PARSERS: Final = {"AVRO": _parse_avro, "JSON": _parse_json, "PROTOBUF": _parse_protobuf}
