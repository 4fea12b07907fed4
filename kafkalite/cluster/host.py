"""Host: what `kafkalite cluster run` runs. A node, and a server for Kafka's clients, around one store.

A host without a store, or with one that does not fit, waits for the leader to send a copy. Whenever this host begins or
ends to lead, its server begins anew: clients connect again, and learn who leads.
"""

import contextlib
import errno
import os
import socket
import threading
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from kafkalite import config as settings_table
from kafkalite.clock import Deadline
from kafkalite.cluster import copying
from kafkalite.cluster.connection import (
    COPY,
    HELLO,
    MOST_GREETING_BYTES,
    STATUS,
    TAIL,
    Connection,
    Message,
    accept,
    connect,
    facts,
)
from kafkalite.cluster.etcd import Etcd, Unanswered, existing_etcd
from kafkalite.cluster.etcd_process import EtcdProcess, own_etcd
from kafkalite.cluster.leader import LATE
from kafkalite.cluster.member import Member, addresses, parse_peers
from kafkalite.cluster.node import LOOK_SECONDS, Node
from kafkalite.cluster.record import RECORD, ClusterRecord, host_of
from kafkalite.cluster.secret import Secret
from kafkalite.config import ConfigMapping
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    KafkaliteError,
    KafkaTimeoutError,
    StoreNotFoundError,
    UnsupportedError,
)
from kafkalite.log import log
from kafkalite.records.checksum import crc32c
from kafkalite.server.brokers import Brokers, Cluster
from kafkalite.server.server import Server
from kafkalite.storage.opening import new_copy
from kafkalite.storage.place import resolve
from kafkalite.store import Store
from kafkalite.store import connect as open_store

LEAST_HOSTS: Final = 3
NEW_HOST: Final = "waits for all hosts"
"""What a host says whose etcd has no data, until etcd answers: see `EtcdProcess`."""
COPY_SECONDS: Final = 30.0
"""Seconds that a host waits for a copy before it looks at its own store again."""


