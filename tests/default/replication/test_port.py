"""The replication port keeps few connections that have not authenticated."""

import contextlib
import socket

from kafkalite.replication.connection import STATUS, Message, ReplicationConnection, connect
from kafkalite.replication.port import MAX_UNAUTHENTICATED, Port
from tests.kit.manual_clock import until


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

        assert is_answered(early := connected())
        strangers = [connected() for _ in range(MAX_UNAUTHENTICATED)]
        for oldest in range(3):
            strangers.append(connected())
            assert strangers[oldest].socket.recv(1) == b""
        assert is_answered(connected())
        assert is_answered(early)
        port.close()
        assert strangers[-1].socket.recv(1) == b""
