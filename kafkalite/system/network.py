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
            if frame.f_code.co_name == "_create":  # `ssl.SSLSocket._create` has the new socket in its variable `self`.
                tls_socket = frame.f_locals.get("self")
                if isinstance(tls_socket, socket.socket):
                    tls_socket.close()
        raise


def wake_listener(listener: socket.socket) -> None:
    """Wake a thread that waits in `accept`, by connecting. Only Linux can shut a listening socket down."""
    host, port = listener.getsockname()[:2]
    loopback_by_wildcard = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  (nothing is bound here)
    host = loopback_by_wildcard.get(host, host)
    with contextlib.suppress(OSError):
        socket.create_connection((host, port), timeout=1).close()
