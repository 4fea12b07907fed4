"""`kafkalite cluster`: replicate a store across three or more hosts."""

import contextlib
import signal
import threading
from collections.abc import Callable

import rich_click as click
from click import get_current_context

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.app import LazyGroup, examples, fail
from kafkalite.cli.backup_options import MakeUploader, backup_options, last_upload_failed
from kafkalite.cli.commands.serve import SecurityOptions, start_registry
from kafkalite.cli.options import (
    NonEmptyPath,
    command_config_option,
    connection_config,
    json_option,
    settings_option,
    store_argument,
)
from kafkalite.cli.service import ServiceCommand, http_port_option, monitoring
from kafkalite.network.replication.etcd import existing_etcd
from kafkalite.network.replication.etcd_process import own_etcd
from kafkalite.network.replication.host import Host
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.recovery import recover as recover_cluster
from kafkalite.network.replication.replacing import replace_host
from kafkalite.network.replication.secret import Secret, make_secret
from kafkalite.network.replication.status import request_cluster_status, summarize
from kafkalite.runtime.log import Outage
from kafkalite.system import disk

RETRY_SECONDS = 0.5
PEERS = "a=10.0.0.1,b=10.0.0.2,c=10.0.0.3"


def _read_secret(_context: click.Context, _option: click.Parameter, path: str | None) -> Secret | None:
    if path is None:
        return None
    return Secret(path)


peers_option = click.option(
    "--peers",
    required=True,
    metavar="NAME=ADDRESS,…",
    help="The names and addresses of all hosts. Pass the same list on every host. The default port is 9092.",
)
etcd_option = click.option(
    "--etcd",
    multiple=True,
    metavar="URL",
    help="The URL of a member of an existing etcd cluster, which the hosts use to elect their leader. May be repeated. "
    "By default, each host runs its own etcd.",
)
secret_option = click.option(
    "--secret",
    type=NonEmptyPath(),
    metavar="FILE",
    callback=_read_secret,
    help="The shared secret, the same file on each host; see `kafkalite cluster secret`.",
)


@click.group(
    cls=LazyGroup, epilog=examples(f"kafkalite cluster run data/ --name a --peers {PEERS} --secret cluster.pem")
)
def cluster() -> None:
    """Replicate a store across several hosts, so that it survives the loss of one.

    The leader accepts appends, and acknowledges them once another host has them on disk. If it fails, another one
    takes over within seconds.
    """


@cluster.command(
    cls=ServiceCommand,
    log_level="warning",
    epilog=examples(
        f"kafkalite cluster run data/ --name a --peers {PEERS} --secret cluster.pem",
        f"kafkalite cluster run data/ --name a --peers {PEERS} --secret cluster.pem --etcd https://10.0.0.9:2379",
    ),
)
@store_argument
@click.option("--name", required=True, metavar="NAME", help="This host's name in `--peers`.")
@peers_option
@secret_option
@etcd_option
@click.option(
    "--insecure",
    is_flag=True,
    help="Run without users, in a trusted network. With `--etcd`, also without a secret.",
)
@click.option(
    "--registry-port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Also serve a schema registry on this port. It connects to the hosts as a Kafka client, so pass its login "
    "with --command-config.",
)
@http_port_option
@command_config_option
@backup_options
@settings_option
def run(
    store: str,
    *,
    name: str,
    peers: str,
    secret: Secret | None,
    etcd: tuple[str, ...],
    insecure: bool,
    backup: MakeUploader | None,
    registry_port: int | None,
    http_port: int | None,
    settings: dict[str, str],
) -> None:
    """Run this host's replica until SIGTERM or Ctrl-C.

    The first host of `--peers` creates the store, or starts with an existing one. The others start with an empty
    directory, and receive a copy. Kafka clients connect to any host. Processes on each host may read the store at its
    path.

    Settings are those of `kafkalite serve`; use the same on all hosts.

    A host uses four consecutive ports, starting with its own. Hosts on non-loopback addresses require a secret, and the
    store needs a user before the first start (`kafkalite user add`).
    """
    disk.raise_open_file_limit()
    host = Host(store, name, peers, etcd, secret, insecure=insecure, config=settings, make_uploader=backup)
    for number in (signal.SIGTERM, signal.SIGINT):
        # In a thread, because the handler may have interrupted the holder of a lock that `stop` needs.
        signal.signal(number, lambda *_: threading.Thread(target=host.stop, name="kafkalite-stop").start())

    tls = None if secret is None else secret.for_clients
    monitoring_port = monitoring(host.members[name].host, http_port, tls, host.state, settings)
    get_current_context().with_resource(monitoring_port)
    output.print_message(f"host {name} replicates {store}, and serves Kafka clients at {host.members[name].bootstrap}")
    if registry_port is None:
        _run(host)
        return

    url = "kafka://" + ",".join(member.bootstrap for member in host.members.values())
    config = connection_config(url) or {}
    certificate = None if secret is None else str(secret.path)
    if certificate is not None:
        protocol = "SASL_SSL" if "sasl.username" in config else "SSL"
        config = {"security.protocol": protocol, "ssl.ca.location": certificate} | config
    access = SecurityOptions(tls_cert=certificate, tls_key=None, insecure=insecure)

    def start(stack: contextlib.ExitStack) -> None:
        opened = stack.enter_context(kafkalite.connect(url, config=config))
        registry = start_registry(opened, host.members[name].host, registry_port, access, settings)
        stack.enter_context(registry)
        output.print_message(f"the schema registry is at {registry.url}")

    _run_with_registry(host, start)


