"""The listener: accepts clients on a socket, and runs one task per connection.

The number of connections is limited by `max_connections` and by the descriptors (`limits.descriptors`). At the limit, a
new connection replaces an unverified one, which has not logged in or has not sent anything. If there is none, it
replaces the longest idle connection of the user and address that have the most, unless those are its own.
"""

import asyncio
import contextlib
import socket
import weakref
from collections import Counter
from typing import Final, NamedTuple

from kafkalite.errors import KafkaliteError
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.connection import ClientConnection
from kafkalite.network.server.limits import descriptors
from kafkalite.network.server.request_stream import TRANSFER_SECONDS, Buffers, RequestStream
from kafkalite.network.server.security.tls import TlsProvider
from kafkalite.runtime.log import log, rarely
from kafkalite.system import disk
from kafkalite.system.descriptors import fill_standard

CHECK_SECONDS: Final = 1.0
"""Seconds between two checks for silent peers and deleted users. Also the pause after a failure to accept a client."""
SHUTDOWN_SECONDS: Final = 5.0
"""How long `close` waits for in-flight requests."""
FAILOVER_SECONDS: Final = 0.5
"""How long `close` waits for a replica's clients to read their responses. Nobody may be able to write meanwhile."""
LOGIN_CONNECTIONS: Final = 16
"""Additional connections for peers that are logging in. Their usernames decide whether they may replace another one."""
MAX_ACCEPTS: Final = 100
"""Clients that one iteration of the event loop accepts, as in asyncio's own servers."""


class _Accepted(NamedTuple):
    socket: socket.socket
    host: str


def _interrupt_handshake(peer: _Accepted) -> None:
    """End a connection that has no transport yet: it is still connecting, or in its TLS handshake."""
    with contextlib.suppress(OSError):
        peer.socket.shutdown(socket.SHUT_RDWR)


