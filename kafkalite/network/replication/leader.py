"""Leader: one replica leads for one epoch.

Each commit is flushed locally while one thread per follower sends it. It is published when all in-sync replicas have it
on disk. `in_sync` has the rules; this module adds the threads, the connections and the timeouts.

If anything fails, or the leader reaches neither etcd nor a follower, it steps down. Commits that are in flight then
have an unknown outcome, which the next leader decides.

`connection` describes the messages.
"""

import contextlib
import math
import ssl
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from kafkalite.errors import (
    CorruptRecordError,
    KafkaliteError,
    NotEnoughReplicasError,
    NotLeaderError,
    OutcomeUnknownError,
    StoreBusyError,
)
from kafkalite.network.replication import copying
from kafkalite.network.replication.connection import (
    ACK,
    AHEAD,
    BLOCKED,
    BUSY,
    COPY,
    DATA,
    FULL,
    HEARTBEAT_SECONDS,
    HELLO,
    NEW,
    PING,
    REFUSED,
    START,
    Message,
    ReplicationConnection,
    connect_to_trusted,
    json_body,
)
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError, VersionedValue
from kafkalite.network.replication.in_sync import FollowerProgress, InSync
from kafkalite.network.replication.member import ClusterMember
from kafkalite.network.replication.record import FLOOR, MIN_IN_SYNC, RECORD, LeadershipRecord, host_of
from kafkalite.network.replication.scrubber import Scrubber, verify
from kafkalite.network.replication.status import request_status
from kafkalite.network.replication.versions import own_versions, refusal
from kafkalite.network.replication.watchdog import Watchdog
from kafkalite.runtime.log import ERROR, Outage, log
from kafkalite.storage.cleaner.purge import DAMAGED_ORIGINAL, LATE_HOST
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.recovery import whole_path
from kafkalite.system import clock, disk
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import FREEING_TIMEOUT, SegmentLocks

REPLICA_TIMEOUT: Final = 2.0
"""Seconds after which an in-sync replica is removed if it is silent, or lacks what another follower has."""
IDLE_TIMEOUT: Final = 2 * REPLICA_TIMEOUT
"""Seconds without progress after which a connection is closed. Its last message is then sent again in full."""
ISOLATION_SECONDS: Final = 4.0
"""A host that has reached neither etcd nor the other end of replication for this long is isolated."""
RETAIN_SECONDS: Final = 60.0
"""How long segments are retained for a replica that is lagging and not catching up."""
COPY_BACKOFF: Final = Backoff(initial=1, factor=2, maximum=30, jitter=0)
"""After a failed copy the leader pauses, twice as long each time, so that its cleaner can free segments."""
CONFIRM_TIMEOUT: Final = 10.0
"""Seconds that a commit waits while no follower makes progress."""
PURGE_TIMEOUT: Final = 60.0
ANNOUNCE_SECONDS: Final = 0.002
"""Seconds to delay announcing a published commit, so that it can travel with the next commit."""
RECONNECT_SECONDS: Final = 0.05
FLOOR_SECONDS: Final = 1.0
PIECE_BYTES: Final = 1 << 20


