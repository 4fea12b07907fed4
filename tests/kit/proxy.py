"""A TCP proxy that cuts a connection at a chosen byte of one API's request or response."""

import contextlib
import socket
import threading
from collections import deque
from collections.abc import Callable
from typing import Literal, NamedTuple, Self

from kafkalite.network.protocol.apis.commit import COMMIT
from tests.kit import do_nothing

HANDSHAKE_BYTES = 64
"""A shorter Commit request has no commits."""


class Cut(NamedTuple):
    """Pass on this share of a Commit request or response, call `then`, and close the client's connection.

    With "hold", the request is kept back until `Proxy.release`.
    """

    where: Literal["request", "response", "hold"]
    share: float = 0.0
    then: Callable[[], object] = do_nothing


def _receive(source: socket.socket, size: int) -> bytes:
    """Return exactly `size` bytes. Wine ignores MSG_WAITALL."""
    data = bytearray()
    while len(data) < size:
        part = source.recv(size - len(data))
        if not part:
            raise ConnectionError
        data += part
    return bytes(data)


def _receive_message(source: socket.socket) -> bytes:
    """Return one request or response, including the four bytes of its size."""
    size = _receive(source, 4)
    return size + _receive(source, int.from_bytes(size))


def _has_commits(request: bytes) -> bool:
    api_key = int.from_bytes(request[4:6])
    return api_key == COMMIT.key and len(request) > HANDSHAKE_BYTES


class Proxy:
    """Forwards to `target`. Each entry of `cuts` applies to one Commit request."""

    def __init__(self) -> None:
        self.cuts: deque[Cut] = deque()
        self.target = ("", 0)
        self.is_refusing = False
        self._is_closing = False
        self._held_requests: list[tuple[socket.socket, bytes]] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.bootstrap = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closing = True
        # A connection wakes the thread that is blocked in `accept`.
        socket.create_connection(self._listener.getsockname()).close()
        for thread in self._threads:
            thread.join()
        self._listener.close()

    def release(self) -> None:
        """Deliver the requests that were held, and wait for the server's responses."""
        while self._held_requests:
            server, request = self._held_requests.pop()
            with server:
                server.sendall(request)
                _receive_message(server)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                if self._is_closing:
                    client.close()
                    return
                relay = threading.Thread(target=self._relay, args=(client,), daemon=True)
                self._threads.append(relay)
                relay.start()

    def _relay(self, client: socket.socket) -> None:
        """Forward a client's requests and their responses, one at a time, until the connection is cut or closed."""
        with contextlib.suppress(OSError), client, socket.create_connection(self.target) as server:
            while not self.is_refusing:
                request = _receive_message(client)
                if self.cuts and _has_commits(request):
                    self._cut(self.cuts.popleft(), request, client, server)
                    return
                server.sendall(request)
                client.sendall(_receive_message(server))

    def _cut(self, cut: Cut, request: bytes, client: socket.socket, server: socket.socket) -> None:
        if cut.where == "hold":
            # The duplicate keeps the connection to the server open after `_relay` has closed its socket.
            self._held_requests.append((server.dup(), request))
        elif cut.where == "request":
            server.sendall(request[: int(cut.share * len(request))])
        else:
            server.sendall(request)
            response = _receive_message(server)
            client.sendall(response[: int(cut.share * len(response))])
        cut.then()
