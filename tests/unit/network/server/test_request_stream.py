"""Transfer timeouts. The tests feed a connection its bytes and advance its clock by hand."""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from unittest.mock import Mock

import pytest
import trustme

from kafkalite.config import MIB
from kafkalite.network.server.request_stream import MIN_BYTES_PER_SECOND, SIZE, TRANSFER_SECONDS, Buffers, RequestStream

pytestmark = pytest.mark.real_time
LARGE = 100 * MIB
SMALL_REQUEST = SIZE.pack(4) + b"ping"


class Peer:
    """A client, and the server's task that sends it one response and then waits for requests."""

    def __init__(self, *, is_trusted: bool = True) -> None:
        self.stream = RequestStream(LARGE, 600, Buffers(LARGE), Mock())
        self.stream.is_trusted = is_trusted
        # Use whole seconds: a float's fraction is rounded whenever it passes a power of two.
        self.now = int(self.stream._connected_at)
        self.unsent = 0
        self.stream._loop = Mock(time=lambda: self.now, create_future=asyncio.get_running_loop().create_future)
        self.requests: list[int] = []

    def connect(self, response_bytes: int = 0) -> None:
        transport = Mock(asyncio.Transport, get_write_buffer_size=lambda: self.unsent, is_closing=lambda: False)
        transport.writelines = lambda _: setattr(self, "unsent", response_bytes)
        self.stream.connection_made(transport)
        self.task = asyncio.create_task(self.serve([]))

    async def serve(self, response: list[bytes | memoryview]) -> None:
        await self.stream.respond(response)
        while (request := await self.stream.next()) is not None:
            self.requests.append(len(request))

    def send(self, data: bytes) -> None:
        while data:
            buffer = self.stream.get_buffer(-1)
            part = data[: len(buffer)]
            data = data[len(buffer) :]
            buffer[: len(part)] = part
            self.stream.buffer_updated(len(part))

    def read(self, size: int) -> None:
        self.unsent -= size

    async def seconds_until_overdue(self, each_second: Callable[[], object], limit: int) -> int | None:
        for seconds in range(1, limit + 1):
            await asyncio.sleep(0)
            self.now += 1
            each_second()
            await asyncio.sleep(0)
            if self.stream.is_overdue():
                return seconds
        return None


def in_loop(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    async def run() -> None:
        await test()

    return lambda: asyncio.run(run())


@in_loop
async def test_the_largest_request_may_arrive_at_the_minimum_rate() -> None:
    peer = Peer()
    peer.connect()
    peer.send(SIZE.pack(LARGE))
    part = bytes(MIN_BYTES_PER_SECOND)
    assert await peer.seconds_until_overdue(lambda: peer.send(part), LARGE // len(part)) is None
    assert peer.requests == [LARGE]


@in_loop
async def test_a_large_response_may_be_read_at_the_minimum_rate() -> None:
    peer = Peer()
    peer.connect(LARGE)
    seconds = LARGE // MIN_BYTES_PER_SECOND
    assert await peer.seconds_until_overdue(lambda: peer.read(MIN_BYTES_PER_SECOND), seconds) is None
    assert await peer.seconds_until_overdue(Mock(), 1000) == 601, "it is idle from then on"


@in_loop
async def test_a_request_that_trickles_is_overdue_however_fast_it_began() -> None:
    peer = Peer()
    peer.connect()
    peer.send(SIZE.pack(LARGE) + bytes(10 * MIB))
    seconds = await peer.seconds_until_overdue(lambda: peer.send(bytes(MIN_BYTES_PER_SECOND // 2)), 1000)
    assert seconds == pytest.approx(2 * TRANSFER_SECONDS, abs=1)


@in_loop
async def test_small_requests_do_not_keep_an_unread_response() -> None:
    peer = Peer()
    peer.connect(LARGE)
    assert await peer.seconds_until_overdue(lambda: peer.send(SMALL_REQUEST), 1000) == TRANSFER_SECONDS + 1


@in_loop
async def test_the_deadline_of_a_login_is_absolute() -> None:
    peer = Peer(is_trusted=False)
    peer.connect()
    request = SIZE.pack(60_000) + bytes(60_000)
    seconds = await peer.seconds_until_overdue(lambda: peer.send(2 * request), 1000)
    assert seconds == pytest.approx(TRANSFER_SECONDS, abs=1)


@in_loop
async def test_an_unread_response_counts_with_tls_too() -> None:
    authority = trustme.CA()
    loop = asyncio.get_running_loop()
    peer = Peer()
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    client = ssl.create_default_context()
    authority.issue_cert("localhost").configure_cert(server)
    authority.configure_trust(client)

    ours, theirs = socket.socketpair()
    _, (_, writer) = await asyncio.gather(
        loop.connect_accepted_socket(lambda: peer.stream, ours, ssl=server),
        asyncio.open_connection(sock=theirs, ssl=client, server_hostname="localhost"),
    )

    writer.transport.pause_reading()  # type: ignore[attr-defined]
    task = asyncio.create_task(peer.serve([bytes(20 * MIB)]))
    seconds = await peer.seconds_until_overdue(Mock(), 1000)
    held = peer.stream.held_bytes()

    peer.stream.transport.abort()
    writer.transport.abort()
    await task

    assert seconds == pytest.approx(TRANSFER_SECONDS, abs=10)
    assert held > 10 * MIB
