"""Ports for the hosts of a cluster on this machine."""

import atexit
import contextlib
import os
import socket

FIRST_PORT, LAST_PORT, PORTS = 10_000, 32_000, 5
"""Below those that the system chooses itself."""


def free_ports() -> int:
    """The first of four ports in a row that nobody uses. The fifth stays taken, so that no other test gets them."""
    begin = os.getpid() * 40 % (LAST_PORT - FIRST_PORT)
    for number in range(0, LAST_PORT - FIRST_PORT, PORTS):
        port = FIRST_PORT + (begin + number) % (LAST_PORT - FIRST_PORT) // PORTS * PORTS
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            guard = stack.enter_context(socket.create_server(("127.0.0.1", port + PORTS - 1)))
            for other in range(port, port + PORTS - 1):
                stack.enter_context(socket.create_server(("127.0.0.1", other)))
            atexit.register(guard.dup().close)
            return port
    raise AssertionError("no four ports in a row are free")
