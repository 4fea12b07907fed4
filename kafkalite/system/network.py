"""Sockets: the differences between platforms."""

import contextlib
import socket


def host_and_port(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def wake_listener(listener: socket.socket) -> None:
    """Wake a thread that waits in `accept`, by connecting. Only Linux can shut a listening socket down."""
    host, port = listener.getsockname()[:2]
    loopback_by_wildcard = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  (nothing is bound here)
    host = loopback_by_wildcard.get(host, host)
    with contextlib.suppress(OSError):
        socket.create_connection((host, port), timeout=1).close()
