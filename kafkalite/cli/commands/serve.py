"""`kafkalite serve`: run a Kafka protocol server and a schema registry until SIGTERM or Ctrl-C."""

import contextlib
import threading
from collections.abc import Mapping
from functools import partial
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, TypedDict

import rich_click as click
from rich.text import Text

import kafkalite
from kafkalite.api.connect import MEMORY
from kafkalite.cli import output
from kafkalite.cli.app import examples
from kafkalite.cli.backup_options import MakeUploader, backup_options, last_upload_failed
from kafkalite.cli.options import (
    NonEmptyPath,
    command_config_option,
    connect,
    is_url,
    require_extra,
    settings_option,
    store_argument,
)
from kafkalite.cli.service import (
    ServiceCommand,
    http_port_option,
    live_display,
    monitoring,
    query_runner_class,
    super_users_of,
)
from kafkalite.config import resolved
from kafkalite.network.server.configs import find_setting
from kafkalite.network.server.http.server_watch import ServerWatch
from kafkalite.network.server.monitoring import BrokerState
from kafkalite.network.server.server import tls_of
from kafkalite.system import disk, signals

if TYPE_CHECKING:
    from kafkalite.registry import Registry

REFRESH_SECONDS: Final = 1.0
"""The refresh interval of the status line."""


class SecurityOptions(TypedDict):
    """The security options of both the server and the registry."""

    tls_cert: str | None
    tls_key: str | None
    insecure: bool


@click.command(
    cls=ServiceCommand,
    epilog=examples(
        "kafkalite serve shop.klite",
        "kafkalite serve shop.klite --port 19092 -c num.partitions=3",
        "kafkalite serve shop.klite --registry-port 8081",
        "kafkalite serve shop.klite --sql",
        "kafkalite serve :memory: --port 0 -c node.id=0",
        "kafkalite serve shop.klite --host 0.0.0.0 --tls-cert cert.pem --tls-key key.pem "
        "-c advertised.listeners=example.com:9092",
    ),
)
@command_config_option
@partial(store_argument, allows_url=True, allows_memory=True)
@click.option("--host", default="127.0.0.1", show_default=True, metavar="ADDRESS", help="The address to listen on.")
@click.option(
    "-p",
    "--port",
    type=click.IntRange(0, 65535),
    default=9092,
    show_default=True,
    help="The port to listen on; 0 picks a free one.",
)
@click.option(
    "--tls-cert",
    type=NonEmptyPath(),
    metavar="FILE",
    help="Enable TLS with the certificate chain in this PEM file.",
)
@click.option("--tls-key", type=NonEmptyPath(), metavar="FILE", help="The private key, if it is in a separate file.")
@click.option(
    "--insecure",
    is_flag=True,
    help="Allow remote clients without TLS or users, and a private store without users. Without users, anyone who "
    "can connect may read and write everything.",
)
@click.option(
    "--registry-port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Also serve a schema registry on this port; the usual one is 8081.",
)
@http_port_option
@click.option("--sql", "runs_sql", is_flag=True, help="Also run the persistent SQL queries of the store.")
@backup_options
@settings_option
def serve(
    store: str,
    *,
    host: str,
    port: int,
    tls_cert: str | None,
    tls_key: str | None,
    insecure: bool,
    registry_port: int | None,
    http_port: int | None,
    runs_sql: bool,
    backup: MakeUploader | None,
    settings: dict[str, str],
) -> None:
    """Serve a store to Kafka clients, as a single-broker cluster.

    The store is created if it is missing. Other processes may keep using it directly. SIGTERM and Ctrl-C stop the
    server after it has answered in-flight requests. If STORE is `:memory:`, the server uses a temporary store that is
    deleted when it stops, and `-c` takes store settings as well as server settings.

    When everything is ready, standard output gets one line of JSON, with `bootstrap`, `path`, `registry` and `metrics`.
    Whatever is not served is null, as `bootstrap` and `path` are if STORE is a kafka:// URL.

    If the store has users, clients log in with SASL: see `kafkalite user`, and `kafkalite acl` for what each may do.
    Listening on a non-loopback address requires users and TLS. A store that only its owner may read requires users.

    STORE may also be the kafka://HOST:PORT of a kafkalite server or replicated store. The command then starts no
    broker, and runs only the schema registry (--registry-port) and the persistent queries (--sql).
    """
    if is_url(store) and registry_port is None and not runs_sql:
        raise click.UsageError(f"{store} is already served: pass a path, or add --registry-port to run only a registry")
    if is_url(store) and http_port is not None:
        raise click.UsageError(f"--http-port needs a store's path: for the metrics of {store}, run `kafkalite metrics`")

    runner_class = query_runner_class() if runs_sql else None
    signals.terminate_like_ctrl_c(on_hangup=store == MEMORY)
    # Java also raises this limit, which caps the connections and the group members.
    disk.raise_open_file_limit()
    server = None
    watch = ServerWatch()
    has_started = threading.Event()
    state = partial(_state_of, watch, has_started)
    tls = tls_of(tls_cert, tls_key)
    ready: dict[str, str | None] = dict.fromkeys(("bootstrap", "path", "registry"))

    with monitoring(host, http_port, tls, state, settings) as metrics_url, contextlib.ExitStack() as stack:
        access = SecurityOptions(tls_cert=tls_cert, tls_key=tls_key, insecure=insecure)
        temporary = None
        if not is_url(store):
            store_settings, server_settings = _split_settings(store, settings)
            served = stack.enter_context(kafkalite.connect(store, config=store_settings))
            if store == MEMORY:
                temporary = served
                store = served.location
            server = kafkalite.Server(
                served, host, port, server_settings, tls, insecure=insecure, on_start=watch.attach
            )
            stack.enter_context(server)
            ready |= {"bootstrap": server.bootstrap, "path": served.location}

        if backup is not None:
            backed_up = stack.enter_context(connect(store))
            uploader = stack.enter_context(backup(backed_up))
            if server is not None:
                # The server closes before the uploader, so that the last upload has all acknowledged records.
                stack.callback(server.close)

        if registry_port is not None:
            # Opened by its path, a temporary store would count as one that its owner has made private.
            opened = stack.enter_context(connect(store)) if temporary is None else temporary
            registry = stack.enter_context(start_registry(opened, host, registry_port, access, settings))
            output.print_message(f"the schema registry is at {registry.url}")
            ready["registry"] = registry.url
        if runner_class is not None:
            queried = stack.enter_context(connect(store))
            stack.enter_context(runner_class(queried))

        try:
            # Readiness begins inside this block, so that stopping a process that is ready always ends with status 0.
            has_started.set()
            _announce(store, server, ready | {"metrics": metrics_url})
            _watch(server)
        except KeyboardInterrupt:
            output.print_message("stopping")

    if backup is not None and not uploader.close():
        raise last_upload_failed(store)


