"""A connection's timeout is the time without progress, and a follower reports its progress."""

import contextlib
import random
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from kafkalite.network.replication.connection import (
    ACK,
    DATA,
    HELLO,
    PROGRESS,
    SEND_BYTES,
    Message,
    ReplicationConnection,
    json_body,
)
from kafkalite.network.replication.node import negotiate
from kafkalite.network.replication.versions import own_versions
from tests.kit.manual_clock import ManualClock, until

Pair = tuple[ReplicationConnection, ReplicationConnection]
LARGE = 32 << 20
"""More than the sockets buffer."""


@pytest.fixture
def pair() -> Iterator[Pair]:
    with (
        socket.create_server(("127.0.0.1", 0)) as port,
        socket.create_connection(port.getsockname()) as leader,
        port.accept()[0] as follower,
    ):
        yield ReplicationConnection(leader, 60), ReplicationConnection(follower, 60)


def test_a_sender_hears_progress_while_its_buffer_is_full(pair: Pair) -> None:
    leader, follower = pair
    body = random.randbytes(LARGE)
    leader.on_progress = heard = Mock()
    with ThreadPoolExecutor() as pool:
        sending = pool.submit(leader.send, Message(DATA, body=body))
        follower.send(Message(PROGRESS))
        until(lambda: heard.called)
        assert not sending.done()
        is_equal = follower.receive().body == body
    follower.send(Message(PROGRESS))
    follower.send(Message(ACK))
    assert is_equal
    assert leader.receive().kind == ACK
    assert heard.call_count >= 2


def test_a_long_message_is_sent_in_parts(pair: Pair) -> None:
    """With TLS, the timeout covers all that one call is given."""
    leader, follower = pair
    leader.socket = real = Mock(wraps=leader.socket)
    with ThreadPoolExecutor() as pool:
        pool.submit(leader.send, Message(DATA, body=bytes(10 * SEND_BYTES)))
        follower.receive()
    assert max(len(call.args[0]) for call in real.send.mock_calls + real.sendall.mock_calls) == SEND_BYTES


def test_a_sender_times_out_if_nothing_is_received(pair: Pair) -> None:
    pair[0].socket.settimeout(0.01)
    with pytest.raises(TimeoutError):
        pair[0].send(Message(DATA, body=bytes(LARGE)))


def test_a_follower_reports_progress_during_a_long_message(pair: Pair, manual_clock: ManualClock) -> None:
    leader, follower = pair
    hello = Message(HELLO, body=json_body(leader="a:1", versions=own_versions()))
    assert not negotiate(follower, "b", hello)
    manual_clock.jump(1)
    leader.socket.sendall(b"a part")
    follower.on_progress = heard = Mock()
    assert follower.read(100) == b"a part"
    assert heard.call_count == 1
    follower.send(Message(ACK))
    with contextlib.closing(leader):
        assert leader.receive().kind == PROGRESS