class SocketListener:
    """Serves the clients that connect to a socket, until it is closed."""

    def __init__(self, listening: socket.socket, broker: Broker, tls: TlsProvider | None) -> None:
        self.is_closed = False
        self._socket = listening
        self._broker = broker
        self._tls = tls
        """Returns the TLS context for a new connection; None without TLS."""
        self._max_connections = min(broker.settings["max_connections"], descriptors().connections - LOGIN_CONNECTIONS)
        if self._max_connections < broker.settings["max_connections"]:
            log().info("%s allows only %s connections", disk.OPEN_FILE_LIMIT, self._max_connections)
        self._buffers = Buffers(broker.settings["socket_request_max_bytes"])
        self._peers: dict[RequestStream, _Accepted] = {}
        """The connections that count toward the limit, oldest first."""
        self._streams: dict[asyncio.Task[None], RequestStream] = {}
        self._connections: set[ClientConnection] = set()
        self._sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet([listening])
        """All sockets, for `abandon`."""
        self._loop = asyncio.get_running_loop()
        self._check_due = self._loop.time() + CHECK_SECONDS
        self._checker = self._loop.create_task(self._check_connections())
        listening.setblocking(False)
        self._listen()

    @property
    def connection_count(self) -> int:
        """Number of connected clients."""
        return len(self._streams)

    @property
    def delay_seconds(self) -> float:
        """How late the event loop is with its periodic task. Any thread may read this."""
        return max(0.0, self._loop.time() - self._check_due)

    async def close(self, *, is_replica: bool = False) -> None:
        """Stop accepting clients, finish the requests that have arrived, and close all connections."""
        self.is_closed = True
        self._loop.remove_reader(self._socket)
        self._socket.close()
        for stream in self._streams.values():
            stream.end()
        for stream, peer in self._peers.items():
            if not hasattr(stream, "transport"):
                _interrupt_handshake(peer)

        deadline = self._loop.time() + SHUTDOWN_SECONDS
        while self._streams and self._loop.time() < deadline:
            await asyncio.wait(self._streams, timeout=min(FAILOVER_SECONDS, deadline - self._loop.time()))
            if is_replica:
                self._drop_slow_readers()
        for task in self._streams:
            task.cancel()
        self._checker.cancel()

    def _drop_slow_readers(self) -> None:
        for stream in self._streams.values():
            if hasattr(stream, "transport") and stream.is_transferring():
                stream.drop("it has not read its responses, and the server is closing")

    def disconnect(self, reason: str) -> None:
        """Close all connections at once, without responding to their requests."""
        for stream in self._streams.values():
            if hasattr(stream, "transport"):  # otherwise it is still connecting
                stream.drop(reason)

    def abandon(self) -> None:
        """Close the parent's sockets in a forked child."""
        for inherited in self._sockets:
            if inherited.fileno() >= 0:
                disk.abandon(inherited.fileno())

    def _listen(self) -> None:
        if self._socket.fileno() >= 0:
            self._loop.add_reader(self._socket, self._accept)

    def _accept(self) -> None:
        """Accept the waiting clients. The event loop calls this when there is one.

        With one client per iteration of a busy loop, the last ones would time out, and queue again. At the limit it is
        only one, so that each has time to send a request before the next could replace it.
        """
        room = self._max_connections - len(self._streams)
        for _ in range(max(1, min(room, MAX_ACCEPTS))):
            if not self._accept_one():
                return

    def _accept_one(self) -> bool:
        """Accept a client, and start its task if there is room. Return whether it was started."""
        try:
            # A socket must not get the descriptor of a closed stdin, stdout or stderr.
            fill_standard()
            accepted, peer = self._socket.accept()
        except BlockingIOError, ConnectionAbortedError:  # nobody is waiting, or the client has disconnected
            return False
        except OSError as error:  # no free descriptor
            rarely.warning("cannot accept a client for now: %s", str(error))
            self._loop.remove_reader(self._socket)
            self._loop.call_later(CHECK_SECONDS, self._listen)
            return False

        settings = self._broker.settings
        max_bytes = settings["socket_request_max_bytes"]
        idle_seconds = settings["connections_max_idle_ms"] / 1000
        stream = RequestStream(max_bytes, idle_seconds, self._buffers, self._logged_in)
        stream.is_trusted = not self._requires_login()
        if not self._make_room(stream, peer[0]):
            rarely.warning("refused a connection from %s: max_connections=%s", peer, self._max_connections)
            accepted.close()
            return False

        accepted.setblocking(False)
        # asyncio sets this option only for the sockets that it has created.
        accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sockets.add(accepted)
        task = self._loop.create_task(self._serve(accepted, stream))
        self._streams[task] = stream
        self._peers[stream] = _Accepted(accepted, peer[0])
        task.add_done_callback(self._forget)
        return True

    def _make_room(self, stream: RequestStream, host: str) -> bool:
        """Return whether a new connection fits, after closing another one if that is necessary and allowed."""
        limit = self._max_connections
        if not stream.is_trusted:
            limit += LOGIN_CONNECTIONS
        if len(self._peers) < limit:
            return True
        if self._replace_unverified():
            return True
        if not stream.is_trusted:
            return False
        return self._replace_idlest(None, host)

    def _forget(self, task: "asyncio.Task[None]") -> None:
        stream = self._streams.pop(task)
        self._peers.pop(stream, None)
        self._buffers.remove(stream)

    def _requires_login(self) -> bool:
        """Return whether the store has users, as far as is known without waiting. Each request checks again."""
        authorizer = self._broker.authorizer
        with contextlib.suppress(KafkaliteError):
            if not authorizer.had_users and self._broker.can_read():
                return authorizer.requires_login()
        return authorizer.had_users

    def _logged_in(self, stream: RequestStream) -> None:
        """Keep a connection that has logged in, if there is room for it."""
        if stream not in self._peers or len(self._peers) <= self._max_connections:
            return
        if self._replace_unverified():
            return
        if not self._replace_idlest(stream.user, self._peers[stream].host):
            rarely.warning("refused a connection from %s: max_connections=%s", stream.user, self._max_connections)
            self._evict(stream)

    def _replace_unverified(self) -> bool:
        """Close the oldest unverified connection of the address that has the most. Return whether there was one."""
        unverified = {
            stream: peer.host
            for stream, peer in self._peers.items()
            if not (stream.is_trusted and stream.has_sent_request)
        }
        if not unverified:
            return False
        [(busiest, _)] = Counter(unverified.values()).most_common(1)
        oldest = next(stream for stream, host in unverified.items() if host == busiest)
        self._evict(oldest)
        return True

    def _replace_idlest(self, user: str | None, host: str) -> bool:
        """Close a connection of the client that has the most, if it has more than this one; return whether it did."""
        owners = {stream: (stream.user, peer.host) for stream, peer in self._peers.items()}
        counts = Counter(owners.values())
        [(busiest, count)] = counts.most_common(1)
        if count <= counts[user, host] + 1:
            return False
        candidates = [stream for stream, owner in owners.items() if owner == busiest]
        self._evict(max(candidates, key=RequestStream.idle_seconds))
        return True

    def _evict(self, stream: RequestStream) -> None:
        peer = self._peers.pop(stream)
        if hasattr(stream, "transport"):
            stream.drop(f"the server is at its limit of {self._max_connections} connections")
        else:
            _interrupt_handshake(peer)

    async def _serve(self, accepted: socket.socket, stream: RequestStream) -> None:
        context = None if self._tls is None else self._tls()
        handshake_timeout = None if context is None else TRANSFER_SECONDS
        try:
            await self._loop.connect_accepted_socket(
                lambda: stream, accepted, ssl=context, ssl_handshake_timeout=handshake_timeout
            )
        except OSError as error:  # including TLS errors
            rarely.info("a client could not connect: %s", str(error))
            return

        with contextlib.ExitStack() as cleanup:
            cleanup.callback(stream.transport.abort)
            connection = ClientConnection(stream, self._broker)
            self._connections.add(connection)
            cleanup.callback(self._connections.remove, connection)
            await connection.run()

    async def _check_connections(self) -> None:
        """Drop peers that were silent for too long. Once there is a user, peers without a login are untrusted."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            self._broker.counters.loop_delay_seconds += self.delay_seconds
            self._check_due = self._loop.time() + CHECK_SECONDS
            for stream in list(self._streams.values()):
                if stream.user is None and self._broker.authorizer.had_users:
                    stream.is_trusted = False
                if stream.is_overdue():
                    stream.drop("it was silent or slow for too long")
            self._end_deleted_users()

    def _end_deleted_users(self) -> None:
        """End the idle connections and long polls of deleted users. If the index is busy, the next check does."""
        if not self._broker.authorizer.had_users or not self._broker.can_read():
            return
        with contextlib.suppress(KafkaliteError):  # requests report a store that cannot be read
            catalog_version = self._broker.engine.positions().catalog
            for connection in self._connections:
                connection.end_if_user_is_deleted(catalog_version)
