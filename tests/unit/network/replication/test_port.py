"""The replication port limits the number of unauthenticated connections."""

import contextlib
import socket
import threading

from kafkalite.network.replication.connection import HEAD, MAGIC, STATUS, Message, ReplicationConnection, connect
from kafkalite.network.replication.port import MAX_UNAUTHENTICATED, Port
from tests.kit.manual_clock import ManualClock, until


def echo(connection: ReplicationConnection, greeting: Message) -> None:
    while True:
        connection.send(greeting)
        greeting = connection.receive()


def test_unauthenticated_connections_evict_each_other_and_no_host() -> None:
    listening = socket.create_server(("127.0.0.1", 0))
    address = listening.getsockname()
    with contextlib.ExitStack() as stack:
        port = stack.enter_context(contextlib.closing(Port(listening, None, 3600, echo)))

        def connected() -> ReplicationConnection:
            until(lambda: not port._closing)
            return stack.enter_context(contextlib.closing(connect(address, 60)))

        def is_answered(host: ReplicationConnection) -> bool:
            host.send(Message(STATUS))
            return host.receive().kind == STATUS

        early = connected()
        assert is_answered(early)
        strangers = [connected() for _ in range(MAX_UNAUTHENTICATED)]
        for oldest in range(3):
            strangers.append(connected())
            assert strangers[oldest].socket.recv(1) == b""
        assert is_answered(connected())
        assert is_answered(early)
        port.close()
        assert strangers[-1].socket.recv(1) == b""


def test_a_greeting_gets_no_more_time_for_making_progress(manual_clock: ManualClock) -> None:
    listening = socket.create_server(("127.0.0.1", 0))
    is_served = threading.Event()
    with (
        contextlib.closing(Port(listening, None, 3600, lambda *_: is_served.set())) as port,
        socket.create_connection(listening.getsockname(), 60) as slow,
    ):
        slow.sendall(HEAD.pack(MAGIC, STATUS, 0, 0, 0, 4096))
        until(lambda: port._unauthenticated)

        def is_closed() -> bool:
            manual_clock.jump(3000)
            with contextlib.suppress(OSError):
                slow.send(b" ")
            return not port._unauthenticated

        until(is_closed)
        assert not is_served.is_set()
