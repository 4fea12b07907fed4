"""A request of Kafka's protocol and its response: versions, headers, and both as bytes.

A message on the wire is its size (int32), a header and a body. A flexible version has a flexible header too. There are
two exceptions. A client asks for ApiVersions before it knows any version, so that response's header is always the old
one. And the client id in a request's header is always written in the fixed form: see `request_header`.
"""

from struct import Struct as Layout
from typing import Any, Final, NamedTuple

from kafkalite.errors import InvalidRequestError
from kafkalite.formats.codec.decoder import MAX_ITEMS
from kafkalite.formats.codec.fields import NEWEST, Struct
from kafkalite.formats.codec.message import Chunk, encode, fill_counting

API_VERSIONS: Final = 18
NEVER: Final = NEWEST + 1
"""The first flexible version of an API that has none."""
HEAD: Final = Layout(">ii")
"""Size and correlation id. In a flexible header tagged fields follow, of which there are none."""
CORRELATION_ID_SIZE: Final = 4


class Api(NamedTuple):
    """One API of the protocol: a request and its response."""

    key: int
    request: type[Struct]
    response: type[Struct]
    first: int
    last: int
    """The first and the last version that kafkalite speaks."""
    flexible: int
    """The first flexible version."""

    def has_version(self, version: int) -> bool:
        """Return whether kafkalite speaks this version."""
        return self.first <= version <= self.last

    def decode_request(self, frame: bytes | memoryview, at: int, version: int) -> Any:
        """Return the body of a request, after its header; raises `InvalidRequestError` if it is malformed."""
        return self.decode_counting(frame, at, version, MAX_ITEMS)[0]

    def decode_counting(self, frame: bytes | memoryview, at: int, version: int, max_items: int) -> tuple[Any, int]:
        """Like `decode_request`, for at most `max_items` array items and tagged fields. Also returns their number."""
        assert self.has_version(version), f"{self.request.__name__} has no version {version}"
        request = object.__new__(self.request)
        try:
            _, items = fill_counting(request, (self.request, version, version >= self.flexible), frame, at, max_items)
        except ValueError as error:
            raise invalid(f"{self.request.__name__} {version}", frame, error) from error
        return request, items

    def encode_response(self, response: Struct, version: int, correlation_id: int) -> list[Chunk]:
        """Encode a whole response, including its size prefix."""
        assert type(response) is self.response, (
            f"{type(response).__name__} is not the response to {self.request.__name__}"
        )
        is_flexible = version >= self.flexible
        no_tagged_fields = b"\0" if is_flexible and self.key != API_VERSIONS else b""
        chunks = encode(response, version, is_flexible=is_flexible)
        size = CORRELATION_ID_SIZE + len(no_tagged_fields) + sum(map(len, chunks))
        chunks[0] = HEAD.pack(size, correlation_id) + no_tagged_fields + chunks[0]
        return chunks


def invalid(what: str, frame: bytes | memoryview, error: ValueError) -> InvalidRequestError:
    """Return the error for a malformed request. It omits the bytes, which may contain a password."""
    return InvalidRequestError(
        f"the {what} of a request of {len(frame)} bytes cannot be read: {error}. Check that the client speaks Kafka's "
        "protocol"
    )
