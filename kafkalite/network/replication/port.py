"""Port: accepts connections on the replication port, and authenticates them.

Each connection has a thread. Anyone may connect, so only a few may be waiting to prove the secret and send a greeting.
At that limit, a new one replaces the oldest from the address that has the most. A greeting is the first message.
"""

import contextlib
import socket
import threading
from collections import Counter
from collections.abc import Callable
from typing import Final

from kafkalite.network.replication.connection import MAX_GREETING_BYTES, Message, ReplicationConnection, accept
from kafkalite.network.replication.secret import Secret
from kafkalite.runtime.log import rarely
from kafkalite.system import descriptors
from kafkalite.system.clock import Deadline

MAX_UNAUTHENTICATED: Final = 16
MAX_CLOSING: Final = 8
"""Additional connections that were replaced, but whose threads have not exited yet."""
POLL_SECONDS: Final = 0.05


class Port:
    """Calls `serve(connection, greeting)` in each connection's thread, until `close`. That closes `listening` too."""

    def __init__(
        self,
        listening: socket.socket,
        secret: Secret | None,
        timeout: float,
        serve: Callable[[ReplicationConnection, Message], object],
    ) -> None:
        self._listening = listening
        self._secret = secret
        self._timeout = timeout
        self._serve = serve
        self._lock = threading.Lock()
        self._unauthenticated: dict[socket.socket, str] = {}
        """A duplicate of each socket, because TLS detaches the original, with the peer's address; oldest first."""
        self._closing: set[socket.socket] = set()
        """The duplicates that were shut down, until their threads have noticed."""
        self._is_closed = threading.Event()

        listening.settimeout(POLL_SECONDS)
        self._thread = threading.Thread(target=self._listen, name="kafkalite-replication-port", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop accepting, and close the connections that have not sent a greeting."""
        self._is_closed.set()
        with contextlib.suppress(OSError):
            self._listening.shutdown(socket.SHUT_RDWR)  # interrupts `accept` on Linux; on macOS it times out
        self._thread.join()
        self._listening.close()
        with self._lock:
            for duplicate in list(self._unauthenticated):
                self._disconnect(duplicate)

    def _listen(self) -> None:
        while not self._is_closed.is_set():
            try:
                # A socket must not get the descriptor of a closed stdin, stdout or stderr.
                descriptors.fill_standard()
                accepted, address = self._listening.accept()
                self._admit(accepted, address[0])
            except TimeoutError:
                continue
            except OSError, RuntimeError:  # closed, or no descriptor or thread is free for now
                self._is_closed.wait(POLL_SECONDS)

    def _admit(self, accepted: socket.socket, address: str) -> None:
        """Start a thread for a new connection, or close it if too many are waiting."""
        with self._lock, contextlib.ExitStack() as refusing:
            refusing.enter_context(accepted)
            if len(self._unauthenticated) >= MAX_UNAUTHENTICATED:
                if len(self._closing) >= MAX_CLOSING:
                    return
                counts = Counter(self._unauthenticated.values())
                evicted = max(self._unauthenticated, key=lambda waiting: counts[self._unauthenticated[waiting]])
                self._disconnect(evicted)

            duplicate = refusing.enter_context(accepted.dup())
            threading.Thread(target=self._run, args=(accepted, duplicate), name="kafkalite-peer", daemon=True).start()
            self._unauthenticated[duplicate] = address
            refusing.pop_all()

    def _disconnect(self, duplicate: socket.socket) -> None:
        del self._unauthenticated[duplicate]
        self._closing.add(duplicate)
        with contextlib.suppress(OSError):
            duplicate.shutdown(socket.SHUT_RDWR)

    def _run(self, accepted: socket.socket, duplicate: socket.socket) -> None:
        """Authenticate one connection, read its greeting, and serve it.

        Until the greeting, `duplicate` lets other threads shut the connection down.
        """
        with accepted, contextlib.ExitStack() as stack:
            try:
                try:
                    connection = accept(accepted, self._timeout, self._secret)
                    stack.callback(connection.close)
                    greeting = _greeting(connection, Deadline(self._timeout))
                finally:
                    with self._lock, duplicate:
                        self._unauthenticated.pop(duplicate, None)
                        self._closing.discard(duplicate)
                self._serve(connection, greeting)
            except OSError as error:
                rarely.info("a connection to the replication port ended: %s", str(error))
            except Exception:  # noqa: BLE001  (a peer's message must end no more than its connection)
                rarely.exception("a connection to the replication port failed")


def _greeting(connection: ReplicationConnection, deadline: Deadline) -> Message:
    """Receive the first message. Unlike later ones, it gets no more time for making progress."""

    def check() -> None:
        if deadline.passed():
            raise TimeoutError("the peer's greeting is too slow")

    connection.on_progress = check
    greeting = connection.receive(MAX_GREETING_BYTES)
    connection.on_progress = None
    return greeting