class Host:
    """One host of a cluster. `run` returns after `stop`, which any thread or signal handler may call."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        name: str,
        peers: str,
        etcd: Sequence[str] = (),
        secret: Secret | None = None,
        *,
        insecure: bool = False,
        config: ConfigMapping | None = None,
    ) -> None:
        crc32c(b"", b"")  # report a missing `wire` extra now, not after the cluster has formed
        self.members = parse_peers(peers, secret)
        if name not in self.members:
            raise ConfigError(f"--name={name!r} is not in --peers={peers!r}: give all hosts the same --peers")
        if len(self.members) < LEAST_HOSTS:
            raise ConfigError(f"--peers={peers!r} has {len(self.members)} hosts: give at least {LEAST_HOSTS}")
        place = resolve(path)
        if not place.is_directory:
            raise UnsupportedError(
                f"{place.path} is a single file, and only a directory can be replicated: copy its topics"
            )
        self._settings = settings_table.resolved("server", {}, config)
        if self._settings["advertised_listeners"] is not None:
            raise ConfigError("advertised.listeners has no meaning in a cluster: clients connect to the --peers")
        self.name = name
        self._secret = secret
        self._is_insecure = insecure
        self._is_reached = False
        """Whether other machines reach this host's address."""
        self.path: Path = place.path
        self._urls = list(etcd)
        self._ending = threading.Event()
        self._node: Node | None = None
        self._leader: Connection | None = None
        """The connection over which a copy comes."""

    def stop(self) -> None:
        """End this host's part in the cluster."""
        self._ending.set()
        if self._node is not None:
            self._node.changed.set()
        if self._leader is not None:
            self._leader.hang_up()

    def run(self) -> None:
        """Take part until `stop`."""
        self._listening().close()  # raises what stands in the way, before anything runs
        own = None
        if self._urls:
            etcd = existing_etcd(self._urls)
        else:
            own = EtcdProcess(self.path.with_name(f"{self.path.name}-etcd"), self.name, self.members, _is_new)
            etcd = own_etcd(sorted(self.members.values(), key=lambda member: member.name != self.name))
        try:
            self._wait_for_etcd(etcd, NEW_HOST if own is not None and not own.has_data else "waits for etcd")
            while not self._ending.is_set():
                store = self._open(etcd)
                if store is None:
                    self._receive_copy(etcd)
                    continue
                with store:
                    needs_copy = self._take_part(store, etcd)
                if needs_copy:
                    self._receive_copy(etcd)
        finally:
            etcd.close()
            if own is not None:
                own.close()

    def _wait_for_etcd(self, etcd: Etcd, role: str) -> None:
        """Return when etcd answers. Meanwhile tell the other hosts what this one does."""
        with self._listening() as listening:
            listening.settimeout(LOOK_SECONDS)
            while not self._ending.is_set():
                with contextlib.suppress(Unanswered):
                    etcd.get(RECORD)
                    return
                with contextlib.suppress(OSError, ValueError):
                    accepted, _ = listening.accept()
                    with (
                        contextlib.closing(accepted),
                        contextlib.closing(accept(accepted, 2 * LATE, self._secret)) as connection,
                    ):
                        if connection.receive(MOST_GREETING_BYTES).kind == STATUS:
                            self._tell(connection, role)

    def _tell(self, connection: Connection, role: str) -> None:
        connection.send(Message(STATUS, body=facts(role=role, members=addresses(self.members))))

    # The store

    def _open(self, etcd: Etcd) -> Store | None:
        """Open this host's copy; None if it needs one from the leader. The first host of `--peers` begins a cluster."""
        record = self._record(etcd)
        if self._ending.is_set():
            return None
        is_first = record is None and self.name == next(iter(self.members))
        try:
            store = open_store(self.path, create=is_first)
        except StoreNotFoundError:
            return None
        except CorruptRecordError as error:
            if record is None:
                raise
            log().error("%s is damaged, and is replaced by a copy of the leader's: %s", self.path, str(error))
            return None
        try:
            self._check(store, record, is_first=is_first)
        except BaseException:
            store.close()
            raise
        return store

    def _record(self, etcd: Etcd) -> ClusterRecord | None:
        """The cluster's record, once etcd answers; None for a new cluster."""
        while not self._ending.is_set():
            try:
                (found,) = etcd.get(RECORD)
            except Unanswered:
                self._ending.wait(LOOK_SECONDS)
            else:
                return ClusterRecord(**found.value) if found.value else None
        return None

    def _check(self, store: Store, record: ClusterRecord | None, *, is_first: bool) -> None:
        """Refuse a store that is not a copy of this cluster's; make the first host's store one."""
        engine = store._engine
        if record is not None and record.store != engine.journal.store_id.hex():
            raise ConfigError(
                f"{self.path} is a copy of another store than the cluster's: start this host with an empty directory, "
                "or with the --peers and --etcd of its own cluster"
            )
        known = () if record is None else map(host_of, (record.leader, *record.in_sync))
        missing = sorted(set(known) - self.members.keys())
        if missing:
            raise ConfigError(
                f"--peers lacks {', '.join(missing)}, which the cluster's record in etcd names: give all hosts "
                "the same --peers"
            )
        if engine.replica[0]:
            return
        if not is_first:
            raise ConfigError(
                f"{self.path} is a store that is in no cluster: only the first host of --peers can bring one into a "
                "new cluster. Start this host with an empty directory"
            )
        durability = engine.settings()["durability"]
        if durability != "commit":
            raise ConfigError(
                f"{self.path} has durability={durability!r}, and a replicated store needs 'commit': "
                "store.alter(durability='commit') changes it"
            )
        if self._is_reached and not self._is_insecure and not store.users():
            raise ConfigError(
                f"other machines reach this host, and {self.path} has no user who could log in. Add one before the "
                f"cluster begins, with `kafkalite user add {self.path} NAME`, or let everybody read and write "
                "everything with --insecure"
            )
        engine.note_replica(new_copy(), 0)

    # Without a store

    def _receive_copy(self, etcd: Etcd) -> None:
        """Wait until a leader connects, and receive its store.

        If none comes, return: this host's own store may be one of those that may lead.
        """
        deadline = Deadline(COPY_SECONDS)
        log().warning("%s waits for a copy of the leader's store", self.path)
        with self._listening() as listening:
            listening.settimeout(LOOK_SECONDS)
            while not self._ending.is_set() and not deadline.passed():
                try:
                    accepted, _ = listening.accept()
                except TimeoutError:
                    continue
                try:
                    with contextlib.closing(accept(accepted, 2 * LATE, self._secret)) as connection:
                        if self._is_copied(connection, etcd):
                            return
                except (
                    OSError,
                    ValueError,
                    LookupError,
                    TypeError,
                    KafkaliteError,
                ) as error:  # also a message that is none
                    log().warning("%s has not got a copy yet: %s", self.path, str(error))
                    accepted.close()

    def _is_copied(self, connection: Connection, etcd: Etcd) -> bool:
        hello = connection.receive(MOST_GREETING_BYTES)
        if hello.kind == STATUS:
            self._tell(connection, "waits for a copy")
        if hello.kind != HELLO:
            return False
        record = self._record(etcd)
        if record is None or (record.epoch, record.store) != (hello.epoch, hello.facts["store"]):
            return False  # etcd knows no such leader
        connection.send(Message(TAIL, hello.epoch, body=facts(copy="", boundaries=[])))
        if connection.receive().kind != COPY:
            return False
        self._leader = connection
        try:
            if not self._ending.is_set():
                copying.receive(connection.socket, self.path, hello.epoch)
        finally:
            self._leader = None
        return True

    def _listening(self) -> socket.socket:
        """The port for the other hosts. Raises `ConfigError` if this host cannot be the one that `--peers` names."""
        host, port = self.members[self.name].replication
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            listening = socket.create_server((host, port), family=family)
        except OSError as error:
            raise self._misplaced(host, port, error) from None
        self._is_reached = not ip_address(listening.getsockname()[0]).is_loopback
        if not self._is_reached or self._secret is not None or self._is_insecure:
            return listening
        listening.close()
        raise ConfigError(
            f"other machines reach {host}, and could read and change this store: make a secret with `kafkalite cluster "
            "secret`, copy it to all hosts, and start them with --secret FILE. Or allow it with --insecure, if nobody "
            "in that network can do harm"
        )

    def _misplaced(self, host: str, port: int, error: OSError) -> ConfigError:
        if error.errno == errno.EADDRINUSE:
            hint = (
                f"another process has that port. If host {self.name} runs already, end it first; if this is another "
                "host, give --name its own name"
            )
        else:
            hint = f"that is where --peers has host {self.name}: give --name the name of this machine, or mend --peers"
        return ConfigError(f"cannot listen at {host}, port {port} ({error.strerror or error}): {hint}")

    # With a store

    def _take_part(self, store: Store, etcd: Etcd) -> bool:
        """Run the node and the server, until this host ends or needs another copy; return whether it needs one."""
        node = Node(store._engine, self.name, self.members, etcd, self._listening())
        self._node = node
        try:
            while True:
                node.changed.clear()  # before the look, so that no signal is missed
                if self._ending.is_set() or node.ended.is_set():
                    break
                with contextlib.closing(self._server(store, node)):
                    node.changed.wait()
        finally:
            self._node = None
            node.close()
        return node.needs_copy

    def _server(self, store: Store, node: Node) -> Server:
        me = self.members[self.name]
        cluster = Cluster(node.is_leading, lambda: _brokers(node))
        tls = None if self._secret is None else self._secret.for_clients
        try:
            return Server(store, me.host, me.port, self._settings, tls, insecure=self._is_insecure, cluster=cluster)
        except OSError as error:
            raise self._misplaced(me.host, me.port, error) from None


