"""Node: this host's role in replication, as a follower or as the leader.

One thread polls the record in etcd. A follower takes over when the leader is silent: a timeout and a pre-vote decide
when it tries, and etcd's compare-and-set decides whether it succeeds. A `Port` accepts connections from leaders.
`_role_lock` is held for each follower step and each role change.

Journal bytes go directly from the leader to its followers, and never through etcd.

Time decides when something is tried, never what is allowed. The rules:

1. Publish. A commit is published when all in-sync replicas, at least two and including the leader, have it on disk.
   Only then are its index rows written.
2. Follow. A follower checks that the bytes continue its chain, flushes them, and acknowledges. Its index follows the
   published position.
3. In-sync replicas. A lagging replica is removed in etcd before the leader stops waiting for it, and at least two
   always remain. A replica that has caught up is waited for before it is added, and must have everything that the
   leader had when it took over.
4. Takeover. An in-sync replica whose leader is silent stops acknowledging to it, writes the next epoch and its own name
   to etcd, and starts a segment of that era. It accepts appends once all in-sync replicas have its journal.
5. Epoch. A replica writes an epoch to its superblock before acting in it, and rejects lower ones.
6. Reconnect. The follower lists the ends of the commits in its tail. The leader picks the last one that it also has,
   and the follower truncates its journal there.
7. Never destroy the better replica. A host creates a replicated store only after all peers have confirmed that they
   have no epoch. A replica with published data that the leader lacks is never replaced: its host stops with an error.
8. Step down. A leader that reaches neither etcd nor a follower ends its epoch, even when idle. An isolated host names
   no leader, and closes a connection after Metadata or FindCoordinator, so that the client tries another broker.
9. Replace. One compare-and-set gives a host a new address and removes its replica from the in-sync replicas, and only
   if two others remain. A leader adds no replica from an address that the record lacks, and the old host stops.
10. Read. A leader answers a lookup only after all replicas that it waits for, or etcd, have answered a message that it
    sent after the lookup arrived.
11. Hand over. A leader whose disk hangs, fails or is full steps down if an in-sync replica and one more can write.
    It begins no segment that none of its followers has room for.
12. Pre-vote. A replica deposes a leader only if another host answers, and no follower hears a leader that reaches
    etcd.
13. Discard. A host deletes its store to make room for a copy only if the leader no longer waits for it, and two intact
    replicas are in sync.

Each replica has a random id in its superblock. A host that lost its disk, or reverted to an older one, joins as a
different replica, so nothing relies on the old one's data. The leader periodically records a published position in
etcd, and a replica that lacks it may not lead.

`tests/unit/network/replication/model.py` simulates these rules, and shows that breaking any of them causes harm. It
runs the code of `in_sync`; keep the rest in step with it.
"""

import contextlib
import hmac
import math
import socket
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import CancelledError, Future
from typing import Any, Final

from kafkalite.errors import ConfigError, CorruptRecordError, KafkaliteError, StoreFullError
from kafkalite.network.replication.connection import (
    ACK,
    AHEAD,
    BLOCKED,
    COPY,
    DATA,
    FORWARD,
    FULL,
    HELLO,
    NEW,
    PING,
    REFUSED,
    STALLED,
    START,
    STATUS,
    TAIL,
    Message,
    ReplicationConnection,
    connect,
    connect_to_trusted,
    json_body,
)
from kafkalite.network.replication.copying import remove_unfinished
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError, VersionedValue
from kafkalite.network.replication.in_sync import LeaderWatch, after_takeover
from kafkalite.network.replication.leader import IDLE_TIMEOUT, ISOLATION_SECONDS, REPLICA_TIMEOUT, Leader, new_term
from kafkalite.network.replication.member import ClusterMember, addresses
from kafkalite.network.replication.port import Port
from kafkalite.network.replication.record import FLOOR, MIN_IN_SYNC, RECORD, LeadershipRecord, host_of, replica_id_of
from kafkalite.network.replication.scrubber import Scrubber
from kafkalite.network.replication.status import request_status
from kafkalite.network.replication.versions import own_versions, refusal
from kafkalite.network.replication.watchdog import Watchdog
from kafkalite.network.server.cluster_metadata import ForwardedRequest
from kafkalite.network.server.monitoring import Counters
from kafkalite.runtime.log import Outage, log, rarely
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.journal.segment import FIRST_SIZE
from kafkalite.storage.opening.marking import new_replica_id
from kafkalite.storage.replica.follower import FollowerJournal
from kafkalite.storage.replica.leadership import write_leader
from kafkalite.system import clock, health

