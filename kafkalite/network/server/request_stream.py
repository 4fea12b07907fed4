"""The bytes of a connection: requests that come in, responses that go out, and the limits of both.

A request is its size (int32), then as many bytes. The transport writes them into a buffer. Small requests are copied
out of it. A request that is larger than the buffer gets a buffer of its own, and is passed on uncopied.

The cost of a peer is limited. A request has a maximum size, and its memory is allocated as it arrives. When
`READ_AHEAD_BYTES` bytes of requests are waiting, no more are received. While the peer has `MAX_UNREAD_BYTES` bytes of
responses to read, none of its requests is handled. A peer that is overdue (`is_overdue`) is dropped.

Large requests and responses of all connections share one budget (`Buffers`).

`RequestStream` runs for every request, so it makes as few calls and copies as it can.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Any, Final

from kafkalite.formats.codec.message import Chunk
from kafkalite.runtime.log import rarely

SIZE: Final = Struct(">i")
MIN_REQUEST_BYTES: Final = 4
"""The size of the shortest SASL message without a header. A request is longer."""
RECEIVE_BUFFER_BYTES: Final = 16 * 1024
"""Size of the buffer that a connection keeps."""
INITIAL_ALLOCATION_BYTES: Final = 1024 * 1024
"""The initial allocation for a large request, before its bytes have arrived."""
READ_AHEAD_BYTES: Final = 64 * 1024
MAX_UNREAD_BYTES: Final = 1024 * 1024
UNTRUSTED_BYTES: Final = 64 * 1024
"""The maximum request size for a peer that has yet to log in."""
TLS_HANDSHAKE: Final = 0x1603
"""The first two bytes of a client that speaks TLS. As the size of a request they would mean 369 MB."""
UNEXPECTED_TLS: Final = (
    "it speaks TLS, and this server has no certificate: start the server with one (--tls-cert), or set the client's "
    "security.protocol to PLAINTEXT (SASL_PLAINTEXT if the store has users)"
)
TRANSFER_SECONDS: Final = 30.0
"""How long a peer may take to log in, and how far its transfers may then fall behind `MIN_BYTES_PER_SECOND`."""
MIN_BYTES_PER_SECOND: Final = 64 * 1024
SMALL_BYTES: Final = 2 * 1024 * 1024
"""Bytes of requests and responses that any connection may hold."""
MAX_BUFFERED_BYTES: Final = 256 * 1024 * 1024
"""The total budget of connections that exceed `SMALL_BYTES`. It is raised to fit two maximum-size requests."""


class Buffers:
    """The connections of a server that hold large requests or responses."""

    def __init__(self, max_request_bytes: int) -> None:
        self._max_bytes = max(MAX_BUFFERED_BYTES, 2 * max_request_bytes + SMALL_BYTES)
        self._streams: dict[RequestStream, None] = {}
        """In the order in which they exceeded `SMALL_BYTES`."""

    def free_bytes(self) -> int:
        """Return the remaining budget."""
        self._streams = {stream: None for stream in self._streams if stream.held_bytes() > SMALL_BYTES}
        return self._max_bytes - sum(stream.held_bytes() for stream in self._streams)

    def add(self, stream: "RequestStream") -> None:
        """Count a connection that holds more than before. Over the budget, drop the peers that are slowest."""
        self._streams[stream] = None
        free = self.free_bytes()
        transferring = [other for other in self._streams if other.is_transferring()]
        for slow in transferring:
            if free >= 0:
                break
            free += slow.held_bytes()
            slow.drop(f"large requests and responses take more than {self._max_bytes} bytes, and it was the slowest")

    def remove(self, stream: "RequestStream") -> None:
        """Forget a connection whose task has ended."""
        self._streams.pop(stream, None)


class RequestStream(asyncio.BufferedProtocol):
    """One connection, as a sequence of requests. A single task reads them and responds."""

    transport: asyncio.Transport
    local_address: tuple[Any, ...]
    """The server's end of the connection. It starts with the host and the port."""
    peer_address: tuple[Any, ...]
    """The client's end. Its host is empty if the client had already disconnected when it was accepted."""
    _under_tls: asyncio.Transport | None
    """The socket's own transport, if `transport` encrypts."""

    def __init__(
        self, max_request_bytes: int, idle_seconds: float, buffers: Buffers, on_login: Callable[["RequestStream"], None]
    ) -> None:
        self._buffers = buffers
        self._on_login = on_login
        self.user: str | None = None
        """The peer's name once it has logged in."""
        self.has_sent_request = False
        """Whether a whole request has arrived."""
        self.is_trusted = False
        """Whether the peer may use the server, send large requests and be silent for long."""

        self._max_request_bytes = max_request_bytes
        self._idle_seconds = idle_seconds
        self._loop = asyncio.get_running_loop()

        self._buffer = bytearray(RECEIVE_BUFFER_BYTES)
        self._filled = 0
        self._needed = 0
        """Size of the request at the buffer's front, as far as it is known."""
        self._requests: deque[bytes | memoryview] = deque()
        self._waiting_bytes = 0
        self._changed: asyncio.Future[None] | None = None
        """The future that the task awaits until a request arrives, or the peer reads."""

        self._connected_at = self._waits_since = self._loop.time()
        self._unsent_bytes = 0
        """What `_write_buffer_size` was when the peer's progress was last recorded."""
        self._budgeted_bytes = 0
        self._handled_bytes = 0
        """Size of the request that the task is working on."""
        self._is_full = False
        """Whether the peer has too many bytes of responses to read."""
        self._cancelable_task: asyncio.Task[object] | None = None

        self.owed_ms = 0
        """The throttle time that the next response has because of `Call.charge`."""
        self.is_ended = False
        """Whether no more requests will come. Earlier ones can still be read."""
        self.is_worker = False
        """Whether the peer is a worker of a kafkalite pool."""
        self._is_lost = False
        self._kept_until = 0.0
        self.on_close: Callable[[], None] | None = None
        """Called after the last request has been handled."""

    # Called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set up the transport."""
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        # A TLS transport forgets its addresses when the peer disconnects, but requests may still be waiting then.
        self.local_address = transport.get_extra_info("sockname")
        self.peer_address = transport.get_extra_info("peername") or ("", 0)

        tls_protocol = getattr(transport, "_ssl_protocol", None)
        self._under_tls = getattr(tls_protocol, "_transport", None)
        transport.set_write_buffer_limits(high=MAX_UNREAD_BYTES)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002  (asyncio passes it)
        """Return the buffer for the next bytes."""
        if self._filled == len(self._buffer):
            self._buffer = _resized(self._buffer, min(self._needed, 2 * len(self._buffer)))
        return memoryview(self._buffer)[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        """Take the complete requests out of the buffer."""
        self._record_progress(nbytes, restarts=not self._filled)
        self._filled += nbytes

        start = 0
        self._needed = SIZE.size
        while self._filled - start >= SIZE.size:
            (size,) = SIZE.unpack_from(self._buffer, start)
            limit = self._max_request_bytes if self.is_trusted else UNTRUSTED_BYTES
            if not MIN_REQUEST_BYTES <= size <= limit:
                if size >> 16 == TLS_HANDSHAKE:
                    self.drop(UNEXPECTED_TLS)
                else:
                    self.drop(
                        f"it announced a request of {size} bytes, where {MIN_REQUEST_BYTES} to {limit} are allowed"
                    )
                return
            self._needed = SIZE.size + size
            if self._filled - start < self._needed:
                break
            self._add(memoryview(self._buffer)[start + SIZE.size : start + self._needed])
            start += self._needed
            self._needed = SIZE.size

        needs_own_buffer = self._needed > len(self._buffer) == RECEIVE_BUFFER_BYTES
        if start or needs_own_buffer:
            self._begin_request(self._buffer[start : self._filled])
        if self._filled == len(self._buffer) > SMALL_BYTES:  # `get_buffer` will double it
            self._buffers.add(self)

    def eof_received(self) -> None:
        """Let the transport close itself, since the peer sends nothing more."""

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002  (asyncio passes it)
        """End the stream. Requests that have already arrived can still be read."""
        self._is_lost = True
        self._buffer = bytearray()
        self._filled = 0
        self.end()

    def pause_writing(self) -> None:
        """Record that the peer has too many unread bytes."""
        self._is_full = True

    def resume_writing(self) -> None:
        """Record that the peer has read enough."""
        self._is_full = False
        self._wake()

    # Called by the task

    async def next(self) -> bytes | memoryview | None:
        """Return the next request without its size prefix, or None if no more will arrive."""
        self._handled_bytes = 0
        while not self._requests:
            if self.is_ended:
                return None
            await self._change()
        request = self._requests.popleft()
        self._handled_bytes = len(request)
        before = self._waiting_bytes
        self._waiting_bytes -= len(request)
        if before > READ_AHEAD_BYTES >= self._waiting_bytes:
            self.transport.resume_reading()
        return request

    def has_next(self) -> bool:
        """Return whether a request is waiting."""
        return bool(self._requests)

    async def respond(self, chunks: list[Chunk]) -> None:
        """Send a response, and return when the peer may get the next one."""
        if self._is_lost:
            return
        self._record_progress(restarts=True)
        self.transport.writelines(chunks)
        self._unsent_bytes = self._write_buffer_size()
        if self._unsent_bytes > MAX_UNREAD_BYTES:
            self._buffers.add(self)
        while self._is_full and not self._is_lost:
            await self._change()

    async def close(self) -> None:
        """Return when the peer has received all responses, or has disconnected."""
        if not self.transport.is_closing():  # after a second `close`, asyncio's TLS transport cannot be aborted
            self.transport.set_write_buffer_limits(high=1, low=0)  # so that `resume_writing` reports an empty buffer
            self.transport.close()
        if self.on_close is not None:
            self.on_close()
        while not self._is_lost:
            if self._under_tls is not None and not self.transport.get_write_buffer_size():
                # asyncio would wait for the peer's own close_notify, which TLS does not require (RFC 8446, 6.1). An
                # idle client sends none. The socket's transport still sends what it has.
                self._under_tls.close()
            await self._change()

    @contextlib.contextmanager
    def cancelable(self) -> Iterator[None]:
        """Make a wait for a response cancelable: the task is canceled if the stream ends during the block."""
        if self.is_ended:
            raise asyncio.CancelledError
        self._cancelable_task = asyncio.current_task()
        try:
            yield
        finally:
            self._cancelable_task = None

    def end(self) -> None:
        """Accept no more requests. The task ends after it has handled the earlier ones."""
        self.is_ended = True
        if self._cancelable_task is not None:
            self._cancelable_task.cancel()
        self._wake()

    @contextlib.contextmanager
    def response_budget(self, size: int) -> Iterator[int]:
        """Set memory aside for a response during the block. Yield how many of `size` bytes are available."""
        if size > SMALL_BYTES:
            size = max(SMALL_BYTES, min(size, self._buffers.free_bytes() // 2))
            self._budgeted_bytes = size
            self._buffers.add(self)
        try:
            yield size
        finally:
            self._budgeted_bytes = 0

    def keep_open(self, seconds: float) -> None:
        """Do not count the peer as idle for this long."""
        self._kept_until = self._loop.time() + seconds

    def log_in(self, user: str) -> None:
        """Record that the peer has authenticated."""
        self.user = user
        self.is_trusted = True
        self._on_login(self)

    def held_bytes(self) -> int:
        """Return the memory used by its requests and responses. A full buffer counts with its next size."""
        held = self._handled_bytes + self._budgeted_bytes
        if not self.transport.is_closing():
            held += self._write_buffer_size()
        if not self.is_ended:
            buffer_size = len(self._buffer)
            if self._filled == buffer_size:
                buffer_size = min(self._needed, 2 * buffer_size)
            held += buffer_size + self._waiting_bytes
        return held

    def is_transferring(self) -> bool:
        """Return whether the peer has yet to send the rest of a request, or to read a response."""
        return not self._is_lost and bool(self._filled or self._write_buffer_size())

    def idle_seconds(self) -> float:
        """Return how long the task has been waiting for the peer, or 0 while it handles a request."""
        return 0.0 if self._changed is None else self._loop.time() - self._waits_since

    def is_overdue(self) -> bool:
        """Return whether the peer should have sent or read something, and has been silent or slow for too long."""
        if self._changed is None:
            return False
        if not self.is_trusted:
            return self._loop.time() - self._connected_at > TRANSFER_SECONDS
        self._record_progress(restarts=bool(self._unsent_bytes))
        if self.is_transferring():
            return self.idle_seconds() > TRANSFER_SECONDS
        return self.idle_seconds() > self._idle_seconds and self._loop.time() > self._kept_until

    def drop(self, reason: str) -> None:
        """Close the connection immediately, and discard the waiting requests."""
        rarely.info("dropped the connection of %s: %s", self.peer_address, reason)
        self._requests.clear()
        self._waiting_bytes = 0
        self.transport.abort()
        self.is_ended = True

    # Helpers

    def _write_buffer_size(self) -> int:
        """Return the bytes that the socket has yet to accept. asyncio's TLS does not count those that it passed on."""
        if self._is_lost:
            return 0
        size = self.transport.get_write_buffer_size()
        if self._under_tls is not None:
            size += self._under_tls.get_write_buffer_size()
        return size

    def _record_progress(self, size: int = 0, *, restarts: bool) -> None:
        """Give the peer time for the `size` bytes that it has sent, and for those that it has read since the last call.

        A fast peer cannot save up time for later. With `restarts`, the wait for the peer begins again, but only if it
        has no unread responses: otherwise it could keep those in memory by sending requests.
        """
        now = self._loop.time()
        unsent_before = self._unsent_bytes
        if unsent_before:
            self._unsent_bytes = self._write_buffer_size()
            size += max(0, unsent_before - self._unsent_bytes)

        if restarts and not self._unsent_bytes:
            self._waits_since = now
        else:
            self._waits_since = min(now, self._waits_since + size / MIN_BYTES_PER_SECOND)

    def _add(self, request: memoryview) -> None:
        """Queue a request. One that has a buffer of its own keeps it."""
        self.has_sent_request = True
        if len(self._buffer) == RECEIVE_BUFFER_BYTES:
            self._requests.append(bytes(request))
        else:
            self._requests.append(request)
        before = self._waiting_bytes
        self._waiting_bytes += len(request)
        if before <= READ_AHEAD_BYTES < self._waiting_bytes:
            self.transport.pause_reading()
        self._wake()

    def _begin_request(self, received: bytearray) -> None:
        """Continue with a buffer that begins with the next request."""
        self._filled = len(received)
        if len(self._buffer) == RECEIVE_BUFFER_BYTES >= self._needed:
            self._buffer[: self._filled] = received
        else:
            self._buffer = _resized(received, max(RECEIVE_BUFFER_BYTES, min(self._needed, INITIAL_ALLOCATION_BYTES)))

    async def _change(self) -> None:
        """Wait until a request arrives, the peer reads, or the stream ends."""
        self._record_progress(restarts=True)
        self._changed = self._loop.create_future()
        try:
            await self._changed
        finally:
            self._changed = None

    def _wake(self) -> None:
        if self._changed is not None and not self._changed.done():
            self._changed.set_result(None)


def _resized(buffer: bytearray, size: int) -> bytearray:
    """Return a buffer of this size that starts with the bytes of another."""
    resized = bytearray(size)
    resized[: len(buffer)] = buffer
    return resized
