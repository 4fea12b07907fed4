"""Runs the console on this machine until Ctrl-C."""

import asyncio
import logging
import mimetypes
import secrets
import socket
from collections.abc import Callable
from types import FrameType
from typing import Final

import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

import kafkalite
from kafkalite.console.access import HOSTS, has_token
from kafkalite.console.app import app
from kafkalite.console.query import Config
from kafkalite.runtime.log import limiting

MAX_UNAUTHENTICATED: Final = 64
"""Connections that have not sent the token. A new one replaces the oldest."""


def serve(
    store: kafkalite.Store,
    target: str,
    port: int = 0,
    *,
    write: bool = False,
    config: Config | None = None,
    on_ready: Callable[[str], object],
) -> None:
    """Serve the console of an open store until Ctrl-C.

    Args:
        store: The store to show.
        target: The path or URL that `store` was opened with.
        port: The port on 127.0.0.1. 0 picks a free one.
        write: Whether the page may change the store.
        config: The connection settings that `store` was opened with. Queries open their own connections.
        on_ready: Called with the URL once browsers can connect.

    Raises:
        OSError: The port is in use.
        KeyboardInterrupt: The console was stopped.
    """
    mimetypes.add_type("text/javascript", ".js")  # on Windows, the registry may name a type that browsers refuse
    token = secrets.token_urlsafe()
    with socket.create_server((HOSTS[0], port)) as listener, limiting("asyncio"), limiting("uvicorn.error"):
        console = app(store, target, token, write=write, config=config)
        server_config = _limited(console, token)
        on_ready(f"http://{HOSTS[0]}:{listener.getsockname()[1]}/?token={token}")  # early connections are queued
        _Server(server_config).run([listener])


def _limited(console: ASGIApp, token: str) -> uvicorn.Config:
    """Configure a server whose file descriptors cannot be used up by other users of this machine."""
    unauthenticated: dict[object, asyncio.Transport] = {}

    class Connection(H11Protocol):
        """A connection that is in `unauthenticated`, by its client's address, until it sends the token."""

        def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
            super().connection_made(transport)
            unauthenticated[self.client] = transport
            if len(unauthenticated) > MAX_UNAUTHENTICATED:
                unauthenticated.pop(next(iter(unauthenticated))).abort()

        def connection_lost(self, exc: Exception | None) -> None:
            unauthenticated.pop(self.client, None)
            super().connection_lost(exc)

    async def application(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and has_token(scope, token):
            unauthenticated.pop(scope["client"], None)
        await console(scope, receive, send)

    return uvicorn.Config(
        application,
        http=Connection,
        ws="none",
        proxy_headers=False,
        backlog=MAX_UNAUTHENTICATED // 4,
        log_config=None,
        access_log=False,
        timeout_graceful_shutdown=1,
    )


class _Server(uvicorn.Server):
    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        """Shut down. Open pages have endless streams, and closing them is not worth an error message."""
        logging.getLogger("uvicorn.error").setLevel(logging.CRITICAL)
        super().handle_exit(sig, frame)
