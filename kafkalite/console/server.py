"""Runs the console on this machine until Ctrl-C."""

import logging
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
    tell: Callable[[str], object],
) -> None:
    """Serve the console of an open store; call `tell` with its address once browsers can connect.

    Port 0 picks a free one. Raises `OSError` if the port is taken, and `KeyboardInterrupt` at the end.
    """
    token = secrets.token_urlsafe()
    with socket.create_server((HOSTS[0], port)) as listener:
        console = app(store, target, token, write=write, config=config)
        server_config = uvicorn.Config(console, log_config=None, access_log=False, timeout_graceful_shutdown=1)
        tell(f"http://{HOSTS[0]}:{listener.getsockname()[1]}/?token={token}")  # the system queues early connections
        _Server(server_config).run([listener])


class _Server(uvicorn.Server):
    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        """End. Open pages have streams that do not end by themselves; cutting them is no error to report."""
        logging.getLogger("uvicorn.error").setLevel(logging.CRITICAL)
        super().handle_exit(sig, frame)
