"""A client of Kafka's protocol for tests: any request in any version, and the bytes of one."""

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


def one_record_batch(
    key: bytes | None, value: bytes | None, producer: tuple[int, int], sequence: int, *, is_transactional: bool
) -> bytes:
    """One record as a Kafka client sends it. `producer` is its id and epoch."""
    payload, now = kafka_v2.pack([value], [key]), clock.now_ms()
    fields = envelope.FIELDS.pack(envelope.TRANSACTIONAL * is_transactional, 0, now, now, *producer, sequence, 1)
    length = envelope.LENGTH_OVERHEAD + len(payload)
    return envelope.PREFIX.pack(0, length, -1, envelope.MAGIC_V2, crc32c(fields, payload)) + fields + payload


class WireClient:
    """One connection to a server."""

    def __init__(self, host: str, port: int, client_id: str = "test") -> None:
        self._client_id = client_id
        self._sent = 0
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
        """Send a request."""
        self.socket.sendall(self.encoded(api, request, version))

    def encoded(self, api: Api, request: Struct, version: int | None = None) -> bytes:
        """A request as bytes, its size in front."""
        version = api.last if version is None else version
        self._sent += 1
        header = RequestHeader(
            api_key=api.key, api_version=version, correlation_id=self._sent, client_id=self._client_id
        )
        is_flexible = version >= api.flexible
        chunks = [*encode(header, 0, is_flexible=is_flexible), *encode(request, version, is_flexible=is_flexible)]
        return SIZE.pack(sum(map(len, chunks))) + b"".join(chunks)

    def receive(self, api: Api, version: int | None = None) -> Any:
        """The next response, which must be one to this API in this version."""
        version = api.last if version is None else version
        raw = self.receive_frame()
        is_flexible = version >= api.flexible
        at = 5 if is_flexible and api.key != API_VERSIONS else 4  # the correlation id, and no tagged fields
        response, end = decode(api.response, raw, at, version, is_flexible=is_flexible)
        assert end == len(raw), f"{len(raw) - end} bytes after the response"
        return response

    def receive_frame(self) -> bytes:
        """The next response as bytes, without its size."""
        (size,) = SIZE.unpack(self.receive_bytes(SIZE.size))
        return self.receive_bytes(size)

    def receive_bytes(self, size: int) -> bytes:
        """So many bytes; raises `ConnectionResetError` when the server closes the connection before."""
        received = bytearray()
        while len(received) < size:
            piece = self.socket.recv(size - len(received))
            if not piece:
                raise ConnectionResetError(f"the server closed the connection after {len(received)} of {size} bytes")
            received += piece
        return bytes(received)
