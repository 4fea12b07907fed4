"""A client of Kafka's protocol for tests, which can send any request in any version."""

import socket
from struct import Struct as Layout
from types import TracebackType
from typing import Any, Self

from kafkalite.formats.codec.fields import Struct
from kafkalite.formats.codec.message import decode, encode
from kafkalite.formats.records import envelope, kafka_v2
from kafkalite.formats.records.checksum import crc32c
from kafkalite.network.protocol.api import API_VERSIONS, Api
from kafkalite.network.protocol.request_header import RequestHeader
from kafkalite.system import clock

TIMEOUT_S = 60.0
SIZE = Layout(">i")
CORRELATION_ID_BYTES = 4


def batch_bytes(fields: bytes, payload: bytes | memoryview) -> bytes:
    """Return a v2 batch as a Kafka client sends it. `fields` is the part of its header after the checksum."""
    base_offset = 0
    leader_epoch = -1
    length = envelope.LENGTH_OVERHEAD + len(payload)
    prefix = envelope.PREFIX.pack(base_offset, length, leader_epoch, envelope.MAGIC_V2, crc32c(fields, payload))
    return prefix + fields + payload


def one_record_batch(
    key: bytes | None, value: bytes | None, producer: tuple[int, int], sequence: int, *, is_transactional: bool
) -> bytes:
    """Return one record as a Kafka client sends it. `producer` is the client's producer id and epoch."""
    payload = kafka_v2.pack([value], [key])
    now = clock.now_ms()
    attributes = envelope.TRANSACTIONAL if is_transactional else 0
    last_offset_delta = 0
    record_count = 1
    fields = envelope.FIELDS.pack(attributes, last_offset_delta, now, now, *producer, sequence, record_count)
    return batch_bytes(fields, payload)


class WireClient:
    """One connection to a server."""

    def __init__(self, host: str, port: int, client_id: str = "test") -> None:
        self._client_id = client_id
        self._correlation_id = 0
        self.socket = socket.create_connection((host, port), TIMEOUT_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.socket.close()

    def call(self, api: Api, request: Struct, version: int | None = None) -> Any:
        """Send a request, in the newest version if none is given, and return the response."""
        self.send(api, request, version)
        return self.receive(api, version)

    def send(self, api: Api, request: Struct, version: int | None = None) -> None:
        """Send a request without waiting for its response."""
        self.socket.sendall(self.encoded(api, request, version))

    def encoded(self, api: Api, request: Struct, version: int | None = None) -> bytes:
        """Return the bytes of a request, preceded by its size. It gets the next correlation id."""
        version = api.last if version is None else version
        self._correlation_id += 1
        header = RequestHeader(
            api_key=api.key, api_version=version, correlation_id=self._correlation_id, client_id=self._client_id
        )

        is_flexible = version >= api.flexible
        parts = [*encode(header, 0, is_flexible=is_flexible), *encode(request, version, is_flexible=is_flexible)]
        message = b"".join(parts)
        return SIZE.pack(len(message)) + message

    def receive(self, api: Api, version: int | None = None) -> Any:
        """Return the next response, which must belong to this API and version."""
        version = api.last if version is None else version
        frame = self.receive_frame()

        is_flexible = version >= api.flexible
        header_size = CORRELATION_ID_BYTES
        if is_flexible and api.key != API_VERSIONS:
            # A flexible header ends with its number of tagged fields, which is 0. ApiVersions never has such a header.
            header_size += 1

        response, end = decode(api.response, frame, header_size, version, is_flexible=is_flexible)
        assert end == len(frame), f"{len(frame) - end} bytes after the response"
        return response

    def receive_frame(self) -> bytes:
        """Return the next response as bytes, without its size."""
        (size,) = SIZE.unpack(self.receive_bytes(SIZE.size))
        return self.receive_bytes(size)

    def receive_bytes(self, size: int) -> bytes:
        """Return exactly `size` bytes, or raise `ConnectionResetError` if the server closes the connection first."""
        received = bytearray()
        while len(received) < size:
            piece = self.socket.recv(size - len(received))
            if not piece:
                raise ConnectionResetError(f"the server closed the connection after {len(received)} of {size} bytes")
            received += piece
        return bytes(received)
