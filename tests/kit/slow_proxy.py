"""A TCP proxy on the loopback interface that behaves like a slow or unreliable link, for any protocol."""

import contextlib
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Iterator

PACKET_BYTES = 1250


class Direction:
    """One direction of the link, which all connections share."""

    def __init__(self) -> None:
        self.bits_per_second = float("inf")
        self.fault: Callable[[int], str | None] = lambda _: None
        """Called with the bytes that a connection has carried. It may return "cut" or "stall"."""
        self.total_bytes = 0
        self._free_at = 0.0
        self._lock = threading.Lock()

    def carry(self, size: int) -> None:
        """Wait until the link has carried a packet."""
        with self._lock:
            self.total_bytes += size
            self._free_at = max(self._free_at, time.monotonic()) + size * 8 / self.bits_per_second
            arrival = self._free_at
        time.sleep(max(0, arrival - time.monotonic()))


class SlowProxy(socketserver.ThreadingTCPServer):
    """Forwards to a port of this machine."""

    request_queue_size = 64
    daemon_threads = True

    def __init__(self, target_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Relay)
        self.target = ("127.0.0.1", target_port)
        self.port = self.server_address[1]
        self.up = Direction()
        self.down = Direction()


class _Relay(socketserver.BaseRequestHandler):
    server: SlowProxy

    def handle(self) -> None:
        with socket.create_connection(self.server.target) as target:
            responses = threading.Thread(target=_forward, args=(target, self.request, self.server.down), daemon=True)
            responses.start()
            _forward(self.request, target, self.server.up)
            responses.join()


def _forward(source: socket.socket, target: socket.socket, direction: Direction) -> None:
    """Forward until either side closes. A stalled connection stays open, and loses everything."""
    carried = 0
    fault = None
    with contextlib.suppress(OSError):
        while packet := source.recv(PACKET_BYTES):
            fault = fault or direction.fault(carried)
            if fault == "cut":
                break
            if fault is None:
                direction.carry(len(packet))
                target.sendall(packet)
                carried += len(packet)

    for connection in (source, target):
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def slow_proxy(target_port: int) -> Iterator[SlowProxy]:
    with SlowProxy(target_port) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,)).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
