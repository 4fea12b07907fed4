"""Sockets: the differences between platforms, and between versions of Python."""

import contextlib
import socket
import traceback
from collections.abc import Iterator


def host_and_port(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@contextlib.contextmanager
def starting_tls() -> Iterator[None]:
    """Close the TLS socket if a `wrap_socket` in this block fails.

    If the peer has reset the connection, Python before 3.12.2 raises without closing it (python/cpython#113280). By
    then it owns the descriptor, and only the traceback refers to it.
    """
    try:
        yield
    except OSError as error:
        for frame, _ in traceback.walk_tb(error.__traceback__):
            if frame.f_code.co_name == "_create" and isinstance(created := frame.f_locals.get("self"), socket.socket):
                created.close()
        raise


def wake_listener(listening: socket.socket) -> None:
    """Wake a thread that waits in `accept`, by connecting. Only Linux can shut a listening socket down."""
    host, port = listening.getsockname()[:2]
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)  # noqa: S104  (it does not bind)
    with contextlib.suppress(OSError):
        socket.create_connection((host, port), 1).close()