def _run(host: Host) -> None:
    host.run()
    if host.lacks_last_upload:
        raise last_upload_failed(str(host.path))


def _run_with_registry(host: Host, start: Callable[[contextlib.ExitStack], None]) -> None:
    """Run a host, and start its registry once there is a leader. If the registry cannot start, stop the host."""
    is_stopping = threading.Event()
    errors: list[Exception] = []

    def serve() -> None:
        outage = Outage("starting the schema registry")
        while not is_stopping.wait(RETRY_SECONDS):
            with contextlib.ExitStack() as stack:
                try:
                    start(stack)
                    outage.end()
                except Exception as error:  # noqa: BLE001  (the main thread raises it)
                    if isinstance(error, kafkalite.KafkaliteError) and error.retriable:
                        outage.fail(error)
                        continue
                    errors.append(error)
                    host.stop()
                is_stopping.wait()

    thread = threading.Thread(target=serve, name="kafkalite-registry", daemon=True)
    thread.start()
    try:
        _run(host)
    finally:
        is_stopping.set()
        thread.join(RETRY_SECONDS)  # The thread may be waiting for hosts that never start.
    if errors:
        raise errors[0]


@cluster.command(epilog=examples(f"kafkalite cluster secret cluster.pem --peers {PEERS}"))
@click.argument("file", type=click.Path())
@peers_option
@click.option(
    "--from",
    "source",
    type=NonEmptyPath(),
    metavar="FILE",
    help="Derive the new secret from this existing one, for example to add an address. Hosts and clients that have the "
    "existing secret accept the new one.",
)
def secret(file: str, *, peers: str, source: str | None) -> None:
    """Create the secret that hosts use to authenticate each other and to encrypt their traffic.

    Copy FILE to each host, and keep it private. Kafka clients need only its certificate, which is written next to it.
    """
    hosts = [member.host for member in parse_peers(peers).values()]
    certificate = make_secret(file, hosts, None if source is None else Secret(source))
    output.print_message(f"{file} is for the hosts, and {certificate} for Kafka clients")


@cluster.command(epilog=examples("kafkalite cluster status 10.0.0.1 --secret cluster.pem"))
@click.argument("address")
@secret_option
@json_option
def status(address: str, *, secret: Secret | None, as_json: bool) -> None:
    """Show which host leads, which are in sync, and what is wrong with the others. ADDRESS is that of any host.

    The exit status is 0 if there is a leader and all hosts are in sync and healthy, and 1 if the cluster is degraded.
    """
    rows = summarize(request_cluster_status(address, secret))
    if as_json:
        for row in rows:
            output.print_json(row._asdict())
    else:
        output.print_table(["host", "role", "in sync", "epoch", "published", "version", "problem"], rows)
    if degraded := [row.host for row in rows if row.problem]:
        output.print_message(f"the cluster is degraded: check {', '.join(degraded)}")
        fail()


@cluster.command(
    epilog=examples("kafkalite cluster replace b --peers a=10.0.0.1,b=10.0.0.9,c=10.0.0.3 --secret new.pem")
)
@click.argument("name")
@peers_option
@secret_option
@etcd_option
def replace(name: str, *, peers: str, secret: Secret | None, etcd: tuple[str, ...]) -> None:
    """Replace the host NAME by an empty one at the new address that `--peers` gives it.

    The old host may be running or not. Two other hosts must be in sync, and they keep serving clients. Afterward, start
    the new host with these `--peers` and an empty directory.
    """
    members = parse_peers(peers, secret)
    # The host that is replaced comes last, so that the others are asked first.
    others = sorted(members.values(), key=lambda member: member.name == name)
    client = existing_etcd(etcd) if etcd else own_etcd(others)
    with contextlib.closing(client):
        replace_host(members, name, client, is_own_etcd=not etcd)
    output.print_message(f"host {name} is now at {members[name].bootstrap}: start it there, with an empty directory")


@cluster.command(epilog=examples(f"kafkalite cluster recover --peers {PEERS} --secret cluster.pem"))
@peers_option
@secret_option
@etcd_option
@click.option(
    "--force",
    is_flag=True,
    help="Continue even if hosts are missing, or etcd still has the store's data. Acknowledged records that only the "
    "missing hosts have are lost.",
)
def recover(*, peers: str, secret: Secret | None, etcd: tuple[str, ...], force: bool) -> None:
    """Recover a replicated store whose etcd has lost its data. Start all hosts first.

    The host that has all acknowledged records becomes the leader. The options are those of `kafkalite cluster run`.
    """
    members = parse_peers(peers, secret)
    client = existing_etcd(etcd) if etcd else own_etcd(list(members.values()))
    with contextlib.closing(client):
        name = recover_cluster(members, client, force=force)

    if force:
        output.print_message(f"{name} takes over")
    else:
        output.print_message(f"{name} has all acknowledged records, and takes over")
