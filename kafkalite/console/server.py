"""Runs the console on this machine until Ctrl-C."""

import logging
import mimetypes
import secrets
import socket
from collections.abc import Callable
from types import FrameType

import uvicorn

import kafkalite
from kafkalite.console.access import HOSTS
from kafkalite.console.app import app
from kafkalite.console.query import Config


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
    with socket.create_server((HOSTS[0], port)) as listener:
        console = app(store, target, token, write=write, config=config)
        server_config = uvicorn.Config(console, log_config=None, access_log=False, timeout_graceful_shutdown=1)
        on_ready(f"http://{HOSTS[0]}:{listener.getsockname()[1]}/?token={token}")  # early connections are queued
        _Server(server_config).run([listener])


class _Server(uvicorn.Server):
    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        """Shut down. Open pages have endless streams, and closing them is not worth an error message."""
        logging.getLogger("uvicorn.error").setLevel(logging.CRITICAL)
        super().handle_exit(sig, frame)
