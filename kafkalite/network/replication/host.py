"""Host: what `kafkalite cluster run` runs. It combines a store, a node, and a server for Kafka clients.

A host whose store is missing, damaged or too old waits for the leader to send a copy. Whenever this host gains or loses
leadership, its server restarts, so that clients reconnect and discover the leader.

The node exists only while the store is open.
"""

import contextlib
import errno
import os
import socket
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple, Protocol, TypeVar

from kafkalite import config as settings_table
from kafkalite.api.connect import connect as open_store
from kafkalite.api.store import Store, check_writable, engine_of
from kafkalite.config import ConfigMapping
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    KafkaliteError,
    NotAStoreError,
    StoreNotFoundError,
    UnsupportedError,
)
from kafkalite.formats.records.checksum import crc32c
from kafkalite.network.replication import copying
from kafkalite.network.replication.connection import (
    AHEAD,
    BUSY,
    COPY,
    HELLO,
    STATUS,
    TAIL,
    Message,
    ReplicationConnection,
    json_body,
)
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError, existing_etcd
from kafkalite.network.replication.etcd_history import EtcdHistory
from kafkalite.network.replication.etcd_process import EtcdProcess, own_etcd
from kafkalite.network.replication.in_sync import LeaderWatch
from kafkalite.network.replication.leader import IDLE_TIMEOUT
from kafkalite.network.replication.member import ClusterMember, addresses, parse_peers
from kafkalite.network.replication.node import LEADER_TIMEOUT, POLL_SECONDS, ReplicationNode, negotiate, no_problem
from kafkalite.network.replication.port import Port
from kafkalite.network.replication.record import EPOCHS_AHEAD, MIN_IN_SYNC, RECORD, LeadershipRecord, host_of
from kafkalite.network.replication.secret import Secret
from kafkalite.network.replication.status import peer_problems, request_status
from kafkalite.network.replication.versions import own_versions
from kafkalite.network.server.cluster_metadata import Brokers, ForwardedRequest, Replication
from kafkalite.network.server.http.server_watch import ServerWatch
from kafkalite.network.server.monitoring import BrokerState
from kafkalite.network.server.server import Server, refuse_private
from kafkalite.runtime.log import WARNING, Outage, log, rarely
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import place_at, resolve
from kafkalite.storage.journal.replacement import locate
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.storage.opening.marking import new_replica_id
from kafkalite.system import descriptors, disk, health, signals
from kafkalite.system.clock import Deadline, monotonic, sleep
from kafkalite.system.locks import FREEING_TIMEOUT

T = TypeVar("T")

MIN_HOSTS: Final = 3
NEW_HOST: Final = "waits for all hosts"
"""The role that a host without etcd data reports until etcd responds; see `EtcdProcess`."""
WAITS_FOR_ETCD: Final = "waits for etcd"
WAITS_FOR_COPY: Final = "waits for a copy"
COPY_SECONDS: Final = 30.0
"""Seconds without a part of a copy after which a host checks its own store again."""
REOPEN_SECONDS: Final = 5.0
"""How long a port may stay in use after it was closed: a child that is starting has a copy of it."""
REPORT_SECONDS: Final = 5.0
"""A waiting host logs the reason after this many seconds, and whenever the reason changes."""


class _Published(NamedTuple):
    """The published end of a store that is to be replaced, and the era of the segment there."""

    end: JournalEnd
    era: int


class _Uploader(Protocol):
    """What a host needs from the uploader of a continuous backup."""

    @property
    def refusal(self) -> str: ...
    def close(self) -> bool: ...


