"""The server, which lets Kafka clients use a store concurrently with local processes.

It runs an event loop in its own thread, so it can be embedded in any program. Only one server at a time serves a store:
it holds the SERVER lock. A forked child closes the inherited sockets, and the server keeps running in the parent.
"""

import asyncio
import contextlib
import os
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from ipaddress import ip_address
from typing import Any, Final, Self, Unpack

from kafkalite import config as settings_table
from kafkalite.api.connect import connect
from kafkalite.api.store import Store, check_writable, close_with, engine_of, file_access_of
from kafkalite.config import ConfigMapping, ServerSettings
from kafkalite.errors import ConfigError, StoreBusyError, noted_on
from kafkalite.formats.records.checksum import crc32c
from kafkalite.network.protocol.apis.api_versions import ApiVersion
from kafkalite.network.server import forwarding
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.cluster_metadata import ForwardedRequest, Replication
from kafkalite.network.server.listener import SocketListener
from kafkalite.network.server.security.tls import StrPath, TlsProvider, server_tls
from kafkalite.runtime.log import limiting
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.storage.delay_timer import timer_of
from kafkalite.storage.engine import Engine
from kafkalite.system import descriptors, forking, lifecycle, permissions, processes
from kafkalite.system.loop import event_loop
from kafkalite.system.loop.threads import call_in_loop
from kafkalite.system.network import host_and_port

PORT: Final = 9092
"""Kafka's default port."""
WILDCARD_LOOPBACKS: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  (what they stand for)
"""The wildcard addresses, and the loopback address for each."""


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
    """Serve a store to Kafka clients from a background thread: `with kafkalite.serve("shop.klite") as server:`.

    The server stops working when the main thread ends, even if other threads continue. While it handles a request, it
    shortens `sys.getswitchinterval()` to 0.4 ms, unless your application has set its own.

    If the store has users (`Admin.add_user`), clients must authenticate with SASL PLAIN, SCRAM-SHA-256 or
    SCRAM-SHA-512. Every user has full access until ACLs are added (`Admin.add_acls`).

    Args:
        store: An open local store, or a path for `connect`. A store that is opened here is closed with the server.
        host: The address to listen on. Any address other than loopback requires both users and TLS, or `insecure`.
        port: The TCP port. 0 selects a free one.
        tls_cert: A PEM file with the server's certificate, followed by its intermediate certificates. Enables TLS.
            New connections get a renewed certificate as soon as this file and the key are valid together.
        tls_key: A PEM file with the private key, unless it is in `tls_cert`.
        insecure: Whether to accept connections from other machines without users or TLS, and to serve a store without
            users that only its owner may read.
        config: Settings by their dotted Kafka names, as an alternative to `**settings`.
        **settings: Server settings, such as `advertised_listeners`, `auto_create_topics_enable`, `num_partitions` and
            `super_users`. See "Server settings" in the settings reference.

    Returns:
        The running server. Clients use `server.bootstrap` as their `bootstrap.servers`.

    Raises:
        StoreBusyError: Another server is already serving the store.
        ConfigError: A setting is invalid, `host` requires users and TLS, or the store is private and has no users.
        OSError: The address is in use.
        UnsupportedError: The `wire` extra is missing, or the store is a `kafka://` connection.
        KafkaliteError: The store cannot be opened; see `connect`.
    """
    server_settings = settings_table.resolved("server", settings, config)
    tls = tls_of(tls_cert, tls_key)
    if isinstance(store, Store):
        return Server(store, host, port, server_settings, tls, insecure=insecure)
    opened = connect(store)
    try:
        return Server(opened, host, port, server_settings, tls, insecure=insecure, closes_store=True)
    except BaseException:
        opened.close()
        raise


def tls_of(cert: StrPath | None, key: StrPath | None) -> TlsProvider | None:
    """Return the TLS provider for `tls_cert` and `tls_key`, or None without them. Raises `ConfigError`."""
    if key is not None and cert is None:
        raise ConfigError(f"tls_key={os.fspath(key)!r} has no certificate: also pass tls_cert=")
    return None if cert is None else server_tls(cert, key)


