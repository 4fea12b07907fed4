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

HELLO: Final = b"H"
REFUSED: Final = b"R"
BUSY: Final = b"W"
TAIL: Final = b"T"
AHEAD: Final = b"X"
START: Final = b"S"
NEW: Final = b"N"
COPY: Final = b"C"
DATA: Final = b"D"
PING: Final = b"P"
BLOCKED: Final = b"B"
ACK: Final = b"A"
PROGRESS: Final = b"G"
STATUS: Final = b"Q"
FORWARD: Final = b"F"

FULL: Final = b"full"
"""The body of an ACK if the follower has no room for the segment that the leader asked about."""
STALLED: Final = b"stalled"
"""The body of an ACK if the follower's disk hangs or is full."""

HEAD: Final = Struct(">4scQQQI")
"""What precedes a message's body: `MAGIC`, the other fields of `Message`, and the size of the body."""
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


def json_body(**fields: object) -> bytes:
    """Encode a JSON body."""
    return json.dumps(fields).encode()


class ReplicationConnection:
    """A connection between two hosts. Raises `OSError`, also for a message that is malformed."""

    def __init__(self, connected: socket.socket, timeout: float) -> None:
        self.socket = connected
        self.on_progress: Callable[[], object] | None = None
        """Called when PROGRESS arrives, or a part of a long message."""
        self.reports_progress = False
        """Whether `report_progress` sends anything. Only a follower sends PROGRESS."""
        self._sent_at = 0.0
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connected.settimeout(timeout)

    def send(self, message: Message) -> None:
        """Send a message."""
        head = HEAD.pack(MAGIC, message.kind, message.epoch, message.published, message.position, len(message.body))
        if len(message.body) > SEND_BYTES:
            self.socket.sendall(head)
            self.write(message.body)
        else:
            self.socket.sendall(head + message.body)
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
                _, events = ready[0]
                if not events & selectors.EVENT_READ:
                    # With TLS, one call sends all that it is given, and would have to do so within one timeout.
                    sent_bytes = self.socket.send(rest[:SEND_BYTES])
                    rest = rest[sent_bytes:]
                elif self._receive(0).kind != PROGRESS:
                    raise ConnectionError("the peer answered a message that it has not received")

    def report_progress(self) -> None:
        """Send PROGRESS, unless something was just sent. A failure shows at the next call."""
        if self.reports_progress and clock.monotonic() - self._sent_at >= HEARTBEAT_SECONDS:
            with contextlib.suppress(OSError):
                self.send(Message(PROGRESS))

    def receive(self, max_bytes: int = MAX_BYTES) -> Message:
        """Wait for the next message other than PROGRESS, which has a body of at most `max_bytes` bytes."""
        while True:
            message = self._receive(max_bytes)
            if message.kind != PROGRESS or not self.on_progress:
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
    if secret is not None:
        connected = secret.connecting().wrap_socket(connected)
    return ReplicationConnection(connected, timeout)


def accept(accepted: socket.socket, timeout: float, secret: Secret | None) -> ReplicationConnection:
    """Accept a connection; the server side of `connect`."""
    accepted.settimeout(timeout)
    if secret is None:
        _refuse_other_user(accepted, is_listening=False)
    else:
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