def _state_of(watch: ServerWatch, has_started: threading.Event) -> BrokerState:
    """Return the broker's state. It is not ready until the backup, the registry and the queries have started too."""
    state = watch.state()
    if has_started.is_set():
        return state
    return state._replace(not_ready_reason="the server is starting")


def _split_settings(store: str, settings: Mapping[str, str]) -> tuple[dict[str, str], Any]:
    """Split `-c` into the store's settings, which only `:memory:` takes, and the validated settings of the server."""
    store_settings = {}
    if store == MEMORY:
        store_settings = {name: text for name, text in settings.items() if find_setting("store", name)}
    server_settings = {name: settings[name] for name in settings.keys() - store_settings}
    return store_settings, resolved("server", {}, server_settings)


def _announce(store: str, server: kafkalite.Server | None, addresses: Mapping[str, str | None]) -> None:
    """Report that everything is ready: to the user on standard error, and to programs on standard output."""
    if server is not None:
        output.print_message(f"{store} is served at {server.bootstrap}; press Ctrl-C to stop")
    output.print_json(addresses)


def start_registry(
    store: kafkalite.Store, host: str, port: int, access: SecurityOptions, settings: Mapping[str, str]
) -> "Registry":
    """Start a schema registry with the server's `super.users`."""
    require_extra("kafkalite.registry")
    from kafkalite.registry import Registry  # noqa: PLC0415  (it needs the extra)

    return Registry(store, host, port, **access, super_users=super_users_of(settings))


def _watch(server: kafkalite.Server | None) -> None:
    """Show the server's activity until interrupted."""
    with live_display() as live:
        while server is None or live is None:
            sleep(signals.WAIT_SECONDS)

        previous_time = monotonic()
        previous_count = server.request_count
        while True:
            sleep(REFRESH_SECONDS)
            now = monotonic()
            count = server.request_count
            rate = output.count(round((count - previous_count) / (now - previous_time)))
            clients = output.plural(server.connection_count, "connection")
            live.update(Text(f"{clients}, {rate} requests/s", style="bold"), refresh=True)
            previous_time = now
            previous_count = count
