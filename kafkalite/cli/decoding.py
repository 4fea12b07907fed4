"""Converts between stored keys and values and their text, by a topic's formats or a registered schema."""

import re
from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import kafkalite
from kafkalite.cli.options import get_topic
from kafkalite.cli.output import print_message
from kafkalite.cli.record_format import RawRecord
from kafkalite.errors import DeserializationError
from kafkalite.formats.serde import MSGPACK, recorded
from kafkalite.formats.serde.base import failed_read
from kafkalite.formats.serde.plain import IntSerde

if TYPE_CHECKING:
    from kafkalite.formats.tables.registered import Schemas

_ASKS_FOR_BYTES: Final = {"key": r"%K|%k\{(hex|base64|int)", "value": r"%V|%v\{(hex|base64|int)"}


def stored_key(topic: kafkalite.Topic[Any, Any], text: str) -> bytes:
    """Return the key that `--key` names. Raises `SerializationError`."""
    key_format, _ = topic.formats
    return recorded.from_text(topic.name, "key", key_format, text.encode(errors="surrogateescape"))


def readable(format_name: str, data: bytes | None) -> bytes | None:
    """Return the text of a key or value, or its bytes if it does not have this format."""
    if data is None:
        return None
    try:
        return _to_text(format_name, data)
    except DeserializationError:
        return data


def _to_text(format_name: str, data: bytes) -> bytes:
    """Return a stored key or value as text. Raises `DeserializationError`."""
    if format_name == "int":
        return b"%d" % IntSerde().deserialize(data)
    if format_name != "msgpack":
        return data

    from kafkalite.formats.decoded import to_json  # noqa: PLC0415  (msgspec is slow to import)

    value = MSGPACK.deserialize(data)
    try:
        return to_json(value)
    except (TypeError, ValueError, RecursionError) as error:  # such as a map whose keys are arrays
        raise failed_read(data, "JSON", error) from error


class Decoder:
    """Converts keys and values to JSON. What cannot be decoded stays as it is, with one warning."""

    def __init__(self, store: kafkalite.Store, topics: Sequence[str], template: str) -> None:
        self._topics = {name: get_topic(store, name) for name in topics}
        self._formats: dict[str, str] = {}
        self._store = store
        self._parts = [part for part, pattern in _ASKS_FOR_BYTES.items() if not re.search(pattern, template)]
        self._has_warned = False

    @cached_property
    def _schemas(self) -> "Schemas":
        from kafkalite.formats.tables.registered import Schemas  # noqa: PLC0415  (slow to import)

        return Schemas(self._store)

    def start_batch(self, records: Sequence[RawRecord]) -> bool:
        """Return whether any key or value of a batch has a binary format, or may have a schema id."""
        if not records or not self._needs_decoding(records):
            return False
        self._schemas.expire()
        return True

    def _needs_decoding(self, records: Sequence[RawRecord]) -> bool:
        key_format, value_format = self._topics[records[0].topic].formats
        self._formats = {"key": key_format, "value": value_format}
        if key_format in recorded.BINARY_FORMATS or value_format in recorded.BINARY_FORMATS:
            return True

        # A schema id follows a zero byte.
        if isinstance(records, kafkalite.RecordBatch):
            items = [*records.keys, *records.values]
        else:
            items = [data for record in records for data in (record.key, record.value)]
        smallest = min(filter(None, items), default=b"\1")
        return smallest[0] == 0

    def decode(self, record: RawRecord) -> dict[str, Any]:
        """Return the JSON of the record's `key` and `value`, for those that have a binary format or a schema."""
        decoded: dict[str, Any] = {}
        for part in self._parts:
            data = getattr(record, part)
            format_error = None
            if data is not None and self._formats[part] in recorded.BINARY_FORMATS:
                try:
                    decoded[part] = _to_text(self._formats[part], data)
                    continue
                except DeserializationError as error:
                    format_error = error

            try:
                text = self._schemas.to_json(data, record.topic if part == "key" else None)
            except kafkalite.KafkaliteError as error:
                # Data without a schema id is probably just binary, such as an integer, and needs no warning.
                if self._schemas.has_schema_id(data):
                    self._warn(record, part, error)
            else:
                if text is not data:
                    decoded[part] = text
            if format_error is not None and part not in decoded:
                self._warn(record, part, format_error)
        return decoded

    def _warn(self, record: RawRecord, part: str, error: Exception) -> None:
        if not self._has_warned:
            self._has_warned = True
            print_message(
                f"Warning: the {part} in topic {record.topic!r}, partition {record.partition}, offset {record.offset} "
                f"cannot be decoded: {error}. Such records are printed as they are stored."
            )