def _brokers(node: Node) -> Brokers:
    """The cluster as Kafka's clients see it."""
    ids = {name: number for number, name in enumerate(sorted(node.members), 1)}
    record = node.record
    addresses = {ids[one.name]: (one.host, one.port) for one in node.members.values()}
    if record is None:
        return Brokers(addresses, -1, (), 0)
    in_sync = sorted(ids[host_of(copy)] for copy in record.in_sync)
    return Brokers(addresses, ids[host_of(record.leader)], in_sync, record.epoch)


def _is_new(member: Member) -> bool:
    return ask_host(member).get("role") == NEW_HOST


def ask(address: str, secret: Secret | None = None) -> dict[str, dict[str, Any]]:
    """What each host of a cluster says about itself, given the address of one; an empty answer if it says nothing."""
    (given,) = parse_peers(f"given={address}", secret).values()
    first = ask_host(given)
    if not first:
        raise KafkaTimeoutError(
            f"no host of a cluster answers at {given.bootstrap}: give the address of another one, and the --secret "
            "with which the hosts run"
        )
    return {name: ask_host(Member(name, host, port, secret)) for name, (host, port) in first["members"].items()}


def ask_host(member: Member) -> dict[str, Any]:
    """What a host says about itself; empty if it does not answer."""
    try:
        with contextlib.closing(connect(member.replication, LATE, member.secret)) as asked:
            asked.send(Message(STATUS))
            return dict(asked.receive().facts)
    except (OSError, ValueError):
        return {}