class Leader:
    """The `Leadership` of the engine, for one epoch. `end` is where the journal ends, with this epoch's segment."""

    def __init__(
        self,
        engine: Engine,
        me: str,
        others: Mapping[str, ClusterMember],
        stored: VersionedValue,
        end: JournalEnd,
        published: JournalEnd,
        poll: Callable[[], object],
        scrubber: Scrubber,
        watchdog: Watchdog,
    ) -> None:
        self.engine = engine
        self.me = me
        self.record = LeadershipRecord.from_value(stored.value)
        """The entry in etcd that names the leader, its epoch and the in-sync replicas."""
        self._written = stored
        """That entry with its revision, for the next compare-and-set."""
        self.rules = InSync(me, self.record.in_sync, end, published)
        """Changed only under `changed`."""
        self.is_open = False
        """Whether it accepts appends: all in-sync replicas have the journal with which it took over."""
        self.is_blocked = False
        """Whether etcd is unreachable while a replica lags: a follower that reaches etcd may take over."""
        self.ended = ""
        """Why it stepped down; empty while it leads."""
        self.scrubber = scrubber
        self._watchdog = watchdog
        self.token = disk.random_bytes(16).hex()
        """Only followers learn it. They present it when they forward a request on behalf of a client."""

        self._started_at = self.follower_contact_at = clock.monotonic()
        """When a follower last answered."""
        self.progress_at = 0.0
        """When the last commit began, or a follower last advanced."""
        self._floor_checked_at = 0.0
        self._floor_position = 0
        self.requested_segment_bytes = 0
        """During `request_segment`, the size that the followers are asked for."""

        self.poll = poll
        """Wakes the node's polling thread."""
        self.changed = threading.Condition()
        self.peers: list[_Peer] = []
        self._connect_to(others)

    def _connect_to(self, others: Mapping[str, ClusterMember]) -> None:
        """Replicate to these hosts at the record's addresses, and no longer to hosts that were replaced."""
        old_peers = {peer.member: peer for peer in self.peers}
        members = self.record.with_current_addresses(others).values()
        self.peers = [old_peers.get(member) or _Peer(self, member) for member in members]
        for peer in set(old_peers.values()) - set(self.peers):
            peer.disconnect()
        for peer in self.peers:
            if peer.thread.ident is None:
                peer.thread.start()

    # Appending

    def check(self) -> None:
        """Raise `NotLeaderError` or `NotEnoughReplicasError` if a commit could not be published now."""
        if self.ended:
            raise NotLeaderError(f"this host is no longer the leader: {self.ended}")
        in_sync = self.record.in_sync
        silent = list(filter(self._is_silent, in_sync))
        if self.is_open and len(in_sync) - len(silent) >= MIN_IN_SYNC:
            return

        if silent:
            unreachable = ", ".join(silent)
            problem = f"the in-sync replicas are {', '.join(in_sync)}, of which this leader cannot reach {unreachable}"
        else:
            problem = "this leader has just taken over, and is waiting for its in-sync replicas"
        raise NotEnoughReplicasError(f"{problem}: at least {MIN_IN_SYNC} replicas must have each commit")

    def request_segment(self, sizes: Sequence[int]) -> int:
        """Return the first of these segment sizes that a follower has room for; 0 if there is none.

        A commit that no follower can store would keep every later epoch from opening.
        """
        with self.changed:
            in_sync = self.record.in_sync
            followers = {peer: peer.connection for peer in self.peers if peer.replica_id in in_sync and peer.is_live}
            for size in sizes:
                answers = self._ask_for_room(followers, size)
                self.check()
                if any(answers) or not answers:  # `confirm` deals with followers that fail
                    return size
        return 0

    def _ask_for_room(self, followers: Mapping["_Peer", ReplicationConnection | None], size: int) -> list[bool]:
        """Return whether each follower that answers has room for a segment. The caller holds `changed`.

        This waits until one has room, or until each has answered, fallen silent, or lost its connection.
        """
        this_round = self.rules.round + 1
        self.requested_segment_bytes = size
        self.rules.round = this_round
        self.changed.notify_all()

        while True:
            answers = [peer.state != FULL for peer in followers if peer.round >= this_round]
            if any(answers):
                break
            awaited = [
                peer
                for peer, connection in followers.items()
                if peer.round < this_round and peer.connection is connection
            ]
            if self.ended or all(self._is_silent(peer.replica_id) for peer in awaited):
                break
            self.changed.wait(HEARTBEAT_SECONDS)  # a follower may have to clean first
            self._watchdog.record_progress()

        self.requested_segment_bytes = 0
        return answers

    def confirm(self, end: int, chain: int) -> None:
        """Flush the commit that ends here, and wait until it is published. Raises `OutcomeUnknownError`."""
        rules = self.rules
        self.progress_at = clock.monotonic()
        try:
            start = rules.end.position
            with self.changed:
                rules.end = JournalEnd(end, chain)
                self.changed.notify_all()
            self.engine.journal.flush(start, end)

            with self.changed:
                self._watchdog.record_progress()
                while self.ended or not rules.publish(rules.end):
                    if self.ended or clock.monotonic() - self.progress_at > CONFIRM_TIMEOUT:
                        raise self._unconfirmed_error(end)
                    self.changed.wait(HEARTBEAT_SECONDS)
                    self._watchdog.record_progress()  # a slow follower is no fault of this disk
                self.changed.notify_all()
        except BaseException as error:
            self.stop(str(error) or type(error).__name__)
            if isinstance(error, OutcomeUnknownError):
                raise
            raise OutcomeUnknownError(f"the commit was appended, but not confirmed: {error}") from error

    def _unconfirmed_error(self, end: int) -> OutcomeUnknownError:
        missing = ", ".join(self.rules.missing(end)) or "etcd"
        reason = f": {self.ended}" if self.ended else ""
        return OutcomeUnknownError(
            f"the commit was appended, but {missing} did not confirm it{reason}; the next leader decides its outcome"
        )

    def fail(self, error: BaseException) -> OutcomeUnknownError:
        """Step down because a confirmed commit could not be indexed, and return the error for its sender."""
        self.stop(f"a commit is not in the index: {error}")
        return OutcomeUnknownError(
            f"the commit was appended, and will be visible soon; this host could not write it into its index: {error}"
        )

    def wait_for_purge(self, number: int) -> Sequence[str]:
        """Wait until the followers that are online have completed this purge. Return where purged data may remain."""

        def late() -> list[_Peer]:
            return [peer for peer in self.peers if peer.purged < number]

        with self.changed:
            self.changed.wait_for(lambda: self.ended or not any(peer.is_online for peer in late()), PURGE_TIMEOUT)

        problems = []
        for peer in self.peers:
            name = peer.member.name
            status = request_status(peer.member) if peer.purged >= number else {}
            if not status:
                problems.append(LATE_HOST.format(name))
            originals = status.get("damaged_originals", ())
            problems += [DAMAGED_ORIGINAL.format(f"{original} on host {name}") for original in originals]
        return problems

    def verify_leadership(self) -> None:
        """Return once it is known that no other host led when this call began. Raises `NotLeaderError`.

        That takes one round trip to the followers. If one of them is slow, `manage` asks etcd instead.
        """
        with self.changed:
            this_round = self.rules.round + 1
            self.rules.round = this_round
            self.changed.notify_all()
            self.changed.wait_for(
                lambda: self.ended or self.rules.is_leadership_verified(this_round), ISOLATION_SECONDS
            )
            if self.ended or not self.rules.is_leadership_verified(this_round):
                why = self.ended or "neither its followers nor etcd answer"
                raise NotLeaderError(f"this host may no longer be the leader: {why}")

    def _is_silent(self, name: str) -> bool:
        """Return whether a replica has neither answered nor made progress for too long."""
        heard_at = max((peer.heard_at for peer in self.peers if peer.replica_id == name), default=self._started_at)
        return name != self.me and clock.monotonic() - heard_at > REPLICA_TIMEOUT

    def _is_lagging(self, name: str) -> bool:
        """Return whether a replica is silent, or still lacks what a live follower has had for too long."""
        cutoff = clock.monotonic() - REPLICA_TIMEOUT
        best = max((peer.acknowledged for peer in self.peers if peer.advanced_at < cutoff < peer.heard_at), default=0)
        return self._is_silent(name) or any(peer.replica_id == name and peer.acknowledged < best for peer in self.peers)

    def stop(self, why: str) -> None:
        """Step down. Idempotent."""
        with self.changed:
            if not self.ended:
                self.ended = why
                log().warning("%s steps down in epoch %d: %s", self.me, self.record.epoch, why)
            self.changed.notify_all()
        for peer in self.peers:
            peer.disconnect()
        self.poll()

    # In-sync replicas

    def in_sync_now(self) -> list[str]:
        """Return the members of `in_sync` that answer. etcd's record keeps two even if one is dead."""
        live = {self.me, *(peer.replica_id for peer in self.peers if peer.is_live)}
        return [name for name in self.record.in_sync if name in live and not self._is_silent(name)]

    def online_hosts(self) -> dict[str, bool]:
        """Return this host and those that respond to it, each with whether it is in sync and intact."""
        in_sync = self.in_sync_now()
        others = {
            peer.member.name: peer.replica_id in in_sync and not peer.is_damaged
            for peer in self.peers
            if peer.is_online
        }
        return {host_of(self.me): self.me in in_sync and not self.scrubber.damage, **others}

    def reason_to_hand_over(self) -> str:
        """Return why another replica should lead; empty if this one is fine, or no other would do better."""
        in_sync = self.in_sync_now()
        if self.scrubber.damage and any(peer.replica_id in in_sync and not peer.is_damaged for peer in self.peers):
            return f"its journal is damaged: {self.scrubber.damage}"

        writable = {peer.replica_id for peer in self.peers if peer.is_live and not peer.state and peer.was_caught_up}
        if len(writable) >= MIN_IN_SYNC and writable.intersection(in_sync):
            return self._watchdog.problem
        return ""

    def open_if_confirmed(self) -> bool:
        """Return True once: when all in-sync replicas have this leader's initial journal."""
        with self.changed:
            return not self.is_open and not self.ended and self.rules.publish(self.rules.initial_end)

    def manage(self, etcd: Etcd) -> None:
        """Bring etcd's record up to date. It contacts etcd at least once a second. Raises `EtcdUnavailableError`."""
        with self.changed:
            caught_up = [peer.replica_id for peer in self.peers if peer.is_live and self._has_caught_up(peer)]
            lagging = set(filter(self._is_lagging, self.rules.waits_for))
            proposed = self.rules.propose(caught_up, lagging)

        if proposed is None:
            self.is_blocked = False
            self._check_etcd(etcd)
            return

        value = self.record._replace(in_sync=proposed).to_write()
        try:
            is_written, stored = etcd.replace(RECORD, self._written, value)
        except EtcdUnavailableError:  # it may still take effect: keep waiting for both sets
            self.is_blocked = any(map(self._is_lagging, self.rules.waits_for))
            raise
        self.is_blocked = False
        self._adopt(stored, is_written=is_written)

    def _adopt(self, stored: VersionedValue, *, is_written: bool) -> None:
        """Continue with the record that etcd has. `is_written` says that it is the one that was just requested."""
        record = LeadershipRecord.from_value(stored.value) if stored.value else None
        if record is None or record.term != self.record.term:
            self.stop(f"etcd names another leader: {record}")
            return
        if self.me not in record.in_sync:
            self.stop("its host was replaced")
            return

        with self.changed:
            self.record = record
            self._written = stored
            self._connect_to({peer.member.name: peer.member for peer in self.peers})
            self.rules.adopt(record.in_sync, self.peers, is_written=is_written)
            self.changed.notify_all()
        log().info("the in-sync replicas are %s", ", ".join(record.in_sync))

    def _has_caught_up(self, peer: "_Peer") -> bool:
        """Return whether a follower recently had the whole journal, and lacks at most one message of it now."""
        return peer.was_caught_up and peer.acknowledged + PIECE_BYTES >= self.rules.end.position

    def _check_etcd(self, etcd: Etcd) -> None:
        """Periodically check for a newer leader or a replaced host, and record the published position in etcd.

        A replica that was rolled back to an earlier state must not become the leader. A waiting `verify_leadership`
        hurries this.
        """
        with self.changed:
            now = clock.monotonic()
            published = self.rules.published
            this_round = self.rules.round
            is_awaited = this_round > 0 and not self.rules.is_leadership_verified(this_round)
        is_due = now - self._floor_checked_at > FLOOR_SECONDS
        if not is_awaited and not is_due:
            return

        (stored,) = etcd.get(RECORD)
        if stored.value and stored.value["term"] == self.record.term:
            with self.changed:
                self.rules.round_in_etcd = this_round
                self.changed.notify_all()

        if stored.value and stored.value["epoch"] > self.record.epoch:
            self.stop(f"etcd names another leader: {stored.value['leader']}")
        elif stored.value and stored.value.get("moved", {}) != self.record.moved:
            self._adopt(stored, is_written=False)
        elif is_due and self.is_open and self._floor_position != published.position:
            etcd.put(FLOOR, list(published))
            self._floor_position = published.position
        if is_due:
            self._floor_checked_at = now