class Host:
    """One host of a replicated store. `run` returns after `stop`, which any thread or signal handler may call."""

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
        make_uploader: Callable[[Store], contextlib.AbstractContextManager[_Uploader]] | None = None,
    ) -> None:
        if not disk.CAN_REPLICATE:
            raise UnsupportedError(
                "the hosts of a replicated store run only on Linux and macOS: on Windows, run this host in WSL 2 or a "
                "container. Clients on Windows can connect to it with kafka://"
            )
        crc32c(b"", b"")  # report a missing `wire` extra now, not after replication has started

        self.members = parse_peers(peers, secret)
        if name not in self.members:
            raise ConfigError(f"--name={name!r} is not in --peers={peers!r}: use the same --peers on all hosts")
        if len(self.members) < MIN_HOSTS:
            raise ConfigError(f"--peers={peers!r} has {len(self.members)} hosts: list at least {MIN_HOSTS}")

        place = locate(path)
        if not place.is_directory:
            raise UnsupportedError(
                f"{place.path} is a single file, and only a directory can be replicated: pass a directory such as "
                f"data/. To convert an existing store, run `kafkalite backup {place.path} data/`"
            )

        self._settings = settings_table.resolved("server", {}, config)
        if self._settings["advertised_listeners"] is not None:
            raise ConfigError(
                "advertised.listeners does not apply to a replicated store: clients connect to the --peers"
            )
        if "node_id" in settings_table.given("server", {}, config):
            raise ConfigError("node.id does not apply to a replicated store: its hosts are numbered automatically")

        self.name = name
        self._secret = secret
        self._is_insecure = insecure
        self._make_uploader = make_uploader
        """The uploader of a continuous backup. It is closed after the server, and before this host steps down."""
        self.lacks_last_upload = False
        self._used_ports: set[int] = set()
        """The ports on which this host has listened before; see `REOPEN_SECONDS`."""
        self._is_reachable = False
        """Whether other machines can reach this host's address."""
        self.path: Path = place.path
        self._urls = list(etcd)

        self._ending = threading.Event()
        self._node: ReplicationNode | None = None
        self._leader: ReplicationConnection | None = None
        """The connection over which a copy is received."""
        self._leader_watch = LeaderWatch()
        """Which leader this host has heard while it waits for a copy, and when."""
        self._own_etcd: EtcdProcess | None = None
        self._problem = ""
        """What this host waits for, for `kafkalite cluster status`."""
        self._published: _Published | None = None
        """The published end of the store to be replaced; None if there is none, or it cannot be opened."""
        self._got_damage = False
        """Whether the last copy from a leader failed verification."""
        self._server_watch = ServerWatch()
        self._role = "is starting"
        """What this host does while it has no node."""

    def state(self) -> BrokerState:
        """Return the state for probes and metrics. Any thread may call this."""
        node = self._node
        if node is None:
            return BrokerState(
                self._server_watch.counters, failure=health.failure(), not_ready_reason=f"this host {self._role}"
            )

        state = self._server_watch.state()
        leader = node.leader
        if node.changed.is_set() or state.not_ready_reason:
            not_ready_reason = "this host is starting or stopping its server"
        else:
            not_ready_reason = node.not_ready_reason()
        return state._replace(
            failure=state.failure or node.failure(),
            not_ready_reason=not_ready_reason,
            is_leader=leader is not None and node.is_leading,
            has_leader=node.has_leader,
            replicas=len(node.members),
            in_sync=0 if leader is None else len(leader.in_sync_now()),
            min_in_sync=MIN_IN_SYNC,
        )

    def stop(self) -> None:
        """Stop this host."""
        self._ending.set()
        if self._node is not None:
            self._node.changed.set()
        if self._leader is not None:
            self._leader.disconnect()

    def run(self) -> None:
        """Run until `stop`. Raise `ConfigError` if this host cannot participate, or its store must not be replaced."""
        self._listening().close()  # fail early, before anything is started

        with contextlib.ExitStack() as stack:
            if self._urls:
                etcd = existing_etcd(self._urls)
                stack.callback(EtcdHistory(existing_etcd(self._urls)).close)
            else:
                directory = place_at(self.path, is_directory=True).etcd
                self._own_etcd = EtcdProcess(directory, self.name, self.members, _is_new)
                stack.callback(self._own_etcd.close)
                etcd = own_etcd(sorted(self.members.values(), key=lambda member: member.name != self.name))
            stack.callback(etcd.close)

            with self._serving_status(WAITS_FOR_ETCD):
                self._record(etcd)
            while not self._ending.is_set():
                if self._run_store(etcd) and not self._ending.is_set():
                    self._receive_copy(etcd)

    def _run_store(self, etcd: Etcd) -> bool:
        """Run with this host's store; return whether it needs a copy of the leader's instead."""
        self._published = None
        with self._serving_status("waits for the cluster"):
            record = self._record_or_bootstrap(etcd)
            if self._ending.is_set():
                return False
            self._role = "opens its store"
            store = self._open(record) if self._has_current_format(etcd, record) else None
        if store is None:
            return True

        with store:
            try:
                return self._participate(store, etcd)
            except CorruptRecordError as error:
                self._report_damage(error, record)
                return True
            finally:
                positions = engine_of(store).positions()
                self._published = _Published(JournalEnd(positions.tail, positions.chain), positions.era)

    # Waiting

    def _serving_status(
        self, role: str, on_hello: Callable[[ReplicationConnection, Message], object] = do_nothing
    ) -> "contextlib.closing[Port]":
        """Open the replication port for a block in which this host has no node, and respond to status requests."""

        def serve(connection: ReplicationConnection, greeting: Message) -> None:
            if greeting.kind == HELLO:
                on_hello(connection, greeting)
            elif greeting.kind == STATUS:
                is_new = self._role == WAITS_FOR_ETCD and self._own_etcd is not None and not self._own_etcd.has_data
                status = json_body(
                    role=NEW_HOST if is_new else self._role,
                    members=addresses(self.members),
                    epoch=self._stored_epoch(),
                    problem=self._problem,
                    versions=own_versions(),
                    heard_epoch=self._leader_watch.heard_epoch(monotonic(), LEADER_TIMEOUT),
                )
                connection.send(Message(STATUS, body=status))

        self._role = role
        return contextlib.closing(Port(self._listening(), self._secret, IDLE_TIMEOUT, serve))

    def _stored_epoch(self) -> int | None:
        """Return the highest epoch in which the store participated: 0 without a store, None if it is unreadable."""
        block = None
        with contextlib.suppress(KafkaliteError, OSError):
            file = disk.OpenFile(disk.open_file(resolve(self.path).file, write=False))
            block = superblock.read(file.fd, str(self.path), accepts_old=True)
        if block is not None:
            return block.epoch
        return None if self._has_segments() else 0

    def _has_segments(self) -> bool:
        return any(self.path.glob("*.segment"))

    def _wait(self, not_ready_reason: Callable[[], str], details: Callable[[], Sequence[str]]) -> None:
        """Return when `not_ready_reason` returns an empty string or this host stops. Log the reason while waiting."""
        next_report = Deadline(REPORT_SECONDS)
        is_reported = False
        previous_problem = self._problem
        outage = Outage(f"starting host {self.name}")

        while not self._ending.is_set() and (reason := not_ready_reason()):
            if next_report.passed():
                next_report = Deadline(REPORT_SECONDS)
                self._problem = "; ".join([reason, *details()])
                is_reported = True
                outage.record(WARNING, f"host {self.name} cannot start yet: {self._problem}")
            elif not is_reported:
                self._problem = reason
            self._ending.wait(POLL_SECONDS)

        if not self._ending.is_set():
            outage.end()
        self._problem = previous_problem

    def _record(self, etcd: Etcd) -> LeadershipRecord | None:
        """Return the leadership record once etcd responds; None for a new replicated store, or if this host stops.

        Raises `ConfigError` if this host was replaced.
        """
        value = None

        def not_ready_reason() -> str:
            nonlocal value
            try:
                value = etcd.get(RECORD)[0].value
            except EtcdUnavailableError as error:
                return str(error)
            return ""

        self._wait(not_ready_reason, self._etcd_problems)
        if self._own_etcd is not None and not self._ending.is_set():
            self._own_etcd.record_answer()

        if not value:
            return None
        record = LeadershipRecord.from_value(value)
        record.check_address(self.members[self.name])
        self.members = record.with_current_addresses(self.members)
        return record

    def _etcd_problems(self) -> list[str]:
        """Return the possible reasons why etcd does not respond."""
        own = self._own_etcd
        if own is None:
            return [f"check --etcd {', '.join(self._urls)} and the ETCDCTL_ variables"]
        problems = [*peer_problems(self.members, self.name), own.problem() or own.last_message()]
        roles = {name: request_status(member).get("role") for name, member in self.members.items()}
        with_data = [name for name, role in roles.items() if role != NEW_HOST]

        if all(roles.values()) and 0 < 2 * len(with_data) <= len(roles):
            problems.append(
                f"etcd has data only on {', '.join(with_data)}, which is not a majority of the hosts: stop all hosts, "
                f"remove {own.log_path.parent.name}/ on each, and start them again. If the store has run before, then "
                "run `kafkalite cluster recover`"
            )
        return [*filter(None, problems), f"etcd uses ports {own.ports}, and its log is {own.log_path}"]

    def _record_or_bootstrap(self, etcd: Etcd) -> LeadershipRecord | None:
        """Like `_record`, but before initializing a replicated store, wait until every peer confirms that it has none.

        Otherwise an empty directory or an old backup could replace the real store after etcd loses its data.
        """
        record = None

        def not_ready_reason() -> str:
            """Return why the first host may not initialize the store yet; empty if it may, or does not have to."""
            nonlocal record
            record = self._record(etcd)
            if record is not None or not self._is_first or self._stored_epoch():
                return ""

            epochs = {
                name: request_status(member).get("epoch") for name, member in self.members.items() if name != self.name
            }
            if with_replica := [name for name, epoch in epochs.items() if epoch]:
                return (
                    f"etcd has no record of a replicated store, but the stores of {', '.join(with_replica)} belong to "
                    "one. If --etcd is right, its data was lost: run `kafkalite cluster recover`"
                )
            if unknown := [name for name, epoch in epochs.items() if epoch is None]:
                return f"{', '.join(unknown)} must first confirm that they have no replica yet"
            return ""

        self._wait(not_ready_reason, lambda: peer_problems(self.members, self.name))
        return record

    # The store

    @property
    def _is_first(self) -> bool:
        return self.name == next(iter(self.members))

    def _has_current_format(self, etcd: Etcd, record: LeadershipRecord | None) -> bool:
        """Migrate a replica of an earlier format, or return False if it has to wait for a copy."""
        block = self._old_superblock()
        if block is None or not block.copy:
            return True

        from kafkalite.network.replication.migrating import migrate_if_first  # noqa: PLC0415  (needed only once)

        self._role = "migrates its store"
        try:
            return migrate_if_first(locate(self.path), block, self.name, etcd)
        except EtcdUnavailableError as error:
            rarely.warning("%s is not migrated yet: %s", self.path, str(error))
        except CorruptRecordError as error:
            self._report_damage(error, record)
        return False

    def _old_superblock(self) -> Superblock | None:
        return superblock.read_old(locate(self.path).file)

    def _open(self, record: LeadershipRecord | None) -> Store | None:
        """Open this host's replica; None if it needs the leader's copy. The first host in `--peers` initializes."""
        is_first = record is None and self._is_first
        try:
            store = open_store(self.path, create=is_first)
        except StoreNotFoundError:
            return None
        except (CorruptRecordError, NotAStoreError) as error:
            if isinstance(error, NotAStoreError) and not self._has_segments():
                raise
            self._report_damage(error, record)
            return None

        try:
            self._check(store, record, is_first=is_first)
        except BaseException:
            store.close()
            raise
        return store

    def _report_damage(self, error: KafkaliteError, record: LeadershipRecord | None) -> None:
        """Raise the error, unless other replicas can replace the store."""
        if record is None:
            raise error
        self._problem = f"its store is damaged: {error}"
        log().error("%s is damaged, and is replaced by a copy of the leader's: %s", self.path, error, exc_info=error)

    def _check(self, store: Store, record: LeadershipRecord | None, *, is_first: bool) -> None:
        """Reject a store that is not a replica of this store; turn the first host's store into a replica."""
        check_writable(store)
        engine = engine_of(store)
        if record is not None and record.store != engine.journal.store_id.hex():
            raise ConfigError(
                f"{self.path} is a replica of a different store: start this host with an empty directory, or with the "
                "--peers and --etcd that belong to that store"
            )

        known = () if record is None else map(host_of, (record.leader, *record.in_sync))
        missing = sorted(set(known) - self.members.keys())
        if missing:
            raise ConfigError(
                f"--peers lacks {', '.join(missing)}, which the record in etcd lists: use the same --peers on all hosts"
            )

        if engine.replica.id:
            return
        self._make_replica(store, is_first=is_first)

    def _make_replica(self, store: Store, *, is_first: bool) -> None:
        """Turn an ordinary store into the first replica. Raise `ConfigError` if it is not suitable."""
        engine = engine_of(store)
        if not is_first:
            raise ConfigError(
                f"{self.path} is not a replica, and only the first host in --peers can start with an existing store. "
                "Start this host with an empty directory"
            )
        durability = engine.settings()["durability"]
        if durability != "commit":
            raise ConfigError(
                f"{self.path} has durability={durability!r}, and a replicated store needs 'commit': "
                "store.alter(durability='commit') changes it"
            )
        if self._is_reachable and not self._is_insecure and not store.admin.users():
            raise ConfigError(
                f"other machines can reach this host, but {self.path} has no user who could log in. Add one before "
                f"the first start, with `kafkalite user add {self.path} NAME`, or allow unrestricted access with "
                "--insecure"
            )
        if not self._is_insecure and not store.admin.users():
            refuse_private(store)
        engine.set_replica(new_replica_id(), 0)

    # Without a store

    def _receive_copy(self, etcd: Etcd) -> None:
        """Wait until a leader connects, and receive its store.

        If none connects, return: this host's own replica may be eligible to lead.
        """
        copy_lock = threading.Lock()  # held while a leader is being served
        outcome: Future[None] = Future()
        self._leader_watch = watch = LeaderWatch()
        watch.expect(0, monotonic())

        def on_hello(connection: ReplicationConnection, hello: Message) -> None:
            """Serve a leader that has connected, in its connection's thread. Only one at a time may send a copy."""
            if not copy_lock.acquire(blocking=False):
                previous = self._leader
                if hello.epoch >= watch.epoch and previous is not None:
                    previous.disconnect()  # Its leader has given up, or was deposed.
                if hello.epoch == watch.epoch:
                    watch.hear(hello.epoch, monotonic())
                connection.send(Message(BUSY))
                return

            try:
                if not outcome.done() and self._is_copied(connection, hello, etcd):
                    outcome.set_result(None)
            except ConfigError as error:
                outcome.set_exception(error)
            except (OSError, ValueError, LookupError, TypeError, KafkaliteError) as error:  # also a bad message
                self._record_copy_failure(error)
            finally:
                self._role = WAITS_FOR_COPY
                copy_lock.release()

        log().warning("%s is waiting for a copy of the leader's store", self.path)
        with self._serving_status(WAITS_FOR_COPY, on_hello):
            self._wait_for_copy(outcome, copy_lock)
            copy_lock.acquire()  # a copy in progress finishes, and no other one begins
        if outcome.done():
            self._problem = ""
            outcome.result()

    def _wait_for_copy(self, outcome: Future[None], copy_lock: threading.Lock) -> None:
        """Wait until a copy has an outcome, this host stops, or no leader has been heard for `COPY_SECONDS`."""
        next_report = Deadline(REPORT_SECONDS)
        while not wait([outcome], POLL_SECONDS).done and not self._ending.is_set():
            if self._leader_watch.is_silent(monotonic(), COPY_SECONDS):
                return
            if next_report.passed() and not copy_lock.locked():
                next_report = Deadline(None)  # Report only once.
                problems = "; ".join(peer_problems(self.members, self.name))
                hint = problems or "`kafkalite cluster status` shows the other hosts"
                log().warning("host %s cannot start yet: no leader has sent it a copy; %s", self.name, hint)

    def _record_copy_failure(self, error: Exception) -> None:
        rarely.warning("%s has not received a copy yet: %s", self.path, str(error))
        if isinstance(error, KafkaliteError) or not self._problem:  # A lost connection would hide the cause.
            self._problem = f"it has not received a copy yet: {error}"
        if isinstance(error, CorruptRecordError):
            self._got_damage = True

    def _is_copied(self, connection: ReplicationConnection, hello: Message, etcd: Etcd) -> bool:
        """Serve one leader; return whether this host should open its store again."""
        published = self._published
        record = self._record(etcd)
        if record is None or (record.epoch, record.store) != (hello.epoch, hello.json["store"]):
            return False  # etcd knows no such leader

        if problem := negotiate(connection, self.name, hello):
            rarely.error("%s", problem)
            self._problem = problem
            return False
        if hello.json.get("is_damaged"):  # the leader cannot help, and may need this replica to commit
            return published is not None

        boundaries = [] if published is None else [published.end]
        era = 0 if published is None else published.era
        place = place_at(self.path, is_directory=True)
        tail = json_body(
            copy="",
            boundaries=boundaries,
            published_era=era,
            got_damage=self._got_damage,
            versions=own_versions(),
            segments=copying.offer(place),
        )
        self._got_damage = False
        connection.send(Message(TAIL, hello.epoch, body=tail))

        connection.socket.settimeout(FREEING_TIMEOUT + copying.TIMEOUT)  # the leader waits for its cleaner first
        self._leader = connection
        try:
            answer = Message(b"") if self._ending.is_set() else connection.receive()
            if answer.kind == AHEAD:
                raise self._ahead_error()
            if answer.kind == COPY:
                is_unreadable = published is None and self._has_segments()
                is_migrated_elsewhere = self._old_superblock() is not None and self._is_superseded(record)
                keeps_old = is_unreadable and not is_migrated_elsewhere
                self._role = "receives a copy"
                connection.on_progress = lambda: self._leader_watch.hear(hello.epoch, monotonic())
                may_discard = self.name not in map(host_of, record.in_sync) and self._is_superseded(record)
                copying.receive(connection, place, answer, keeps_old=keeps_old, may_discard=may_discard)
        finally:
            self._leader = None
            self._published = published if self._has_segments() else None
        return answer.kind == COPY

    def _is_superseded(self, record: LeadershipRecord) -> bool:
        """Return whether the leader has all that this host's store has published.

        The leader has compared the journals if the store could be opened. Otherwise only a recovery can have lost any.
        """
        if self._published is not None:
            return True
        headers = [header for header, _ in copying.segments_in(self.path)]
        last = headers[-1] if headers else self._old_superblock()
        if last is None:
            return False
        # Each recovery adds `EPOCHS_AHEAD` to the epoch, so equal quotients mean that there was none in between.
        return last.store_id.hex() == record.store and last.era // EPOCHS_AHEAD == record.epoch // EPOCHS_AHEAD

    def _ahead_error(self) -> ConfigError:
        return ConfigError(
            f"{self.path} has acknowledged records that the leader lacks, so it is not replaced, and host {self.name} "
            "stops. The leader may have been restored from a backup, or chosen with `recover --force`. Save the "
            "records that you need (`kafkalite consume`), move the directory away, and start this host again"
        )

    def _listening(self) -> socket.socket:
        """Open the replication port. Raise `ConfigError` if this host cannot be the one that `--peers` names."""
        host, port = self.members[self.name].replication
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        descriptors.fill_standard()
        listening = self._open_port(host, port, lambda: socket.create_server((host, port), family=family))

        self._is_reachable = not ip_address(listening.getsockname()[0]).is_loopback
        if not self._is_reachable or self._secret is not None or self._is_insecure:
            return listening
        listening.close()
        raise ConfigError(
            f"other machines can reach {host}, and could read and change this store: create a secret with `kafkalite "
            "cluster secret`, copy it to all hosts, and start them with --secret FILE. On a trusted network, "
            "--insecure with an existing --etcd works too"
        )

    def _open_port(self, host: str, port: int, listen: Callable[[], T]) -> T:
        """Call `listen`, and wait if this host has only just closed the port. Raises `ConfigError`."""
        deadline = Deadline(REOPEN_SECONDS if port in self._used_ports else 0)
        while True:
            try:
                listener = listen()
            except OSError as error:
                if error.errno != errno.EADDRINUSE or deadline.passed():
                    raise self._listen_error(host, port, error) from None
                sleep(POLL_SECONDS / 10)
            else:
                self._used_ports.add(port)
                return listener

    def _listen_error(self, host: str, port: int, error: OSError) -> ConfigError:
        if error.errno == errno.EADDRINUSE:
            hint = (
                f"another process is using that port. If host {self.name} is already running, stop it first; if this "
                "is another host, pass its own name to --name"
            )
        else:
            hint = (
                f"that is the address of host {self.name} in --peers: pass the name of this machine to --name, or fix "
                "--peers"
            )
        return ConfigError(f"cannot listen on {host}, port {port} ({error.strerror or error}): {hint}")

    # With a store

    def _participate(self, store: Store, etcd: Etcd) -> bool:
        """Run the node and the server, until this host stops or needs another copy; return whether it needs one."""
        with self._listening() as listening:
            etcd_problem = no_problem if self._own_etcd is None else self._own_etcd.problem
            counters = self._server_watch.counters
            node = ReplicationNode(engine_of(store), self.name, self.members, etcd, listening, etcd_problem, counters)
            self._node = node
            try:
                uploading = self._make_uploader(store) if self._make_uploader else contextlib.nullcontext()
                with uploading as uploader:
                    node.backup_problem = lambda: uploader.refusal if uploader else ""
                    while True:
                        node.changed.clear()  # before the check, so that no signal is missed
                        if self._ending.is_set() or node.ended.is_set():
                            break
                        self._serve(store, node)
                self.lacks_last_upload = uploader is not None and self._ending.is_set() and not uploader.close()
            finally:
                self._role = "closes its store"  # `state` reads the role as soon as there is no node.
                self._node = None
                self._server_watch.detach()
                node.close()

        if node.error is not None:
            raise node.error
        if node.is_ahead:
            raise self._ahead_error()
        if node.scrubber.damage:
            self._problem = f"its store is damaged: {node.scrubber.damage}"
        return node.needs_copy

    def _serve(self, store: Store, node: ReplicationNode) -> None:
        """Serve Kafka clients until this host's role changes."""
        me = self.members[self.name]
        leader = node.leader
        is_leading = leader is not None and leader.is_open and not leader.ended

        def set_forwarded_handler(answer: Callable[[ForwardedRequest], "Future[bytes]"]) -> None:
            node.forwarded_handler = answer if is_leading else None

        cluster = Replication(
            is_leading=is_leading,
            brokers=lambda: _brokers(node),
            forward=node.forward,
            on_start=set_forwarded_handler,
            on_damage=node.scrubber.verify_now,
            online_brokers=lambda: _online(node),
            verify_leadership=do_nothing if leader is None else leader.verify_leadership,
        )

        tls = None if self._secret is None else self._secret.for_clients
        start = partial(
            Server,
            store,
            me.host,
            me.port,
            self._settings,
            tls,
            insecure=self._is_insecure,
            cluster=cluster,
            on_start=self._server_watch.attach,
        )
        with self._open_port(me.host, me.port, start):
            while not node.changed.wait(signals.WAIT_SECONDS):
                pass
            node.forwarded_handler = None


