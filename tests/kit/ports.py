"""Ports for servers that cannot use port 0: their address is needed before they start, or they restart.

A process owns a block of ports by listening on the block's first port until it exits, and returns each of the others
only once. The blocks are below the ephemeral ports, which the kernel assigns to clients and to port 0: by default,
those start at 32768 on Linux, and at 49152 on macOS and Windows. So a port stays reserved while its server is down.
"""

import atexit
import contextlib
import os
import socket
import threading

BLOCKS = range(11_000, 32_000, 100)
"""The first port of each block. Browsers refuse 10080."""

_lock = threading.Lock()
_unused: dict[int, range] = {}
"""The rest of the current block, by process id: a forked child needs its own."""


def reserve_port(count: int = 1) -> int:
    """Return the first of `count` consecutive ports that belong to the caller until this process exits."""
    assert 0 < count < BLOCKS.step
    with _lock:
        while True:
            unused = _unused.get(os.getpid(), range(0))
            if len(unused) < count:
                unused = _claim_block()
            _unused[os.getpid()] = unused[count:]
            if all(map(_is_free, unused[:count])):
                return unused[0]


def reserve_host_ports() -> int:
    """Return the first of the four ports that a host of a replicated store uses."""
    return reserve_port(4)


def _claim_block() -> range:
    """Claim a block that no process owns, and return its usable ports."""
    for number in range(len(BLOCKS)):
        first = BLOCKS[(os.getpid() + number) % len(BLOCKS)]
        with contextlib.suppress(OSError):
            listener = socket.create_server(("127.0.0.1", first))
            atexit.register(listener.close)  # This reference also keeps the socket open until the exit.
            return range(first + 1, first + BLOCKS.step)
    raise AssertionError(f"all blocks of ports in {BLOCKS} are in use: stop the processes of earlier test runs")


def _is_free(port: int) -> bool:
    """Return whether no unrelated program uses the port."""
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.bind(("127.0.0.1", port))
        return True
    return False