@accepts_numpy
class Server:
    """A running Kafka-protocol server, returned by `kafkalite.serve`. It is a context manager.

    Attributes:
        host: The IP address that the server listens on.
        port: The TCP port that the server listens on.
    """

    def __init__(
        self,
        store: Store,
        host: str,
        port: int,
        settings: dict[str, Any],
        tls: TlsProvider | None,
        *,
        insecure: bool,
        closes_store: bool = False,
        cluster: Replication | None = None,
        on_start: Callable[[Broker, SocketListener], None] = lambda *_: None,
    ) -> None:
        check_writable(store)
        crc32c(b"", b"")  # raises without the extra `wire`: no client could read a record

        self._store = store
        self._engine = engine_of(store)
        self._closes_store = closes_store
        self._is_closed = False
        self._tls = tls
        self._cluster = cluster
        self._on_start = on_start

        has_users = bool(store.admin.users())
        # A host checks the store before it first replicates it. A follower's copy may be private even if that is not.
        if not has_users and not insecure and cluster is None:
            refuse_private(store)
        listening = listen(host, port, has_tls=tls is not None, has_users=has_users, insecure=insecure)
        self.host, self.port = listening.getsockname()[:2]
        started: Future[None] = Future()
        self._thread = threading.Thread(
            target=self._run, args=(listening, settings, started), name="kafkalite-server", daemon=True
        )
        with contextlib.ExitStack() as on_error:
            on_error.callback(listening.close)
            _claim(self._engine)
            on_error.callback(_release, self._engine)
            self._thread.start()
            started.result()
            on_error.pop_all()

        forking.reset_in_child(self._abandon)
        close_with(store, self)
        timer_of(self._engine).on_change()  # a host that has become the leader must set its timer
        if cluster is not None:
            cluster.on_start(self._handle_forwarded)

    def __repr__(self) -> str:
        state = ", closed" if self._is_closed else ""
        return f"<Server of {self._store!r} at {self.bootstrap}{state}>"

    @property
    def bootstrap(self) -> str:
        """The `host:port` that clients use as their `bootstrap.servers`."""
        return host_and_port(WILDCARD_LOOPBACKS.get(self.host, self.host), self.port)

    @property
    def connection_count(self) -> int:
        """The number of open client connections."""
        return self._listener.connection_count

    @property
    def request_count(self) -> int:
        """The number of requests handled since the server started."""
        return self._broker.request_count

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the server"):
            self.close()

    @lifecycle.closing
    def close(self) -> None:
        """Respond to the requests already received, and close all connections. Calling it again does nothing."""
        if self._is_closed:
            return
        self._is_closed = True
        try:
            call_in_loop(self._loop, self._ending.set)
            self._thread.join()
        finally:
            _release(self._engine)
            if self._closes_store:
                self._store.close()

    def _handle_forwarded(self, envelope: ForwardedRequest) -> "Future[bytes]":
        """Handle a request that a follower forwarded. Raises `RuntimeError` if the server is closed."""
        handling = forwarding.handle_forwarded(self._broker, ENDPOINTS[envelope.api_key], envelope)
        try:
            return asyncio.run_coroutine_threadsafe(handling, self._loop)
        except RuntimeError:
            handling.close()
            raise

    def _run(self, listening: socket.socket, settings: dict[str, Any], started: "Future[None]") -> None:
        try:
            with limiting("asyncio"), asyncio.Runner(loop_factory=event_loop.for_server) as runner:
                runner.run(self._serve(listening, settings, started))
        except BaseException as error:
            if started.done():
                raise
            started.set_exception(error)

    async def _serve(self, listening: socket.socket, settings: dict[str, Any], started: "Future[None]") -> None:
        """Serve until `_ending` is set. `started` tells the thread that created the server that it is listening."""
        self._loop = asyncio.get_running_loop()
        self._ending = asyncio.Event()
        versions = [
            ApiVersion(api_key=key, min_version=endpoint.api.first, max_version=endpoint.api.last)
            for key, endpoint in ENDPOINTS.items()
        ]

        self._broker = Broker(self._store, settings, versions, self._cluster)
        try:
            self._listener = SocketListener(listening, self._broker, self._tls)
            self._on_start(self._broker, self._listener)  # in the event loop, before it accepts a client
            started.set_result(None)
            await self._ending.wait()
            await self._listener.close(is_replica=self._cluster is not None)
        finally:
            self._broker.close()

    def _abandon(self) -> None:
        """Detach in a forked child: the server belongs to the parent."""
        if not self._is_closed:
            self._is_closed = True
            self._listener.abandon()


def refuse_private(store: Store) -> None:
    """Raise `ConfigError` if only its owner may read a store. For a port that would ask for no login."""
    access = file_access_of(store)
    if access is not None and permissions.is_owner_only(access):
        path = store.location
        raise ConfigError(
            f"only its owner may read {path}, but it has no users, so everyone on this machine could read it through "
            f"the server: require a login with `kafkalite user add {path} NAME`, or pass insecure=True (--insecure)"
        )


def listen(host: str, port: int, *, has_tls: bool, has_users: bool, insecure: bool) -> socket.socket:
    """Return a listening socket. A non-loopback address requires users and TLS, unless `insecure` is true."""
    missing = []
    if not has_tls:
        missing.append("TLS (tls_cert, tls_key)")
    if not has_users:
        missing.append("a user (`kafkalite user add`)")

    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    descriptors.fill_standard()
    listening = socket.create_server((host, port), family=family)
    address = listening.getsockname()[0]
    if insecure or not missing or ip_address(address).is_loopback:
        return listening

    listening.close()
    raise ConfigError(
        f"other machines can reach host={host!r}, and this server lacks {' and '.join(missing)}: add what is missing, "
        "listen on 127.0.0.1, or pass insecure=True (--insecure) if the network is trusted"
    )


def _claim(engine: Engine) -> None:
    """Acquire the SERVER lock. Raises `StoreBusyError` if the store is already being served."""
    lock = engine.locks.server
    with lock.threads:
        holder: processes.Process | None = processes.current()
        if not lock.is_held:
            try:
                lock.take(0)
            except StoreBusyError:
                holder = lock.holder()
            else:
                lock.is_held = True
                return

    name = f"process {holder}" if holder else "another process"
    raise StoreBusyError(f"{engine.place.path} is served already, by {name}: connect to that server, or stop it first")


def _release(engine: Engine) -> None:
    lock = engine.locks.server
    with lock.threads:
        lock.release()
        lock.is_held = False
