"""The header of a request. It determines how to decode the rest, so it is read first."""

from struct import Struct as Layout
from typing import Final

from kafkalite.formats.codec.fields import FixedString, Int16, Int32, Struct
from kafkalite.formats.codec.message import fill_counting
from kafkalite.network.protocol.api import invalid
from kafkalite.network.protocol.apis import APIS

KEY_AND_VERSION: Final = Layout(">hh")
MAX_TAGGED_FIELDS: Final = 100
"""Kafka defines none for the header."""


class RequestHeader(Struct):
    """The header of a request."""

    api_key: Int16
    api_version: Int16
    correlation_id: Int32
    client_id: FixedString | None = None


def decode_header(frame: bytes | memoryview) -> tuple[RequestHeader, int]:
    """Return the header of a request (without the size in front), and the position of the body.

    An API or a version that is not in `APIS` must be rejected by the caller: the header says which request to answer.
    Raises `InvalidRequestError` for bytes that are not a valid header.
    """
    is_flexible = False
    if len(frame) >= KEY_AND_VERSION.size:
        key, version = KEY_AND_VERSION.unpack_from(frame)
        is_flexible = key in APIS and version >= APIS[key].flexible

    header = object.__new__(RequestHeader)
    try:
        body_start, _ = fill_counting(header, (RequestHeader, 0, is_flexible), frame, 0, MAX_TAGGED_FIELDS)
    except ValueError as error:
        raise invalid("header", frame, error) from error
    return header, body_start
