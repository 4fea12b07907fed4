"""The formats that a topic records in its settings `key_format` and `value_format`.

    format    written by                                       as text, in the commands and the console
    bytes     raw bytes and custom serdes: nothing is known    the bytes
    str       str                                              the text
    int       int                                              decimal digits
    uuid      UUID                                             the text
    json      classes, unions, dict, list, json(…), JSON       the JSON
    msgpack   MSGPACK                                          JSON

Raw bytes are never checked, and a setting can change, so a reader must expect records of any other format too.
"""

# ruff: noqa: PLC0415  (msgspec and uuid are slow to import)

from typing import Any, Final, Literal, cast

from kafkalite.errors import DeserializationError, SerializationError, TopicSettingsError
from kafkalite.formats.serde.base import BatchSerde, brief
from kafkalite.formats.serde.plain import BytesSerde, IntSerde, StrSerde, UuidSerde
from kafkalite.formats.serde.spec import OptionalSerde, resolve
from kafkalite.formats.serde.typed import JSON, MSGPACK, TypedSerde

Part = Literal["key", "value"]

RAW: Final = "bytes"
BINARY_FORMATS: Final = ("int", "msgpack")
"""The formats whose bytes differ from their text."""

_PLAIN_FORMATS: Final[dict[type, str]] = {StrSerde: "str", IntSerde: "int", UuidSerde: "uuid"}
_TYPES: Final[dict[str, Any]] = {RAW: None, "str": str, "int": int, "json": JSON, "msgpack": MSGPACK}
_EXPECTED_TEXT: Final = {
    "str": "UTF-8 text",
    "int": "an integer of at most 64 bits",
    "uuid": "a UUID",
    "json": "JSON other than null",
    "msgpack": "JSON other than null",
}


class SerializedSerde(BytesSerde[bytes | None]):
    """Writes the bytes that another serde has produced, and has the format of that one."""

    __slots__ = ("inner",)

    def __init__(self, inner: BatchSerde[Any]) -> None:
        super().__init__(is_identity=True)
        self.inner = inner


def format_of(serde: BatchSerde[Any]) -> str:
    """Return the format that a serde writes."""
    if isinstance(serde, OptionalSerde | SerializedSerde):
        return format_of(serde.inner)
    if isinstance(serde, TypedSerde):
        return serde.format
    return _PLAIN_FORMATS.get(type(serde), RAW)


def serde_of(format_name: str) -> BatchSerde[Any]:
    """Return the serde that reads all records of a format."""
    if format_name == "uuid":
        from uuid import UUID

        return UuidSerde(UUID)
    return resolve(_TYPES[format_name])


def accepts(recorded: str, written: str) -> bool:
    """Return whether a topic with one format accepts keys or values of another."""
    return recorded == written or RAW in (recorded, written)


def check_format(topic: str, part: Part, recorded: str, written: str) -> None:
    """Raise `TopicSettingsError` unless the topic accepts this format."""
    if not accepts(recorded, written):
        raise TopicSettingsError(
            f"topic {topic!r} has {part}_format={recorded!r}, so its readers could not decode a {part} in the format "
            f"{written!r}: write {recorded!r} by opening the topic with the matching {part}= type, or use another "
            f"topic. topic.alter({part}_format={written!r}) allows the write, but does not convert the stored records"
        )


def check_lookup(topic: str, recorded: str, searched: str) -> None:
    """Raise `TopicSettingsError` unless a key in this format can be looked up or deleted in the topic."""
    if not accepts(recorded, searched):
        raise TopicSettingsError(
            f"topic {topic!r} has key_format={recorded!r}, so a key in the format {searched!r} would not match its "
            "records: open the topic with the matching key= type, or without key= to pass the stored bytes"
        )


def from_text(topic: str, part: Part, format_name: str, text: bytes) -> bytes:
    """Return the key or value that a user has typed, as the topic stores it. Raises `SerializationError`."""
    try:
        return _encode_text(part, format_name, text)
    except (ValueError, DeserializationError, SerializationError) as error:
        raise SerializationError(
            f"topic {topic!r} has {part}_format={format_name!r}, but the {part} is {brief(text)}: pass "
            f"{_EXPECTED_TEXT[format_name]}, or allow any {part} with topic.alter({part}_format={RAW!r})"
        ) from error


def _encode_text(part: Part, format_name: str, text: bytes) -> bytes:
    """Convert typed text to the bytes of a format, and raise if it is not valid. `from_text` words the error."""
    match format_name:
        case "int":
            return IntSerde().serialize(int(text))
        case "uuid":
            return str(serde_of("uuid").deserialize(text)).encode()
        case "msgpack":
            return cast("bytes", MSGPACK.serialize(JSON.deserialize(text)))
        case "str":
            text.decode()  # only validates
        case "json":
            JSON.deserialize(text)  # only validates: encoding it again could round its numbers
            if part == "key":
                import msgspec

                # Keys are compared as bytes, and the serdes write no spaces.
                return msgspec.json.format(text, indent=-1)
    return text