class _Retention:
    """Retains the segments that a replica needs next while it catches up. After an eviction, it gets a full copy."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._first = 0
        """The number of the first retained segment."""
        self._deadline: Deadline | None = None
        """When the segments are released unless the replica advances; None while none are retained."""
        self._min_lag: int | None = None

    def begin(self, position: int, timeout: float) -> None:
        """Retain the journal from a position on; raise `StoreBusyError` if a part is being freed until the timeout."""
        if self._deadline is None:
            self._locks = SegmentLocks(self._engine.current_location().file)
            self._first = segment.number_of(position)
            self._locks.retain(self._first, timeout=timeout)
            self._deadline = Deadline(RETAIN_SECONDS)
            self._min_lag = None

    def advance(self, position: int) -> None:
        """Release the segments before the one in which the replica now ends."""
        if self._deadline is not None and segment.number_of(position) > self._first:
            self._first = segment.number_of(position)
            self._locks.retain(self._first)

    def extend(self) -> None:
        if self._deadline is not None:
            self._deadline = Deadline(RETAIN_SECONDS)

    def update(self, lag: int | None) -> None:
        """Release all if the replica has caught up, or is not catching up. `lag` is None while it reads a copy."""
        if self._deadline is None:
            return
        if lag and (self._min_lag is None or lag < self._min_lag):
            self._min_lag = lag
            self.extend()
        elif lag == 0 or self._deadline.passed():
            self.release()

    def release(self) -> None:
        if self._deadline is not None:
            self._deadline = None
            self._locks.close()


class _Peer:
    """The connection to one follower."""

    def __init__(self, leader: Leader, member: ClusterMember) -> None:
        self._leader = leader
        self.member = member
        self.connection: ReplicationConnection | None = None
        self.replica_id = ""
        """Its replica id, once known: `host:number`."""
        self.acknowledged = 0
        """The position up to which it has the journal on disk."""
        self.heard_at = self.advanced_at = clock.monotonic()
        """When its replica last answered or reported progress, and when `acknowledged` last grew."""
        self._caught_up_at = -math.inf
        self.is_live = False
        """Whether it follows on the current connection: it has acknowledged START."""
        self.is_online = False
        """Whether the host responds, even if it cannot follow yet."""
        self.is_damaged = False
        self.state = b""
        """The body of its last ACK; empty if it can write."""
        self.purged = 0
        """The last purge that it has completed."""

        self._retention = _Retention(leader.engine)
        self._is_copying = False
        """Whether the host was sent a copy, and has not followed since."""
        self._copy_attempt = 1
        self._offered: list[Any] = []
        """The segments that the host already had when the last copy began."""
        self._outage = Outage(f"replicating to {member.name}")
        self._announced = 0
        """The published position that it was last sent."""
        self.round = 0
        """The round of its last answer."""
        self.thread = threading.Thread(target=self._run, name=f"kafkalite-replication-to-{member.name}", daemon=True)

    @property
    def _is_wanted(self) -> bool:
        """Whether the leader still replicates to this follower."""
        return not self._leader.ended and self in self._leader.peers

    @property
    def was_caught_up(self) -> bool:
        """Whether it has had the whole journal within `REPLICA_TIMEOUT`."""
        return clock.monotonic() - self._caught_up_at <= REPLICA_TIMEOUT

    def _record_progress(self) -> None:
        """Record that the follower is still working on a message, which postpones the timeouts."""
        now = clock.monotonic()
        self._leader.progress_at = now
        self._leader.follower_contact_at = now
        if self.is_live:
            self.heard_at = now

    def disconnect(self) -> None:
        if self.connection is not None:
            self.connection.disconnect()

    def _run(self) -> None:
        try:
            while self._is_wanted:
                self._connect()
                self._retention.update(None if self._is_copying else 0)
                clock.sleep(RECONNECT_SECONDS)
        finally:
            self._retention.release()

    def _connect(self) -> None:
        """Connect to the follower, and replicate until the connection ends. Errors are logged, and `_run` retries."""
        try:
            self.connection = connect_to_trusted(self.member.replication, REPLICA_TIMEOUT, self.member.secret)
            self._replicate(self.connection)
        except (OSError, ValueError, LookupError, TypeError, KafkaliteError) as error:
            self.is_online = False
            if isinstance(error, CorruptRecordError):  # the next commits were freed, or this journal is damaged
                self._leader.scrubber.verify_now()
            if isinstance(error, ConnectionRefusedError) and not self.is_live:
                self.heard_at = -math.inf  # its process has stopped: commits need not wait `REPLICA_TIMEOUT`
            if isinstance(error, ssl.SSLCertVerificationError):
                self._outage.fail(f"{self.member.name} has a different secret: copy this host's --secret to it", ERROR)
            elif self._is_wanted:
                self._outage.fail(str(error))
        finally:
            self.is_live = False
            if self.connection is not None:
                self.connection.close()

    def _replicate(self, connection: ReplicationConnection) -> None:
        """Greet the follower, and send it commits if it can follow. Returning ends the connection.

        That also happens when this leader's journal is found damaged, or no longer is: only the greeting reports it.
        """
        leader = self._leader
        epoch = leader.record.epoch
        is_damaged = bool(leader.scrubber.damage)
        greeting = json_body(
            leader=leader.me,
            store=leader.record.store,
            token=leader.token,
            is_damaged=is_damaged,
            versions=own_versions(),
        )

        connection.send(Message(HELLO, epoch, body=greeting))
        answer = connection.receive()
        self.is_online = True
        connection.on_progress = self._record_progress
        connection.socket.settimeout(IDLE_TIMEOUT)

        if answer.body and (problem := refusal(host_of(leader.me), self.member.name, answer.json)):
            self._outage.fail(problem, ERROR)
        elif answer.kind == REFUSED:
            if answer.epoch > epoch:
                leader.stop(f"{self.member.name} has seen the newer leader epoch {answer.epoch}")
        elif answer.kind == BUSY:
            self._record_progress()
            self._retention.extend()
        elif self._start(connection, answer.json):
            self._outage.end()
            while self._is_wanted and is_damaged == bool(leader.scrubber.damage):
                self._send_next(connection)

    def _start(self, connection: ReplicationConnection, tail: Mapping[str, Any]) -> bool:
        """Reply to TAIL; return whether the replica can follow from here on."""
        leader = self._leader
        epoch = leader.record.epoch
        replica_id = tail["copy"]
        boundaries = [JournalEnd(*boundary) for boundary in tail["boundaries"]]
        if tail.get("got_damage"):
            leader.scrubber.verify_now()
        with leader.changed:
            end = leader.rules.end
            published = leader.rules.published

        # The follower continues from the last of its boundaries that this journal has too.
        common = next((boundary for boundary in reversed(boundaries) if self._has_position(boundary, end)), None)
        if common is None and boundaries and self._lacks(boundaries[0], tail["published_era"], end):
            connection.send(Message(AHEAD, epoch))
            return False
        if common is None or not replica_id or not self._can_continue(common, published):
            self._replace(connection, tail)
            return False
        if leader.rules.has_lost_data(replica_id, common.position):
            connection.send(Message(NEW, epoch))
            return False

        if replica_id not in leader.record.in_sync and not leader.scrubber.damage:
            with contextlib.suppress(StoreBusyError):
                self._retention.begin(common.position, 0)
        connection.send(Message(START, epoch, published.position, common.position))
        self._check_ack(connection.receive(), common.position)

        is_damaged = bool(tail.get("is_damaged"))
        with leader.changed:
            self.replica_id = replica_id
            self._announced = 0
            self._record_answer(common.position, end.position, 0)
            self.is_damaged = is_damaged
            self.is_live = True
        self._is_copying = False
        self._copy_attempt = 1
        return True

    def _replace(self, connection: ReplicationConnection, tail: Mapping[str, Any]) -> None:
        """Have the host close its store, or send it this one if it has done so. A damaged leader has none to send."""
        leader = self._leader
        offered = tail.get("segments", [])
        if leader.scrubber.damage:
            return

        if tail["copy"]:
            connection.send(Message(COPY, leader.record.epoch))
        elif self._is_copying and offered == self._offered:  # the last copy achieved nothing, as on a full disk
            self._is_copying = False
            self._retention.release()
            connection.disconnect()
            with leader.changed:
                leader.changed.wait_for(lambda: leader.ended, COPY_BACKOFF.delay(self._copy_attempt))
            self._copy_attempt += 1
        else:
            log().info("%s is receiving a full copy", self.member.name)
            self._retention.begin(leader.rules.published.position, FREEING_TIMEOUT)
            if offered != self._offered:
                self._copy_attempt = 1
            self._is_copying = True
            self._offered = offered

            with leader.changed:
                intact = [host for host, is_intact in leader.online_hosts().items() if is_intact]
                may_discard = leader.rules.may_discard(self.member.name, intact)
            copying.send(leader.engine, connection, leader.record.epoch, offered, may_discard=may_discard)
            self._retention.extend()

    def _has_position(self, boundary: JournalEnd, end: JournalEnd) -> bool:
        """Return whether this journal, which ends at `end`, has a boundary with the same position and chain."""
        try:
            return self._leader.engine.journal.chain_at(boundary.position, *end) == boundary.chain
        except CorruptRecordError:  # the segment was removed
            return False

    def _can_continue(self, boundary: JournalEnd, published: JournalEnd) -> bool:
        """Return whether the cleaner has freed nothing after a boundary.

        That the boundary verifies is no proof, because the first frames of a freed segment may still do so.
        """
        if segment.number_of(boundary.position) >= segment.number_of(published.position):
            return True
        headers = whole_path(self._leader.engine.journal, published.position).headers
        return not any(header.link and header.predecessor > boundary.position for header in headers)

    def _lacks(self, boundary: JournalEnd, era: int, end: JournalEnd) -> bool:
        """Return whether a boundary that is not in this journal never was. `era` is that of the boundary's segment.

        If the cleaner has freed the segment, the headers around it decide: an era has only one leader, and so only one
        history. Raises `CorruptRecordError` if the boundary is missing because this journal is damaged.
        """
        engine = self._leader.engine
        number = segment.number_of(boundary.position)
        headers = whole_path(engine.journal, end.position).headers
        for before, following in zip([None, *headers], headers, strict=False):
            if following.skips(number):
                first_era = before.era if before else 0
                is_of_era = first_era <= era <= following.era
                return not is_of_era or boundary.position > following.predecessor
        if number < headers[0].number:
            return era > headers[0].era
        sum(verify(engine, number))  # This reads the whole segment, and raises if it is damaged.
        return True

    def _send_next(self, connection: ReplicationConnection) -> None:
        """Send the next commits, a new published position, or a heartbeat. Each answer confirms the leadership."""
        leader = self._leader
        rules = leader.rules
        with leader.changed:
            pause = ANNOUNCE_SECONDS if self._announced < rules.published.position else HEARTBEAT_SECONDS
            leader.changed.wait_for(
                lambda: leader.ended or self.acknowledged < rules.end.position or self.round < rules.round, pause
            )
            end = rules.end.position
            published = rules.published.position
            this_round = rules.round
            segment_bytes = leader.requested_segment_bytes

        epoch = leader.record.epoch
        position = self.acknowledged
        if position < end:
            start, data, position = leader.engine.journal.commits(position, end, PIECE_BYTES)
            connection.send(Message(DATA, epoch, published, start, data))
        elif reason := leader.reason_to_hand_over():  # the node's thread may be waiting for the disk
            leader.stop(reason)
            return
        else:
            connection.send(Message(BLOCKED if leader.is_blocked else PING, epoch, published, segment_bytes))

        self._announced = published
        self._check_ack(connection.receive(), position)
        with leader.changed:
            self._record_answer(position, end, this_round)
            self.heard_at = leader.follower_contact_at = clock.monotonic()
            leader.changed.notify_all()

        self._retention.update(end - position)
        self._retention.advance(position)
        if not leader.is_open:
            leader.poll()

    def _record_answer(self, position: int, end: int, answered_round: int) -> None:
        """Record that the follower has the journal up to `position`, out of `end`. The caller holds `changed`.

        `answered_round` is the leader's round when it sent the message. The answer proves that it still led then.
        """
        if position >= end:
            self._caught_up_at = self.heard_at = clock.monotonic()
        if position > self.acknowledged:
            self.advanced_at = self._leader.progress_at = clock.monotonic()
        self.acknowledged = position
        self.round = answered_round
        if self._is_wanted:
            self._leader.rules.followers[self] = FollowerProgress(self.replica_id, position, answered_round)

    def _check_ack(self, answer: Message, position: int) -> None:
        """Raise `ConnectionError` unless the answer acknowledges `position` in this epoch. Record what it reports."""
        if (answer.kind, answer.epoch, answer.position) != (ACK, self._leader.record.epoch, position):
            raise ConnectionError(f"{self.member.name} answered {answer[:4]}, but {position:#x} was expected")
        self.state = answer.body
        self.purged = answer.published  # An ACK uses this field for the last purge.


def new_term() -> str:
    """Return a unique id for one leader's term."""
    return disk.random_bytes(8).hex()
