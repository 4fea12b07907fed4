"""Messages between the hosts of a replicated store. The leader connects to each follower and sends first.

    HELLO      leader    its name, epoch and versions, and whether it is damaged; the reply is REFUSED, BUSY, or TAIL
    REFUSED    follower  its higher epoch, or its versions if they are incompatible
    BUSY       follower  it is still reading the store that it was sent
    TAIL       follower  its replica id and versions, the epoch of its last segment, and where it can be truncated
    AHEAD      leader    "you have published commits that I lack: stop, and keep them"
    START      leader    "truncate your journal at this position"; the reply is ACK
    NEW        leader    "your disk lost what it had acknowledged: rejoin as a new replica"
    COPY       leader    "your store must be replaced"; if the follower has closed it, see `copying`
    DATA       leader    commits from a position on; the reply is ACK, once they are on disk
    PING       leader    nothing new; a position is the size of a segment to make room for. The reply is ACK
    BLOCKED    leader    as PING, but it cannot reach etcd: this does not count as a heartbeat
    ACK        follower  where its journal ends; its body is `FULL` if it has no such room, or `STALLED`. In place of
                         the published position it has the last purge that it has completed
    PROGRESS   follower  it is still receiving, writing or indexing, and has advanced
    STATUS     anyone    requests a host's status; the reply is STATUS. This is also the pre-vote
    FORWARD    follower  who sent a client's request; DATA follows with the request, and the reply is DATA

Each message has an epoch, the position up to which the journal is published, a position, and a body. A connection
belongs to one epoch. Its timeout is the time without progress, so a message may take any time. The sender learns of
progress from PROGRESS, because its own socket buffer can hide megabytes.

With a `Secret` both hosts prove with TLS that they have it, and all traffic is encrypted. Without one, hosts on the
same machine must run as the same user, or as root: these can read the store's files anyway.
"""

import contextlib
import json
import selectors
import socket
from collections.abc import Callable
from ipaddress import ip_address
from struct import Struct
from typing import Any, Final, NamedTuple

from kafkalite.network.replication.secret import Secret
from kafkalite.system import clock, descriptors, disk
from kafkalite.system.network import starting_tls

HELLO, REFUSED, TAIL, START, NEW, COPY = b"H", b"R", b"T", b"S", b"N", b"C"
DATA, PING, BLOCKED, ACK, STATUS = b"D", b"P", b"B", b"A", b"Q"
BUSY, AHEAD, FORWARD, PROGRESS = b"W", b"X", b"F", b"G"
FULL, STALLED = b"full", b"stalled"
"""`STALLED` says that its disk hangs or is full."""

HEAD: Final = Struct(">4scQQQI")
MAGIC: Final = b"klrp"
MAX_BYTES: Final = 1 << 31
"""Maximum size of a message; commits are smaller."""
MAX_GREETING_BYTES: Final = 1 << 12
"""Maximum size of the first message, which may come from anyone."""
SEND_BYTES: Final = 1 << 14
"""A message of this size is sent in one call. A larger one is sent while the peer's PROGRESS is read."""
RECEIVE_BYTES: Final = 1 << 16
HEARTBEAT_SECONDS: Final = 0.25
"""Seconds between two PINGs when there is nothing to send, and between two PROGRESS messages."""


class Message(NamedTuple):
    """One message; see the module."""

    kind: bytes
    epoch: int = 0
    published: int = 0
    position: int = 0
    body: bytes = b""

    @property
    def json(self) -> Any:
        """The body, as JSON; raises `ValueError` for any other."""
        try:
            return json.loads(self.body)
        except RecursionError as error:
            raise ValueError("a message is nested too deeply") from error


def json_body(**given: object) -> bytes:
    """Encode a JSON body."""
    return json.dumps(given).encode()