def _brokers(node: ReplicationNode) -> Brokers:
    """Return the brokers to advertise to Kafka clients. A host names itself as leader only while it accepts appends."""
    ids = _node_ids(node)
    record = node.record
    is_isolated = node.is_isolated
    addresses = {ids[member.name]: (member.host, member.port) for member in node.members.values()}
    if record is None or is_isolated:
        return Brokers(addresses, -1, (), node.epoch, is_isolated)
    leader = host_of(record.leader)
    is_absent = leader == node.name and not node.is_leading
    in_sync = sorted({ids[host_of(replica_id)] for replica_id in record.in_sync})
    return Brokers(addresses, -1 if is_absent else ids[leader], in_sync, record.epoch)


def _online(node: ReplicationNode) -> dict[int, bool]:
    """Return whether each broker that responds to this leader is in sync, by node id. A follower knows of none."""
    ids = _node_ids(node)
    leader = node.leader
    if leader is None:
        return {}
    return {ids[name]: is_in_sync for name, is_in_sync in leader.online_hosts().items()}


def _node_ids(node: ReplicationNode) -> dict[str, int]:
    return {name: number for number, name in enumerate(sorted(node.members), 1)}


def _is_new(member: ClusterMember) -> bool:
    return request_status(member).get("role") == NEW_HOST
