"""Without a secret, another user of the machine can neither connect to a host nor pose as one."""

import contextlib
import os
import socket

import pytest

from kafkalite.network.replication.connection import accept, connect, connect_to_trusted

pytestmark = pytest.mark.needs("root", "loopbacks")
STRANGER = 4001


def socket_of(user: int) -> socket.socket:
    os.seteuid(user)
    try:
        return socket.socket()
    finally:
        os.seteuid(0)


@pytest.mark.parametrize("user", [0, STRANGER])
def test_only_the_same_user_is_a_peer(user: int) -> None:
    def outcome() -> contextlib.AbstractContextManager[object]:
        return pytest.raises(PermissionError, match="another user") if user else contextlib.nullcontext()

    with socket.create_server(("127.0.0.2", 0)) as listening, socket_of(user) as client:
        client.connect(listening.getsockname())
        with listening.accept()[0] as accepted, outcome():
            accept(accepted, 60, None)
    with socket_of(user) as listening:
        listening.bind(("127.0.0.2", 0))
        listening.listen()
        connect(listening.getsockname(), 60).close()
        with outcome():
            connect_to_trusted(listening.getsockname(), 60, None).close()