class ReplicationConnection:
    """A connection between two hosts. Raises `OSError`, also for a message that is malformed."""

    def __init__(self, connected: socket.socket, timeout: float) -> None:
        self.socket = connected
        self.on_progress: Callable[[], object] | None = None
        """Called when PROGRESS arrives, or a part of a long message."""
        self.reports_progress = False
        """Whether `report_progress` sends anything."""
        self._sent_at = 0.0
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connected.settimeout(timeout)

    def send(self, message: Message) -> None:
        """Send a message."""
        head, is_long = HEAD.pack(MAGIC, *message[:4], len(message.body)), len(message.body) > SEND_BYTES
        self.socket.sendall(head if is_long else head + message.body)
        if is_long:
            self.write(message.body)
        self._sent_at = clock.monotonic()

    def write(self, data: bytes) -> None:
        """Send bytes as they are. The peer may send nothing but PROGRESS meanwhile."""
        rest = memoryview(data)
        with selectors.DefaultSelector() as selector:
            selector.register(self.socket, selectors.EVENT_READ | selectors.EVENT_WRITE)
            while rest:
                ready = selector.select(self.socket.gettimeout())
                if not ready:
                    raise TimeoutError("the peer receives nothing")
                if not ready[0][1] & selectors.EVENT_READ:
                    rest = rest[self.socket.send(rest[:SEND_BYTES]) :]  # TLS would send all of it in one timeout
                elif self._receive(0).kind != PROGRESS:
                    raise ConnectionError("the peer answered a message that it has not received")

    def report_progress(self) -> None:
        """Send PROGRESS, unless something was just sent. A failure shows at the next call."""
        if self.reports_progress and clock.monotonic() - self._sent_at >= HEARTBEAT_SECONDS:
            with contextlib.suppress(OSError):
                self.send(Message(PROGRESS))

    def receive(self, max_bytes: int = MAX_BYTES) -> Message:
        """Wait for the next message other than PROGRESS, which has a body of at most `max_bytes` bytes."""
        while (message := self._receive(max_bytes)).kind == PROGRESS and self.on_progress:
            pass
        return message

    def _receive(self, max_bytes: int) -> Message:
        magic, kind, epoch, published, position, size = HEAD.unpack(self._read_exactly(HEAD.size))
        if magic != MAGIC or size > max_bytes:
            raise ConnectionError("the peer is not a host of a replicated store")
        if kind == PROGRESS and self.on_progress:
            self.on_progress()
        return Message(kind, epoch, published, position, self._read_exactly(size))

    def _read_exactly(self, size: int) -> bytes:
        pieces = []
        while size:
            pieces.append(self.read(size))
            size -= len(pieces[-1])
        return b"".join(pieces)

    def read(self, size: int) -> bytes:
        """Return the next bytes as they are: at least one, and at most `size`."""
        data = self.socket.recv(min(size, RECEIVE_BYTES))
        if not data:
            raise ConnectionError("the peer closed the connection")
        if len(data) < size:
            self.report_progress()
            if self.on_progress:
                self.on_progress()
        return data

    def disconnect(self) -> None:
        """Shut the connection down; the thread that uses it then closes it."""
        with contextlib.suppress(OSError):  # the TLS shutdown would turn off encryption while a thread is still sending
            socket.socket.shutdown(self.socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket."""
        self.socket.close()


def connect(address: tuple[str, int], timeout: float, secret: Secret | None = None) -> ReplicationConnection:
    """Connect to a host; a call on the connection then fails after `timeout` seconds without progress."""
    descriptors.fill_standard()
    connected = socket.create_connection(address, timeout)
    with starting_tls():
        if secret is not None:
            connected = secret.connecting().wrap_socket(connected)
        return ReplicationConnection(connected, timeout)


def accept(accepted: socket.socket, timeout: float, secret: Secret | None) -> ReplicationConnection:
    """Accept a connection; the server side of `connect`."""
    accepted.settimeout(timeout)
    if secret is None:
        _refuse_other_user(accepted, is_listening=False)
    else:
        with starting_tls():
            accepted = secret.accepting().wrap_socket(accepted, server_side=True)
    return ReplicationConnection(accepted, timeout)


def connect_to_trusted(address: tuple[str, int], timeout: float, secret: Secret | None) -> ReplicationConnection:
    """Like `connect`, for a connection that carries the store's data: reject another user who has taken the port."""
    connection = connect(address, timeout, secret)
    try:
        if secret is None:
            _refuse_other_user(connection.socket, is_listening=True)
    except OSError:
        connection.close()
        raise
    return connection


def _refuse_other_user(connected: socket.socket, *, is_listening: bool) -> None:
    """Raise `PermissionError` if the peer is on loopback, and its socket is neither ours nor root's."""
    host, port = connected.getpeername()[:2]
    peer = ip_address(host)
    if not peer.is_loopback:
        return
    users = disk.tcp_owners(peer.packed, port, is_listening=is_listening)
    if not users or users - {0, disk.user_id()}:
        raise PermissionError(f"the peer at {host}, port {port} is another user's process, and there is no secret")