LEADER_TIMEOUT: Final = 3.0
"""Seconds without a byte from the leader after which an in-sync replica begins a pre-vote.

A live leader removes an unreachable replica from `in_sync` sooner than that.
"""
TAKEOVER_BACKOFF: Final = 3 * LEADER_TIMEOUT
"""Seconds that a replica backs off after a failed takeover, for example on a full disk."""
TAKEOVER_TIMEOUT: Final = 3.0
PRE_VOTE_TIMEOUT: Final = 1.0
POLL_SECONDS: Final = 0.2
MANAGE_SECONDS: Final = 0.05
MAX_REFUSED_CONNECTIONS: Final = 3
"""Refused connections in a row after which the leader's process counts as dead. One refusal may have other causes."""
VERIFY_SECONDS: Final = 5.0
"""How long a node waits for the scrubber's first pass before it participates. A large store is verified afterward."""
MAX_FORWARDED_BYTES: Final = 1 << 20


def no_problem() -> str:
    """Report nothing, for a host without its own etcd or without a backup."""
    return ""


class ReplicationNode:
    """The replication role of an open replica."""

    def __init__(
        self,
        engine: Engine,
        name: str,
        members: Mapping[str, ClusterMember],
        etcd: Etcd,
        listening: socket.socket,
        etcd_problem: Callable[[], str] = no_problem,
        counters: Counters | None = None,
    ) -> None:
        self.engine = engine
        self.name = name
        self.members = members
        """All hosts, at their current addresses."""
        self.leader: Leader | None = None
        self.record: LeadershipRecord | None = None
        """The last record seen in etcd."""
        self.needs_copy = False
        """Whether it stopped because this store has to be replaced by a copy of the leader's."""
        self.is_ahead = False
        """Whether it stopped because this store has published commits that the leader lacks."""
        self.error: ConfigError | None = None
        """Why it stopped, if its host was replaced."""
        self.forwarded_handler: Callable[[ForwardedRequest], Future[bytes]] | None = None
        """While this host leads: handles a request that a follower forwarded."""
        self.ended = threading.Event()
        self.changed = threading.Event()
        """Set when this host gains or loses leadership."""

        self._counters = counters or Counters()
        self._elected_at = 0.0
        self._etcd = etcd
        self._etcd_problem = etcd_problem
        self._etcd_error = ""
        """Why requests to etcd fail; empty if the last one succeeded."""
        self._etcd_outage = Outage("reaching etcd")
        self._contact_at = clock.monotonic()
        """When etcd or a leader was last heard from."""

        self._token = ""
        """The token of the current leader, which a follower presents when it forwards a request."""
        self._got_damage = False
        """Whether the last bytes from a leader failed verification."""
        self._role_lock = threading.RLock()
        self._session: ReplicationConnection | None = None
        self._poll_now = threading.Event()
        self._leader_watch = LeaderWatch()
        self._backoff_until = 0.0
        self._is_lost = False
        """Whether it was logged that etcd does not know this store."""
        self.backup_problem: Callable[[], str] = no_problem

        self._follower = FollowerJournal(engine, self._record_progress)
        self.scrubber = Scrubber(engine, self._leave_session)
        self.scrubber.has_verified.wait(VERIFY_SECONDS)
        self.watchdog = Watchdog(engine)
        self._port = Port(listening, members[name].secret, IDLE_TIMEOUT, self._serve)
        self._thread = threading.Thread(target=self._watch, name=f"kafkalite-node-{name}", daemon=True)
        self._thread.start()

    @property
    def others(self) -> dict[str, ClusterMember]:
        """The other hosts."""
        return {name: member for name, member in self.members.items() if name != self.name}

    @property
    def replica_id(self) -> str:
        """This replica's id. A host that lost its disk returns as a new replica."""
        return replica_id_of(self.name, self.engine.replica.id)

    @property
    def epoch(self) -> int:
        """The highest epoch that this replica participated in. It rejects lower ones."""
        return self.engine.replica.epoch

    def _record_progress(self) -> None:
        self.watchdog.record_progress()
        if (session := self._session) is not None and session.on_progress:
            session.report_progress()
            session.on_progress()

    def _raise_epoch(self, epoch: int) -> None:
        if epoch > self.epoch:
            self.engine.set_replica(self.engine.replica.id, epoch)

    def close(self) -> None:
        """Stop the node. The next leader takes over immediately. No thread uses the etcd client afterward."""
        self.ended.set()
        self._poll_now.set()
        self._port.close()
        with self._role_lock:
            with contextlib.suppress(KafkaliteError, OSError):  # such as a damaged journal, which is replaced next
                self._step_down("the host is stopping")
            self._leave_session()
        self._thread.join()
        self.watchdog.close()
        self.scrubber.close()

    def _leave_session(self) -> None:
        """Acknowledge nothing more on the current connection. Its leader may connect again."""
        with self._role_lock:
            if self._session is not None:
                self._session.disconnect()
                self._session = None

    def _end(self, why: str, *, needs_copy: bool) -> None:
        log().warning("%s: %s", self.replica_id, why)
        self.needs_copy = needs_copy
        self.ended.set()
        self.changed.set()

    # Following

    def _serve(self, connection: ReplicationConnection, hello: Message) -> None:
        """Serve one leader, until another one connects."""
        leader = ""
        epoch = 0
        try:
            if hello.kind == STATUS:
                connection.send(Message(STATUS, body=json_body(**self.status())))
                return
            if hello.kind == FORWARD:
                self._answer_forwarded(connection, hello)
            if hello.kind != HELLO:
                return

            leader = host_of(hello.json["leader"])
            epoch = hello.epoch
            if self._accepts(connection, hello):
                self._follow(connection, hello.epoch)
        except OSError, ValueError, LookupError, TypeError:  # a lost connection, or a malformed message
            if self._session is connection:
                self._check_leader_process(leader, epoch)
        except CorruptRecordError as error:
            self._end(f"the journal does not match the leader's: {error}", needs_copy=True)
        except KafkaliteError as error:
            rarely.warning("%s cannot follow %s: %s", self.replica_id, leader, str(error))
            clock.sleep(POLL_SECONDS)

    def _accepts(self, connection: ReplicationConnection, hello: Message) -> bool:
        """Reply to HELLO. From then on this replica rejects earlier epochs."""
        store = self.engine.journal.store_id.hex()
        with self._role_lock:
            if version_problem := negotiate(connection, self.name, hello):
                rarely.error("%s", version_problem)
                return False
            if hello.json["store"] != store:
                rarely.error(
                    "%s is a replica of store %s, and %s leads store %s: start this host with an empty directory, or "
                    "with the right --peers",
                    self.engine.place.path,
                    store,
                    hello.json["leader"],
                    hello.json["store"],
                )
                return False

            if not self._is_plausible_epoch(hello.epoch):
                rarely.info("%s leads epoch %d, which etcd has not confirmed yet", hello.json["leader"], hello.epoch)
                self._poll_now.set()
                return False
            is_old = hello.epoch < self.epoch or (self.leader is not None and hello.epoch == self.epoch)
            if is_old or self.ended.is_set():
                connection.send(Message(REFUSED, self.epoch))
                return False

            if self.leader is not None:
                self._step_down(f"{hello.json['leader']} leads epoch {hello.epoch}")
            self._raise_epoch(hello.epoch)
            self._leave_session()
            self._learn_leader(hello)
            if self.scrubber.damage and not hello.json.get("is_damaged", True):
                self._end("this replica is damaged, and is being replaced", needs_copy=True)
                return False

            self._session = connection
            tail = json_body(
                copy=self.replica_id,
                boundaries=self._follower.boundaries(),
                era=self._follower.era,
                published_era=self.engine.positions().era,
                is_damaged=bool(self.scrubber.damage),
                got_damage=self._got_damage,
                versions=own_versions(),
            )
            self._got_damage = False
            connection.send(Message(TAIL, hello.epoch, body=tail))
        return True

    def _learn_leader(self, hello: Message) -> None:
        """Record the new leader, so that clients learn of it even if this host cannot reach etcd."""
        record = self.record
        leader = hello.json["leader"]
        self._token = hello.json.get("token", "")
        if record is not None and record.epoch < hello.epoch and host_of(leader) in self.others:
            self.record = record._replace(epoch=hello.epoch, leader=leader, in_sync=sorted({*record.in_sync, leader}))

    def _is_plausible_epoch(self, epoch: int) -> bool:
        """Return whether this epoch is plausible.

        A replica follows the next epoch without consulting etcd, but not an arbitrary one: after the maximum epoch, no
        leader could ever be elected again.
        """
        record = self.record
        recorded_epoch = 0 if record is None else record.epoch
        return epoch <= max(self.epoch, recorded_epoch) + 1

    def _follow(self, connection: ReplicationConnection, epoch: int) -> None:
        """Apply and acknowledge the leader's messages, until the session ends."""

        def hear(*, was_waiting: bool = True) -> None:
            self._contact_at = clock.monotonic()
            if not is_blocked:
                self._leader_watch.hear(epoch, self._contact_at, LEADER_TIMEOUT if was_waiting else math.inf)

        is_blocked = False
        connection.on_progress = hear

        while True:
            message = connection.receive()
            is_blocked = message.kind == BLOCKED
            hear()

            with self._role_lock:
                if self._session is not connection or self.ended.is_set():
                    return
                if message.kind == AHEAD:
                    self.is_ahead = True
                    self._end("the leader lacks commits that this replica has published", needs_copy=False)
                    return
                if message.kind == COPY:
                    self._end("this replica does not match the leader's, and is being replaced", needs_copy=True)
                    return
                if message.kind == NEW:
                    self.engine.set_replica(new_replica_id(), self.epoch)
                    return

                if message.kind == START:
                    self._follower.cut(message.position)
                    remove_unfinished(self.engine)
                elif message.kind == DATA and not self._append(message):
                    return

                state = self._disk_state(message)
                connection.send(Message(ACK, epoch, self.watchdog.purged, self._follower.end.position, state))
                self._follower.publish(message.published)
                hear(was_waiting=False)  # the time that this replica took is not the leader's silence

    def _disk_state(self, message: Message) -> bytes:
        """Return the body of an ACK, after making room for the next segment if the leader asks for that."""
        if message.kind in (PING, BLOCKED) and message.position:
            self._follower.publish(message.published)  # the index decides which segment is next
            try:
                self.engine.allocator.prepare_for_leader(message.position, self._record_progress)
            except StoreFullError:
                self.watchdog.refused_bytes = message.position
                return FULL
            if message.position > FIRST_SIZE:  # the leader may choose smaller segments now
                self.watchdog.refused_bytes = 0
        return b"" if self.watchdog.could_lead else STALLED

    def _append(self, data: Message) -> bool:
        """Return False if the bytes fail verification. The damage may be the leader's, so this replica is kept."""
        try:
            self._follower.append(data.position, data.body)
            self.watchdog.record_progress()
        except CorruptRecordError as error:
            rarely.warning("%s rejected data that the leader sent: %s", self.replica_id, str(error))
            self._got_damage = True
            self.scrubber.verify_now()
        return not self._got_damage

    def _check_leader_process(self, leader: str, epoch: int) -> None:
        """Check the leader after a lost connection. If its host keeps refusing connections, its process is dead.

        This continues until a leader connects or `LEADER_TIMEOUT` applies: the process may stop at any time until then,
        and a port that is being closed resets a connection instead of refusing it.
        """
        lost_session = self._session
        deadline = clock.Deadline(LEADER_TIMEOUT)
        refusals = 0
        while leader in self.others and self._session is lost_session and not deadline.passed():
            try:
                connect(self.others[leader].replication, REPLICA_TIMEOUT).close()
            except ConnectionRefusedError:
                refusals += 1
            except OSError:
                refusals = 0
            else:
                refusals = 0

            if refusals == MAX_REFUSED_CONNECTIONS:
                self._leader_watch.dead_epoch = epoch
                self._poll_now.set()
                return
            if self.ended.wait(MANAGE_SECONDS):
                return

    # Leading

    def _watch(self) -> None:
        """Run the node's thread: poll etcd as a follower, or do the leader's periodic work."""
        while not self.ended.is_set():
            leader = self.leader
            try:
                if leader is None:
                    self._poll()
                elif leader.ended:
                    with self._role_lock:
                        self._step_down(leader.ended)
                else:
                    if leader.open_if_confirmed():
                        self._open(leader)
                    if reason := leader.reason_to_hand_over():
                        leader.stop(reason)
                        continue
                    self._manage_in_sync(leader)
            except EtcdUnavailableError as error:
                self._record_etcd_failure(error)
                if leader is not None and self.is_isolated:
                    leader.stop(f"it has reached neither etcd nor a follower for {ISOLATION_SECONDS:g} seconds")
            except ConfigError as error:
                self.error = error
                self._end("this host was replaced", needs_copy=False)
            except CorruptRecordError as error:
                self._end(f"the journal is damaged: {error}", needs_copy=True)
            except (KafkaliteError, OSError) as error:
                rarely.warning("%s will not try to lead for a while: %s", self.replica_id, str(error))
                self._backoff_until = clock.monotonic() + TAKEOVER_BACKOFF
                if leader is not None and not leader.ended:
                    leader.stop(str(error))
                self.ended.wait(POLL_SECONDS)

            self._poll_now.wait(POLL_SECONDS if self.leader is None else MANAGE_SECONDS)
            self._poll_now.clear()

    def _manage_in_sync(self, leader: Leader) -> None:
        """Have the leader update the record in etcd, and adopt the result."""
        in_sync_before = leader.record.in_sync
        leader.manage(self._etcd)
        self._counters.record_in_sync(in_sync_before, leader.record.in_sync)
        self._adopt_record(leader.record)
        self._record_etcd_contact()

    def _adopt_record(self, record: LeadershipRecord) -> None:
        members = record.with_current_addresses(self.members)
        # Other threads read both attributes, so no call comes between the assignments.
        self.record = record
        self.members = members

    def _record_etcd_contact(self) -> None:
        self._contact_at = clock.monotonic()
        self._etcd_error = ""
        self._etcd_outage.end()

    def _record_etcd_failure(self, error: EtcdUnavailableError) -> None:
        if not self._etcd_error:  # Keep the first reason: the reasons alternate, and each change would be logged.
            self._etcd_error = str(error)
        self._etcd_outage.fail(self._etcd_error)

    def _poll(self) -> None:
        """As a follower: learn who leads, and take over if that is this replica's turn."""
        stored, floor = self._etcd.get(RECORD, FLOOR)
        self._record_etcd_contact()
        if stored.value is None:
            self._initialize_cluster(stored)
            return

        record = LeadershipRecord.from_value(stored.value)
        self._is_lost = False
        if record != self.record:
            record.check_address(self.members[self.name])
            self._adopt_record(record)
            self._write_leader(host_of(record.leader))

        if not self._is_due(record):
            return

        # The pre-vote. The leader is asked first: it may take the longest, and the other answers should be recent.
        leader_first = sorted(self.others.values(), key=lambda member: member.name != host_of(record.leader))
        statuses = {member.name: request_status(member, PRE_VOTE_TIMEOUT) for member in leader_first}
        answers = {name: status.get("heard_epoch", 0) for name, status in statuses.items() if status}
        if self._is_due(record) and self._leader_watch.wins(self.replica_id, record, answers, clock.monotonic()):
            self._take_over(record, stored, floor)

    def _is_due(self, record: LeadershipRecord) -> bool:
        """Return whether this replica should try to take over now."""
        with self._role_lock:  # not during a follower step
            now = clock.monotonic()
            watch = self._leader_watch
            is_due = watch.is_due(self.replica_id, record, now, LEADER_TIMEOUT) and now >= self._backoff_until
            is_impaired = self.scrubber.damage or self.watchdog.problem  # it leads only if no healthy replica does
            return is_due and (not is_impaired or watch.is_silent(now, TAKEOVER_BACKOFF))

    def _initialize_cluster(self, stored: VersionedValue) -> None:
        """Initialize replication from the store of the first host in `--peers`. `Host` checked that no peer has one."""
        if self.epoch or self.record is not None:
            if self._is_lost:
                return
            self._is_lost = True
            log().error(
                "%s participated in epoch %d, but etcd has no record of this store. If --etcd is right, its data was "
                "lost: run `kafkalite cluster recover`",
                self.engine.place.path,
                self.epoch,
            )
        elif self.name == next(iter(self.members)):
            store = self.engine.journal.store_id.hex()
            record = LeadershipRecord(
                epoch=self._follower.era, leader="", in_sync=[self.replica_id], term="", store=store
            )
            self._take_over(record, stored, floor=VersionedValue(None, 0))

    def _take_over(self, record: LeadershipRecord, stored: VersionedValue, floor: VersionedValue) -> None:
        """Try to lead the epoch after `record`, which etcd has as `stored`. `floor` is a known published position."""
        with self._role_lock:  # this replica acknowledges nothing from here on
            in_sync = after_takeover(self.replica_id, record.leader, record.in_sync)
            if in_sync is None or self.ended.is_set() or self.leader is not None or record.epoch < self.epoch:
                return
            self._leave_session()

            if floor.value and not self._has_position(*floor.value):
                log().error(
                    "%s lacks acknowledged commits, up to journal position %#x: it continues as a new replica",
                    self.replica_id,
                    floor.value[0],
                )
                self.engine.set_replica(new_replica_id(), self.epoch)
                return

            proposed = record._replace(epoch=record.epoch + 1, leader=self.replica_id, in_sync=in_sync, term=new_term())
            written = self._replace(stored, proposed)
            if written is None:
                return

            self._elected_at = clock.monotonic()
            self._counters.record_in_sync(record.in_sync, in_sync)
            self._raise_epoch(proposed.epoch)
            published = self._follower.published
            self._follower.begin(proposed.epoch)
            self.leader = Leader(
                self.engine,
                me=self.replica_id,
                others=self.others,
                stored=written,
                end=self._follower.end,
                published=published,
                poll=self._poll_now.set,
                scrubber=self.scrubber,
                watchdog=self.watchdog,
            )
            self.record = self.leader.record
            self.engine.committer.leadership = self.leader  # it refuses appends until it is open
        log().warning("%s takes over in epoch %d", self.replica_id, proposed.epoch)

    def _replace(self, stored: VersionedValue, proposed: LeadershipRecord) -> VersionedValue | None:
        """Write the record; return None if another host won, or etcd did not respond in time.

        After a timeout the record may still be written. This replica is then the leader in name only, and takes over
        again.
        """
        value = proposed.to_write()
        deadline = clock.Deadline(TAKEOVER_TIMEOUT)
        reason = "etcd did not answer"
        while not deadline.passed():
            try:
                is_written, current = self._etcd.replace(RECORD, stored, value)
            except EtcdUnavailableError as error:
                reason = str(error)
            else:
                return current if is_written else None

        rarely.warning("%s cannot take over: %s", self.replica_id, reason)  # A full etcd still answers the polls.
        return None

    def _has_position(self, position: int, chain: int) -> bool:
        """Return whether this replica has, or had, what was published up to a position."""
        if position <= self._follower.published.position:  # the cleaner may have removed it since
            return True
        try:
            return self.engine.journal.chain_at(position, *self._follower.end) == chain
        except CorruptRecordError:
            return False

    def _open(self, leader: Leader) -> None:
        """Publish this leader's initial journal, which all in-sync replicas now have, and start accepting appends."""
        with self._role_lock:
            if leader.ended:
                return
            self._follower.publish(leader.rules.initial_end.position)
            self._counters.record_election(clock.monotonic() - self._elected_at)
            leader.is_open = True
        log().warning(
            "%s leads epoch %d, with in-sync replicas %s", self.replica_id, leader.record.epoch, leader.record.in_sync
        )
        self.changed.set()
        self._write_leader(self.name)

    def _write_leader(self, name: str) -> None:
        """Write the leader's address to the run directory, for the error messages of other processes."""
        run_directory = self.engine.run_directory
        if run_directory is not None:
            with contextlib.suppress(KafkaliteError, OSError):  # The disk may be full.
                write_leader(run_directory, self.members[name].bootstrap)

    def _step_down(self, why: str) -> None:
        """Become a follower again. The caller holds `_role_lock`."""
        leader = self.leader
        if leader is None:
            return

        leader.stop(why)
        if leader.is_open:
            leader.is_open = False
            self.changed.set()  # first, so that clients leave even if a commit hangs

        self.engine.locks.write.holding(DEFAULT_TIMEOUT, self.engine.follow)  # let a commit in progress finish first
        # If this fails, it is tried again: the old follower lacks this epoch's commits.
        self._follower = FollowerJournal(self.engine, self._record_progress)
        self.leader = None
        self._leader_watch.expect(leader.record.epoch, clock.monotonic())

    # Forwarding

    def forward(self, envelope: ForwardedRequest) -> bytes | None:
        """Send a client's request to the leader; see `Replication.forward`."""
        record = self.record
        is_heard = not self._leader_watch.is_silent(clock.monotonic(), REPLICA_TIMEOUT)
        leader = None if record is None else self.others.get(host_of(record.leader))
        if leader is None or not is_heard or len(envelope.body) > MAX_FORWARDED_BYTES:
            return None

        try:
            connection = connect_to_trusted(leader.replication, 2 * REPLICA_TIMEOUT, leader.secret)
            with contextlib.closing(connection):
                connection.send(Message(FORWARD, body=json_body(token=self._token)))
                connection.send(Message(DATA, body=json_body(sender=envelope[:-1])))
                connection.send(Message(DATA, body=envelope.body))
                return connection.receive().body
        except OSError as error:
            rarely.info("%s could not forward a request to %s: %s", self.replica_id, leader.name, str(error))
            return None

    def _answer_forwarded(self, connection: ReplicationConnection, greeting: Message) -> None:
        """Handle a client's request that a follower has forwarded, and send the response.

        The follower names the client's principal, so it must present the leader's token. If the token is wrong, or this
        host no longer leads, there is no response.
        """
        leader = self.leader
        handler = self.forwarded_handler
        if leader is None or handler is None or not hmac.compare_digest(greeting.json["token"], leader.token):
            return

        api_key, version, client_id, principal, host = connection.receive(MAX_FORWARDED_BYTES).json["sender"]
        body = connection.receive(MAX_FORWARDED_BYTES).body
        envelope = ForwardedRequest(api_key, version, client_id, principal, host, body)

        with contextlib.suppress(RuntimeError, CancelledError, KafkaliteError):  # the server is closing
            response = handler(envelope).result(2 * REPLICA_TIMEOUT)
            connection.send(Message(DATA, body=response))

    # Status

    @property
    def is_isolated(self) -> bool:
        """Whether this host has lost contact with etcd and with the other hosts, so that any of them may lead now."""
        leader = self.leader
        contact_at = self._contact_at
        if leader is not None:
            contact_at = max(contact_at, leader.follower_contact_at)
        return bool(self._etcd_error) and clock.monotonic() - contact_at > ISOLATION_SECONDS

    @property
    def is_leading(self) -> bool:
        """Whether this host accepts appends."""
        leader = self.leader
        return leader is not None and leader.is_open and not leader.ended

    @property
    def has_leader(self) -> bool:
        """Whether this host leads, or hears from the leader of the latest epoch that it knows."""
        record = self.record
        if self.leader is not None or record is None or self._session is None:
            return self.is_leading
        return record.epoch == self.epoch == self._heard_epoch()

    def _heard_epoch(self) -> int:
        """Return the answer to a pre-vote. A leader answers for itself."""
        if (leader := self.leader) is None:
            return self._leader_watch.heard_epoch(clock.monotonic(), LEADER_TIMEOUT)
        if leader.ended or leader.is_blocked:
            return 0
        return leader.record.epoch

    def failure(self) -> str:
        """Return why this host is not healthy, whatever the others do, without names or addresses."""
        return self.watchdog.problem or health.failure()

    def not_ready_reason(self) -> str:
        """Return why this host is not ready, without names or addresses.

        A leader is ready if it accepts appends. A follower is ready if it could take over.
        """
        record = self.record
        leader = self.leader
        if self.scrubber.damage:
            return "this replica is damaged"
        if record is None or not self.has_leader:
            return "this host knows no leader"
        if leader is not None:
            return "" if len(leader.in_sync_now()) >= MIN_IN_SYNC else "this leader has too few in-sync replicas"
        if self._etcd_error or self._etcd_problem():
            return "etcd is unavailable"
        return "" if self.replica_id in record.in_sync else "this replica is not in sync"

    def status(self) -> dict[str, Any]:
        """Return this host's status."""
        record = self.record
        leader = self.leader
        positions = self.engine.positions()

        in_sync: Sequence[str] = ()
        if leader is not None:
            in_sync = leader.in_sync_now()
        elif record is not None:
            in_sync = record.in_sync

        if self.is_leading:
            role = "leader"
        elif leader is None:
            role = "follower"
        else:
            role = "taking over"

        damage = self.scrubber.damage
        lost = "etcd has no record of this store: run `kafkalite cluster recover`" if self._is_lost else ""
        backup = self.backup_problem()
        return {
            "members": addresses(self.members),
            "versions": own_versions(),
            "copy": self.replica_id,
            "store": self.engine.journal.store_id.hex(),
            "role": role,
            "epoch": self.epoch,
            "heard_epoch": self._heard_epoch(),
            "published": positions.published,
            "chain": positions.chain,
            "leader": "" if record is None else host_of(record.leader),
            "in_sync": list(map(host_of, in_sync)),
            "copies_in_sync": list(in_sync),
            "is_damaged": bool(damage),
            "damaged_originals": [path.name for path in self.engine.place.damaged_originals()],
            "problem": damage or self.failure() or lost or backup or self._etcd_problem() or self._etcd_error,
        }


def negotiate(connection: ReplicationConnection, me: str, hello: Message) -> str:
    """Make this end of a connection the follower's. If the versions are incompatible, refuse it, and return why."""
    connection.reports_progress = True
    problem = refusal(me, host_of(hello.json["leader"]), hello.json)
    if problem:
        connection.send(Message(REFUSED, body=json_body(versions=own_versions())))
    return problem
