"""The server: lets Kafka's clients work on a store that local processes use at the same time.

It runs an event loop in a thread of its own, beside any program. One server at a time serves a store: it holds the lock
SERVER. A forked child closes the parent's sockets; the server stays in the parent.
"""

import asyncio
import contextlib
import os
import socket
import ssl
import threading
from concurrent.futures import Future
from ipaddress import ip_address
from typing import Any, Final, Self, Unpack

from kafkalite import config as settings_table
from kafkalite.aio.threads import tell_loop
from kafkalite.api.connect import connect
from kafkalite.api.store import Store, check_writable, close_with, engine_of
from kafkalite.config import ConfigMapping, ServerSettings
from kafkalite.errors import ConfigError, StoreBusyError, noted_on
from kafkalite.formats.records.checksum import crc32c
from kafkalite.formats.schemas.apis.api_versions import ApiVersion
from kafkalite.server import forwarding
from kafkalite.server.apis import ENDPOINTS
from kafkalite.server.broker import Broker
from kafkalite.server.brokers import Cluster, Envelope
from kafkalite.server.listener import Listener
from kafkalite.server.tls import server_context
from kafkalite.storage.engine import Engine
from kafkalite.system import disk, lifecycle

PORT: Final = 9092
"""Kafka's."""
ANYWHERE: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  (what they stand for)
"""Addresses that mean all interfaces of the machine, and the one at which it reaches itself."""


def serve(
    store: Store | str | os.PathLike[str],
    host: str = "127.0.0.1",
    port: int = PORT,
    *,
    tls_cert: str | os.PathLike[str] | None = None,
    tls_key: str | os.PathLike[str] | None = None,
    insecure: bool = False,
    config: ConfigMapping | None = None,
    **settings: Unpack[ServerSettings],
) -> "Server":
    """Serve a store to Kafka's clients until the server is closed: `with kafkalite.serve("shop.klite") as server:`.

    `store` is an open store, or a path for `connect`. Clients use `server.bootstrap` as their `bootstrap.servers`. With
    `port=0` the system chooses a free port.

    If the store has users (`store.add_user`), clients log in with SASL: PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512. The
    store's ACLs say what each user may do; without any, it is everything (`store.add_acls`). `tls_cert` is a PEM file
    with the certificate, followed by those that lead to its authority. `tls_key` has its key, if that is not in the
    same file. Other machines can reach the server only if it has both users and TLS, or with `insecure=True`.

    Raises `StoreBusyError` if the store is served already, `ConfigError`, `OSError` if the address is in use,
    `UnsupportedError` without the extra `wire`, and the errors of `connect`.
    """
    found = settings_table.resolved("server", settings, config)
    if tls_key is not None and tls_cert is None:
        raise ConfigError(f"tls_key={os.fspath(tls_key)!r} has no certificate: give tls_cert= as well")
    tls = None if tls_cert is None else server_context(tls_cert, tls_key)
    if isinstance(store, Store):
        return Server(store, host, port, found, tls, insecure=insecure)
    opened = connect(store)
    try:
        return Server(opened, host, port, found, tls, insecure=insecure, closes_store=True)
    except BaseException:
        opened.close()
        raise


class Server:
    """A running server, from `kafkalite.serve`; a context manager."""

    def __init__(
        self,
        store: Store,
        host: str,
        port: int,
        settings: dict[str, Any],
        tls: ssl.SSLContext | None,
        *,
        insecure: bool,
        closes_store: bool = False,
        cluster: Cluster | None = None,
    ) -> None:
        check_writable(store)
        crc32c(b"", b"")  # raises without the extra `wire`: no client could read a record
        self._store = store
        self._engine = engine_of(store)
        self._closes_store = closes_store
        self._is_closed = False
        self._tls = tls
        self._cluster = cluster
        listening = listen(host, port, has_tls=tls is not None, has_users=bool(store.users()), insecure=insecure)
        self.host, self.port = listening.getsockname()[:2]
        started: Future[None] = Future()
        self._thread = threading.Thread(
            target=self._run, args=(listening, settings, started), name="kafkalite-server", daemon=True
        )
        with contextlib.ExitStack() as on_error:
            on_error.callback(listening.close)
            _claim(self._engine)
            on_error.callback(_let_go, self._engine)
            self._thread.start()
            started.result()
            on_error.pop_all()
        lifecycle.reset_in_child(self._abandon)
        close_with(store, self)
        if cluster is not None:
            cluster.on_start(self._answer)

    def __repr__(self) -> str:
        return f"<Server of {self._store!r} at {self.bootstrap}{', closed' if self._is_closed else ''}>"

    @property
    def bootstrap(self) -> str:
        """The server's address for clients: `host:port`."""
        host = ANYWHERE.get(self.host, self.host)
        return f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"

    @property
    def connection_count(self) -> int:
        """Number of connected clients."""
        return self._listener.connection_count

    @property
    def request_count(self) -> int:
        """Number of answered requests."""
        return self._broker.request_count

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the server"):
            self.close()

    @lifecycle.closing
    def close(self) -> None:
        """Answer the requests that have come, and close all connections; idempotent."""
        if self._is_closed:
            return
        self._is_closed = True
        try:
            tell_loop(self._loop, self._ending.set)
            self._thread.join()
        finally:
            _let_go(self._engine)
            if self._closes_store:
                self._store.close()

    def _answer(self, envelope: Envelope) -> "Future[bytes]":
        """Handle a request that a follower forwarded. Raises `RuntimeError` if the server is closed."""
        answering = forwarding.answer(self._broker, ENDPOINTS[envelope.api_key], envelope)
        try:
            return asyncio.run_coroutine_threadsafe(answering, self._loop)
        except RuntimeError:
            answering.close()
            raise

    def _run(self, listening: socket.socket, settings: dict[str, Any], started: "Future[None]") -> None:
        try:
            asyncio.run(self._serve(listening, settings, started))
        except BaseException as error:
            if started.done():
                raise
            started.set_exception(error)

    async def _serve(self, listening: socket.socket, settings: dict[str, Any], started: "Future[None]") -> None:
        self._loop, self._ending = asyncio.get_running_loop(), asyncio.Event()
        versions = [
            ApiVersion(api_key=key, min_version=one.versions[0], max_version=one.versions[1])
            for key, one in ENDPOINTS.items()
        ]
        self._broker = Broker(self._store, settings, versions, self._cluster)
        try:
            self._listener = Listener(listening, self._broker, self._tls)
            started.set_result(None)
            await self._ending.wait()
            await self._listener.close()
        finally:
            self._broker.close()

    def _abandon(self) -> None:
        """In a forked child: the server belongs to the parent."""
        if not self._is_closed:
            self._is_closed = True
            self._listener.abandon()


def listen(host: str, port: int, *, has_tls: bool, has_users: bool, insecure: bool) -> socket.socket:
    """A socket at an address. Without users or TLS other machines must not reach it, unless `insecure` allows it."""
    needs = {"TLS (tls_cert, tls_key)": has_tls, "a user (`kafkalite user add`)": has_users}
    lacks = [] if insecure else [name for name, has in needs.items() if not has]
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listening = socket.create_server((host, port), family=family)
    address = listening.getsockname()[0]
    if not lacks or ip_address(address).is_loopback:
        return listening
    listening.close()
    raise ConfigError(
        f"other machines reach host={host!r}, and this server lacks {' and '.join(lacks)}: add that, or listen at "
        "127.0.0.1, or allow it with `insecure` if nobody in that network can do harm"
    )


def _claim(engine: Engine) -> None:
    """Take the lock SERVER; raises `StoreBusyError` when the store is served already."""
    lock = engine.locks.server
    with lock.threads:
        pid = disk.process_id()
        if not lock.is_held:
            try:
                lock.take(0)
            except StoreBusyError:
                pid = lock.holder()
            else:
                lock.is_held = True
                return
    raise StoreBusyError(
        f"{engine.place.path} is served already, by process {pid}: connect to that server, or end it first"
    )


def _let_go(engine: Engine) -> None:
    lock = engine.locks.server
    with lock.threads:
        lock.release()
        lock.is_held = False
