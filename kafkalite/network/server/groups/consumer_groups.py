"""Consumer groups with Kafka clients as members (`group.protocol=consumer`, KIP-848).

A consumer group has one state machine (`local.groups.state_machine`), whether its members are processes or Kafka
clients. The server acts for each client as a process does for itself: it has a `Membership`, and holds the lock of the
member's file. So if the server is killed, the other members take over its clients' partitions. If there are none, the
clients keep them, and the next server resumes these members, which have a full session timeout to return.

A client lists its partitions after each change, and may start reading its last assignment at any time. So it owns a
partition until it sends a list without it, after a response without it. If it may have missed a response, it sends a
full heartbeat, and then only its list counts, as in Kafka: it would send no further list for a partition that it never
heard of. librdkafka leaves out the partitions that it is still applying, so two clients may then read a partition, as
they may on Kafka. Only the owner can commit.

librdkafka sends no full heartbeat after a timeout, so any response may have been lost. Unlike Kafka, the server repeats
an assignment until it has answered a list of exactly that, and accepts the client's old epoch until it has used the new
one. A client ignores an assignment that equals its last list. So a partition that it has not listed is offered until it
has, and only then revoked.

Only the server resolves its clients' patterns, after each change of the catalog: embedded members have neither RE2 nor
ACLs, and a client must not be assigned a topic that it may not describe. The first heartbeat that finds a new topic
subscribes the other clients too, so that it is assigned once. Their ACLs apply before their next response.

A client with the classic protocol is a member like the others: `classic_members` translates its requests.
"""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from kafkalite import config
from kafkalite.errors import ConfigError, FencedMemberError, KafkaliteError, StaleMemberEpochError
from kafkalite.formats.codec.group_records import ClassicMemberMetadata
from kafkalite.formats.codec.internal_records import MAX_MEMBER_ID_SIZE, check_group_id
from kafkalite.local.groups.admin import group_type
from kafkalite.local.groups.events import (
    LEAVE_EPOCH,
    NONE,
    STATIC_LEAVE_EPOCH,
    ConsumerGroupMember,
    GroupError,
    GroupState,
    Partitions,
)
from kafkalite.local.groups.group_log import groups_with_clients, load
from kafkalite.local.groups.heartbeat import LATE_MS, heartbeat_service
from kafkalite.local.groups.member import Membership
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest, TopicPartitions
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.groups.admission import Admission, MemberKey, Peer, subscription_bytes
from kafkalite.network.server.groups.classic_groups import new_member_id
from kafkalite.network.server.groups.offsets import Offsets, Write, commit
from kafkalite.network.server.groups.patterns import MAX_MATCH_SECONDS, matching
from kafkalite.network.server.limits import descriptors
from kafkalite.runtime.log import Outage
from kafkalite.storage import group_config
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.member_file import HEARTBEAT, file_name

ASSIGNORS: Final = {None: None, "uniform": "cooperative-sticky", "range": "range"}
"""Kafka's names for server-side assignors. Without a name, the group chooses."""
CODES: Final[Mapping[str, int]] = {
    "unknown_member_id": ErrorCode.UNKNOWN_MEMBER_ID,
    "fenced_member_epoch": ErrorCode.FENCED_MEMBER_EPOCH,
    "unreleased_instance_id": ErrorCode.UNRELEASED_INSTANCE_ID,
    "inconsistent_protocol": ErrorCode.UNSUPPORTED_ASSIGNOR,
}
"""Kafka's codes for the reasons of a `GroupError`."""
RECONNECT_MS: Final = 3000
"""What is left of the session of a pool's worker once its connection has closed. The whole pool may be dead."""


class TopicAccess(NamedTuple):
    """The topics that a client may describe, as of a catalog version."""

    catalog_version: int
    allows: Callable[[str], bool]
    version: object
    """While this stays equal, `allows` gives the same answers."""


class _Match(NamedTuple):
    """When a client's pattern was last matched."""

    catalog_version: int = -1
    """The catalog's version."""
    since: int = 0
    """Where to look for new topics; see `Snapshot.topics_since`."""
    access_version: object = None


class HeartbeatOutcome(NamedTuple):
    """The result of a heartbeat. `assignment` has partition numbers by topic id, or is None once confirmed."""

    member_id: str
    epoch: int
    assignment: Mapping[bytes, Sequence[int]] | None = None
    topics: Sequence[str] = ()
    """The subscribed topics, if they or the assignment may have changed."""


@dataclass(slots=True)
class ClientMember:
    """A Kafka client that is a member of a group. Its `membership` owns all partitions that it may be reading."""

    membership: Membership
    heartbeat_ms: int
    """When its last heartbeat arrived."""
    subscription: dict[str, Any] = field(default_factory=dict)
    """Its latest subscription, by request field. The key `matching` has the topics that its pattern matches."""
    match: _Match = field(default_factory=_Match)
    must_sync: bool = False
    """Whether it has joined or changed its subscription since its assignment was computed."""
    sent_epoch: int = 0
    assigned_epoch: int = 0
    assigned: Partitions = NONE
    """The last assignment that was sent to it."""
    listed: frozenset[int | None] | None = None
    """Its last list (see `logs_of`), unless it sent that to the previous server."""
    assignment_epochs: dict[int, int] = field(default_factory=dict)
    """The epoch at which it got each partition that it owns, by log id (KIP-1251)."""
    rejoin_by_ms: int | None = None
    """With the classic protocol: when it is removed, unless it has joined and fetched its assignment by then."""

    @property
    def classic(self) -> ClassicMemberMetadata | None:
        """What it joined with, if it uses the classic protocol. Its generation is then its epoch."""
        return self.membership.settings.get("classic")

    def may_be_at(self, epoch: int) -> bool:
        """Return whether it may be at this epoch: the last one sent, or an earlier one if that response was lost."""
        return self.sent_epoch <= epoch <= self.assigned_epoch

    def may_commit(self, epoch: int, offsets: Offsets) -> bool:
        """Return whether this is its epoch, or an earlier one since which it has owned all these partitions."""
        if epoch >= self.assigned_epoch:
            return epoch == self.assigned_epoch
        owned = self.membership.owned
        epochs = self.assignment_epochs
        kept = {(topic.name, number) for log_id, (topic, number) in owned.items() if epochs[log_id] <= epoch}
        return offsets.keys() <= kept

    def take(self, gained: Partitions, epoch: int) -> None:
        """Add partitions to those that it owns."""
        kept = {log_id: self.assignment_epochs[log_id] for log_id in self.membership.owned}
        self.assignment_epochs = kept | dict.fromkeys(gained, epoch)
        self.membership.take(gained)

    def logs_of(self, listed: Iterable[TopicPartitions]) -> frozenset[int | None]:
        """Return the log ids of these partitions, with None for those that it does not own."""
        logs = {(topic.topic_id, number): log_id for log_id, (topic, number) in self.membership.owned.items()}
        return frozenset(logs.get((topic.topic_id, number)) for topic in listed for number in topic.partitions)

    def retain(self, listed: Iterable[TopicPartitions], offered: Partitions = NONE) -> None:
        """Release all partitions except those that it has listed, and those that it may be about to read."""
        self.membership.release(frozenset(self.membership.owned) - self.logs_of(listed) - offered)

    def assignment(self) -> dict[bytes, list[int]]:
        """Return its last assignment, in Kafka's form."""
        partitions: dict[bytes, list[int]] = {}
        for log_id in sorted(self.assigned & self.membership.owned.keys()):  # not those that were deleted just now
            topic, number = self.membership.owned[log_id]
            partitions.setdefault(topic.topic_id, []).append(number)
        return partitions


class ConsumerGroups:
    """The Kafka clients that are members of consumer groups. Not thread-safe."""

    def __init__(self, engine: Engine, session_timeout_ms: int) -> None:
        self._engine = engine
        self._session_timeout_ms = session_timeout_ms
        self._guard = Outage("removing a silent member of a consumer group", is_shared=True)
        self._clients: dict[tuple[str, str], ClientMember] = {}
        self._away: dict[MemberKey, int] = {}
        """Static members that have left, and when their sessions expire."""
        self._ticked_ms = clock.awake_ms()
        self._admission = Admission(self._clients.__contains__, self._evict, descriptors().members // 2)

    def resume(self) -> None:
        """Resume the previous server's clients, unless other members have removed them."""
        files = self._engine.member_files
        groups = self._engine.read(
            lambda snapshot: [load(snapshot, name, files).group for name in groups_with_clients(snapshot)]
        )
        for group in groups:
            for member in group.members.values():
                if member.is_client and not member.is_away:
                    client = self._adopt(group.group_id, member)
                    client.take(member.owned, 1)  # the epochs are not recorded, and the client may be behind
                    client.assigned_epoch = member.epoch
                    if member.patterns:
                        client.subscription = _recorded_subscription(member)

        # Heartbeats start only now that all files are locked, so that none looks like that of a dead member.
        for client in self._clients.values():
            client.membership.needs_refresh = True
            heartbeat_service(self._engine).add(client.membership)

    def _adopt(self, group_id: str, member: ConsumerGroupMember) -> ClientMember:
        """Act for a client that is recorded in its group."""
        settings = self._settings(group_id, member.client_id, member.instance_id, member.rebalance_timeout_ms)
        if member.classic is not None:
            settings |= {"classic": member.classic, "session_timeout_ms": member.classic.session_timeout_ms}
        client = self._create(group_id, member.member_id, settings, member.client_host)
        client.membership.rack_id = member.rack_id
        client.must_sync = member.classic is not None  # it has to join again
        return client

    def admit(self, group_id: str, member: ConsumerGroupMember, peer: Peer | None) -> ClientMember:
        """Act for a member of a classic group, which the caller is going to record. Raises `RefusalError`."""
        if self._engine.member_files.is_alive(member.member_id):
            raise RefusalError(ErrorCode.INVALID_REQUEST, f"{member.member_id} is a member of another group")
        self._admission.admit((group_id, member.member_id), peer, _retained_bytes(member.topics, member.classic))
        return self._adopt(group_id, member)

    def clients(self, group_id: str) -> list[ClientMember]:
        """Return a group's clients."""
        return [client for (group, _), client in self._clients.items() if group == group_id]

    def client(self, group_id: str, member_id: str, instance_id: str | None, peer: Peer | None) -> ClientMember:
        """Return the client that sent a request of the classic protocol. Raises `RefusalError`."""
        client = self._find(group_id, member_id)
        if client is None or instance_id not in (None, client.membership.settings["group_instance_id"]):
            self._named(group_id, member_id, instance_id)  # raises a more specific error, if there is one
            raise RefusalError(ErrorCode.UNKNOWN_MEMBER_ID, f"{member_id} has left group {group_id!r}: join again")
        self._admission.move((group_id, member_id), peer)
        return client

    def discard(self, clients: Iterable[ClientMember]) -> None:
        """Stop acting for clients that are not recorded in their consumer group."""
        for client in clients:
            self._forget(client)

    def _recorded(self, group_id: str) -> Mapping[str, ConsumerGroupMember] | None:
        """Return the members of a consumer group, or None if there is no such group."""

        def members(snapshot: Snapshot) -> Mapping[str, ConsumerGroupMember] | None:
            if group_type(snapshot, group_id) != "Consumer":
                return None
            return load(snapshot, group_id, self._engine.member_files).group.members

        return self._engine.read(members)

    def _recorded_member(self, group_id: str, member_id: str) -> ConsumerGroupMember | None:
        """Return a member as it is recorded, or None if there is no such member of a consumer group."""
        members = self._recorded(group_id)
        return None if members is None else members.get(member_id)

    def is_away(self, group_id: str, member_id: str) -> bool:
        """Return whether this is a static member that has left, and keeps its partitions for its successor."""
        if not member_id:
            return False
        member = self._recorded_member(group_id, member_id)
        return member is not None and member.is_away

    def is_classic(self, group_id: str, member_id: str) -> bool:
        """Return whether this member uses the classic protocol."""
        client = self._clients.get((group_id, member_id))
        if client is not None:
            return client.classic is not None
        member = self._recorded_member(group_id, member_id)
        return member is not None and member.classic is not None

    def has_client(self, group_id: str, member_id: str) -> bool:
        """Return whether this member is one of the clients."""
        return (group_id, member_id) in self._clients

    def as_reported(self, group: GroupStateMachine) -> str:
        """Rewind a loaded group's clients to what they were sent, and return its state. Any thread may call this.

        A step moves all members at once, whereas Kafka's tools expect that each one moves with its own heartbeat.
        """
        for member in group.members.values():
            client = self._clients.get((group.group_id, member.member_id))
            if client is not None and not member.is_away:
                member.epoch = client.assigned_epoch
                member.assigned &= frozenset(client.membership.owned)

        state = group.state
        if state is GroupState.STABLE and any(member.is_away for member in group.members.values()):
            state = GroupState.RECONCILING
        return str(state).capitalize()

    def heartbeat(
        self,
        request: ConsumerGroupHeartbeatRequest,
        client_id: str,
        client_host: str,
        access: TopicAccess | None = None,
        peer: Peer | None = None,
        classic: ClassicMemberMetadata | None = None,
    ) -> HeartbeatOutcome:
        """Handle a client's heartbeat: it joins, stays or leaves. Without `access` it may describe every topic.

        With `classic`, the heartbeat stands for a JoinGroup.

        Raises `RefusalError`, `InvalidGroupIdError`.
        """
        check_group_id(request.group_id)
        try:
            if request.member_epoch < STATIC_LEAVE_EPOCH:
                raise RefusalError(ErrorCode.INVALID_REQUEST, f"the member epoch {request.member_epoch} is not valid")
            if request.member_epoch < 0:
                self.remove(
                    request.group_id,
                    request.member_id,
                    request.instance_id,
                    is_final=request.member_epoch == LEAVE_EPOCH,
                )
                return HeartbeatOutcome(request.member_id, request.member_epoch)

            if request.member_epoch:
                client = self._existing(request)
                self._admission.move((request.group_id, request.member_id), peer)
                self._subscribe(client, request, access, peer, classic)
            else:
                client = self._join(request, client_id, client_host, access, peer, classic)

            member = client.membership
            timeout_ms = self._timeout_of(request.group_id) if classic is None else classic.session_timeout_ms
            member.settings = {**member.settings, "session_timeout_ms": timeout_ms}
            return self._respond(client, request)
        except FencedMemberError as error:
            cause = error.__cause__
            code = CODES[cause.reason] if isinstance(cause, GroupError) else ErrorCode.UNKNOWN_MEMBER_ID
            lost = self._clients.get((request.group_id, request.member_id))
            if code == ErrorCode.UNKNOWN_MEMBER_ID and lost is not None:
                self._forget(lost)
            raise RefusalError(code, str(error)) from error
        except ConfigError as error:  # a classic group with members, or a share group
            raise RefusalError(ErrorCode.GROUP_ID_NOT_FOUND, str(error)) from error

    def _existing(self, request: ConsumerGroupHeartbeatRequest) -> ClientMember:
        """Return the client that sent a heartbeat with a positive epoch. Raises `RefusalError` if it must rejoin."""
        group_id = request.group_id
        member_id = request.member_id
        epoch = request.member_epoch
        client = self._find(group_id, member_id)
        if client is None or request.instance_id not in (None, client.membership.settings["group_instance_id"]):
            is_away = self._named(group_id, member_id, request.instance_id).is_away
            code = ErrorCode.FENCED_MEMBER_EPOCH if is_away else ErrorCode.UNKNOWN_MEMBER_ID
            raise RefusalError(code, f"{member_id} has left group {group_id!r}: join again")

        if epoch == client.assigned_epoch:
            return client
        # An earlier epoch is accepted only from a client that owns all partitions that it lists.
        if not client.may_be_at(epoch) or None in client.logs_of(request.topic_partitions or ()):
            raise RefusalError(
                ErrorCode.FENCED_MEMBER_EPOCH,
                f"member {member_id} is at epoch {client.assigned_epoch}, not {epoch}: join again",
            )
        return client

    def _named(self, group_id: str, member_id: str, instance_id: str | None) -> ConsumerGroupMember:
        """Return a recorded client by its instance id if there is one, or else by its id. Raises `RefusalError`."""
        members = self._recorded(group_id)
        if members is None:
            raise RefusalError(
                ErrorCode.GROUP_ID_NOT_FOUND, f"there is no consumer group {group_id!r}: join with epoch 0"
            )

        member = members.get(member_id)
        if instance_id is not None:
            member = next((other for other in members.values() if other.instance_id == instance_id), None)
        if member is None or not member.is_client:
            raise RefusalError(
                ErrorCode.UNKNOWN_MEMBER_ID, f"{member_id} is not a member of group {group_id!r}: join again"
            )
        if member_id not in ("", member.member_id):
            raise RefusalError(
                ErrorCode.FENCED_INSTANCE_ID, f"instance {instance_id!r} is member {member.member_id} now"
            )
        return member

    def _find(self, group_id: str, member_id: str) -> ClientMember | None:
        """Return a client, unless another process has removed it."""
        client = self._clients.get((group_id, member_id))
        if client is not None and not client.membership.file.words[HEARTBEAT]:
            self._forget(client)
            return None
        return client

    def _join(
        self,
        request: ConsumerGroupHeartbeatRequest,
        client_id: str,
        client_host: str,
        access: TopicAccess | None,
        peer: Peer | None,
        classic: ClassicMemberMetadata | None,
    ) -> ClientMember:
        """Add a new member, or one that has lost its partitions and is rejoining."""
        member_id = request.member_id or new_member_id(client_id)
        if len(member_id.encode()) > MAX_MEMBER_ID_SIZE or member_id.endswith(file_name(member_id)):
            raise RefusalError(ErrorCode.INVALID_REQUEST, f"the member id {member_id[:80]!r} is not valid: use a UUID")
        if request.rebalance_timeout_ms < 0:
            raise RefusalError(ErrorCode.INVALID_REQUEST, "a client that joins must send its rebalance timeout")

        client = self._find(request.group_id, member_id)
        is_new = client is None
        instance_id = self._instance_id(request, client)
        if client is None:
            client = self._add_client(request, member_id, instance_id, client_id, client_host, peer)

        client.subscription.clear()
        client.sent_epoch = 0
        client.assigned = NONE
        client.must_sync = True
        client.retain(())
        settings_before = client.membership.settings
        client.membership.settings = {**settings_before, "group_instance_id": instance_id}
        try:
            self._subscribe(client, request, access, peer, classic)
        except KafkaliteError:
            client.membership.settings = settings_before
            if is_new:  # otherwise it stays a member until it leaves or times out
                self._forget(client)
            raise
        return client

    def _add_client(
        self,
        request: ConsumerGroupHeartbeatRequest,
        member_id: str,
        instance_id: str | None,
        client_id: str,
        client_host: str,
        peer: Peer | None,
    ) -> ClientMember:
        """Start acting for a client that joins. Raises `RefusalError` if its id is taken, or there is no room."""
        files = self._engine.member_files
        heartbeat_service(self._engine).remove_dead_members()
        # The id names the member's file, so it must be unique across all groups.
        is_away_elsewhere = files.find(member_id) and self._recorded_member(request.group_id, member_id) is None
        if is_away_elsewhere or files.is_alive(member_id):
            raise RefusalError(ErrorCode.INVALID_REQUEST, f"{member_id} is a member of another group: use a new UUID")

        self._admission.admit((request.group_id, member_id), peer)
        settings = self._settings(request.group_id, client_id, instance_id, request.rebalance_timeout_ms)
        client = self._create(request.group_id, member_id, settings, client_host)
        heartbeat_service(self._engine).add(client.membership)
        return client

    def _instance_id(self, request: ConsumerGroupHeartbeatRequest, client: ClientMember | None) -> str | None:
        """Return the instance id of a client that joins: a member keeps its own, unless it sends another one.

        Raises `RefusalError` for a static member that has not left. It may retry a join until it has used an epoch.
        """
        if request.instance_id is None:
            member = self._recorded_member(request.group_id, request.member_id)
            return None if member is None else member.instance_id
        if client and client.sent_epoch and client.membership.settings["group_instance_id"] == request.instance_id:
            raise RefusalError(
                ErrorCode.UNRELEASED_INSTANCE_ID,
                f"instance {request.instance_id!r} is still a member of group {request.group_id!r}: leave first",
            )
        return request.instance_id

    def _settings(
        self, group_id: str, client_id: str, instance_id: str | None, rebalance_timeout_ms: int
    ) -> dict[str, Any]:
        """Return the settings that an embedded member would have."""
        return config.defaults("group") | {
            "client_id": client_id,
            "session_timeout_ms": self._timeout_of(group_id),
            "group_instance_id": instance_id,
            "max_poll_interval_ms": rebalance_timeout_ms,
            "partition_assignment_strategy": None,
        }

    def _timeout_of(self, group_id: str) -> int:
        overrides = self._engine.read(group_config.overrides, group_id)
        return int(overrides.get("consumer_session_timeout_ms", self._session_timeout_ms))

    def _create(self, group_id: str, member_id: str, settings: Mapping[str, Any], host: str) -> ClientMember:
        member = Membership(self._engine, group_id, settings, is_passive=False, member_id=member_id, host=host)
        member.is_waiting = True  # The server does not see the client's polls, so only the session timeout applies.
        client = ClientMember(member, clock.boot_ms())
        self._clients[group_id, member_id] = client
        return client

    def _subscribe(
        self,
        client: ClientMember,
        request: ConsumerGroupHeartbeatRequest,
        access: TopicAccess | None,
        peer: Peer | None,
        classic: ClassicMemberMetadata | None,
    ) -> None:
        """Apply a changed subscription to the group. Null and -1 mean that a field is unchanged."""
        fields: dict[str, Any] = {
            "subscribed_topic_names": request.subscribed_topic_names,
            "subscribed_topic_regex": request.subscribed_topic_regex,
            "server_assignor": request.server_assignor,
            "rack_id": request.rack_id,
            "classic": classic,
            "rebalance_timeout_ms": None if request.rebalance_timeout_ms < 0 else request.rebalance_timeout_ms,
        }
        subscription = client.subscription | {name: value for name, value in fields.items() if value is not None}
        regex = subscription.get("subscribed_topic_regex")
        match = client.match
        if regex:
            match = self._match_pattern(client, regex, subscription, access)
        else:
            subscription.pop("matching", None)
        if subscription == client.subscription and not (regex and client.must_sync):
            client.match = match
            return

        assignor = subscription.get("server_assignor")
        if assignor not in ASSIGNORS:
            raise RefusalError(
                ErrorCode.UNSUPPORTED_ASSIGNOR, f"there is no assignor {assignor!r}: use uniform or range"
            )
        names = _topics(subscription)
        member = client.membership
        self._admission.admit((member.group_id, member.member_id), peer, _retained_bytes(names, classic))
        member.settings = {
            **member.settings,
            "classic": classic,
            "partition_assignment_strategy": ASSIGNORS[assignor],
            "max_poll_interval_ms": subscription.get("rebalance_timeout_ms", member.settings["max_poll_interval_ms"]),
        }
        member.rack_id = subscription.get("rack_id", member.rack_id)

        gained = set(subscription.get("matching", ())) - set(client.subscription.get("matching", ()))
        if gained:
            self._share(client, gained, match.catalog_version)
        member.join(names, (regex,) if regex else ())
        client.subscription = subscription
        client.match = match
        client.must_sync = True

    def _match_pattern(
        self, client: ClientMember, regex: str, subscription: dict[str, Any], access: TopicAccess | None
    ) -> _Match:
        """Bring the key `matching` of a client's new `subscription` up to date. Return when it was matched."""
        if access is None:
            catalog_version = self._engine.positions().catalog
            access_version = None
        else:
            catalog_version = access.catalog_version
            access_version = access.version

        match = client.match
        if regex != client.subscription.get("subscribed_topic_regex") or access_version != match.access_version:
            match = _Match()
            subscription["matching"] = ()
        if catalog_version == match.catalog_version:
            return match

        since, names = self._engine.read(Snapshot.topics_since, match.since, subscription["matching"])
        allowed = names if access is None else filter(access.allows, names)
        subscription["matching"] = matching(regex, allowed)
        return _Match(catalog_version, since, access_version)

    def _share(self, client: ClientMember, topics: Iterable[str], catalog_version: int) -> None:
        """Subscribe a client to new topics, together with the others whose patterns match them in this version."""
        member = client.membership
        deadline = clock.Deadline(MAX_MATCH_SECONDS)
        added = {member.member_id: topics} if member.epoch else {}
        for other in self.clients(member.group_id):
            regex = other.subscription.get("subscribed_topic_regex")
            if (
                regex
                and other is not client
                and other.match.catalog_version != catalog_version
                and not deadline.passed()
            ):
                with contextlib.suppress(RefusalError):  # its own heartbeat gets the error
                    added[other.membership.member_id] = matching(regex, topics)
                    other.must_sync = True
        if added:
            member.add_topics(added)

    def _respond(self, client: ClientMember, request: ConsumerGroupHeartbeatRequest) -> HeartbeatOutcome:
        """Apply the group's changes, and return those that the client has not confirmed."""
        member = client.membership
        client.heartbeat_ms = clock.boot_ms()
        client.sent_epoch = request.member_epoch
        is_full = _is_full(request)
        has_joined = client.must_sync
        listed = request.topic_partitions
        if listed is not None:
            client.retain(listed, NONE if is_full else client.assigned)

        assigned = client.assigned
        if listed is not None or client.must_sync or member.has_changed():
            assigned, _ = member.sync()
            client.must_sync = False
            client.take(assigned - member.owned.keys(), member.epoch)
            member.mark_applied()

        if listed is not None:
            client.listed = client.logs_of(listed)
        elif len(member.owned) > len(assigned) and assigned == client.assigned == client.listed:
            # The client ignores an assignment that equals its last list, so it would never confirm that it lacks the
            # other partitions. Offer those first.
            assigned = frozenset(member.owned)
        if not member.epoch and client.classic is None:
            raise RefusalError(
                ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, "another member is computing the assignment: retry"
            )

        is_behind = request.member_epoch == 0 or request.member_epoch < client.assigned_epoch
        is_new = assigned != client.assigned or is_behind or is_full
        client.assigned_epoch = member.epoch
        client.assigned = assigned
        topics = _topics(client.subscription) if is_new or has_joined else ()

        # A list that equals the assignment may be about an earlier one, while the client still has a later one to
        # apply. It applies nothing until it has a response to its list, so every such response has the assignment.
        is_confirmed = listed is None and assigned == client.listed
        assignment = client.assignment() if is_new or not is_confirmed else None
        return HeartbeatOutcome(member.member_id, member.epoch, assignment, topics)

    def remove(self, group_id: str, member_id: str, instance_id: str | None, *, is_final: bool = True) -> None:
        """Make a client leave. An administrator may name it by its instance id alone. Raises `RefusalError`."""
        member = self._named(group_id, member_id, instance_id)
        client = self._find(group_id, member.member_id)
        if client is not None:
            heartbeat_service(self._engine).remove(client.membership)
        elif is_final:
            client = self._adopt(group_id, member)
        else:
            return

        del self._clients[group_id, member.member_id]
        client.membership.leave(is_final=is_final)
        if not is_final:
            self._away[group_id, member.member_id] = clock.boot_ms() + member.session_timeout_ms

    def _forget(self, client: ClientMember) -> None:
        """Discard a client that the group has removed, or that failed to join."""
        member = client.membership
        self._clients.pop((member.group_id, member.member_id), None)
        heartbeat_service(self._engine).remove(member)
        member.end()

    def _evict(self, key: MemberKey) -> None:
        """Have the next tick remove a client."""
        client = self._clients[key]
        client.heartbeat_ms -= client.membership.settings["session_timeout_ms"] + 1

    def remove_clients(self, group_id: str) -> int:
        """Remove a group's clients, which then rejoin. Return their number."""
        keys = [key for key in self._clients if key[0] == group_id]
        for key in keys:
            self._evict(key)
        self.tick(may_be_late=False)
        return len(keys)

    def tick(self, *, may_be_late: bool = True) -> None:
        """Remove the clients whose heartbeats timed out, unless this process itself was stopped."""
        now = clock.boot_ms()
        awake_ms = clock.awake_ms()
        is_late = may_be_late and awake_ms - self._ticked_ms > LATE_MS
        self._ticked_ms = awake_ms

        for key, client in list(self._clients.items()):
            timeout_ms = client.membership.settings["session_timeout_ms"]
            peer = self._admission.peer(key)
            if peer is not None and peer.is_ended and peer.is_worker:
                client.heartbeat_ms = min(client.heartbeat_ms, now - timeout_ms + RECONNECT_MS)
            if is_late:
                client.heartbeat_ms = now
            elif now - client.heartbeat_ms > timeout_ms:
                with self._guard:
                    with contextlib.suppress(FencedMemberError):  # another process has removed it
                        client.membership.remove()
                    self._forget(client)

        expired = [key for key, deadline_ms in self._away.items() if deadline_ms < now]
        for group_id, member_id in expired:
            del self._away[group_id, member_id]
            with self._guard:
                if self.is_away(group_id, member_id):
                    self.remove(group_id, member_id, None)

    def close(self) -> None:
        """Unlock the clients' files: other members may remove them now."""
        self._guard.forget()
        for client in self._clients.values():
            heartbeat_service(self._engine).remove(client.membership)
            self._engine.member_files.release(client.membership.file)
        self._clients.clear()

    # Offsets

    def refuse_stale(self, group_id: str, member_id: str, epoch: int) -> None:
        """Raise `StaleMemberEpochError` if a client is not at that epoch, `RefusalError` if it is not a member."""
        client = self._clients.get((group_id, member_id))
        if client is not None:
            if epoch != client.assigned_epoch and client.classic is not None:
                raise RefusalError(
                    ErrorCode.ILLEGAL_GENERATION, f"the generation is {client.assigned_epoch}, not {epoch}"
                )
            if epoch != client.assigned_epoch:
                raise StaleMemberEpochError(f"member {member_id} is at epoch {client.assigned_epoch}, not {epoch}")
        elif (member_id or epoch >= 0) and self._recorded(group_id) is not None:
            self._named(group_id, member_id, None)  # raises if it is not recorded either
            raise StaleMemberEpochError(f"member {member_id} has left group {group_id!r}: join again")

    def commit(
        self, group_id: str, offsets: Offsets, member_id: str, epoch: int, _: object = None, write: Write | None = None
    ) -> dict[TopicPartition, ErrorCode]:
        """Like `ClassicGroups.commit`. Producers and classic members expect a different code for a stale epoch."""
        client = self._clients[group_id, member_id]
        code = ErrorCode.NONE if client.may_commit(epoch, offsets) else ErrorCode.STALE_MEMBER_EPOCH
        codes = commit(
            self._engine, group_id, offsets, code, check=partial(self._refuse_foreign, client, offsets), write=write
        )
        if write is not None or client.classic is not None:
            for topic_partition, partition_code in codes.items():
                if partition_code is ErrorCode.STALE_MEMBER_EPOCH:
                    codes[topic_partition] = ErrorCode.ILLEGAL_GENERATION
        return codes

    def _refuse_foreign(self, client: ClientMember, offsets: Offsets, snapshot: Snapshot) -> None:
        """Raise `FencedMemberError` unless the client is a member, and no other member owns one of the partitions."""
        member = client.membership
        owned = member.recorded_partitions(snapshot)
        if owned is None:
            raise FencedMemberError(f"{member.member_id} is no longer a member of group {member.group_id!r}")

        log_ids = set()
        for name, number in offsets:
            with contextlib.suppress(LookupError):  # reported with its own code
                log_ids.add(self._engine.topic(name).log_id(number))
        if log_ids <= owned:
            return

        group = load(snapshot, member.group_id, self._engine.member_files).group
        others = sorted(filter(None, map(group.owner, log_ids - owned)))
        if others:
            raise StaleMemberEpochError(f"{member.member_id} commits offsets of partitions that {others[0]} owns now")


def _retained_bytes(names: Sequence[str], classic: ClassicMemberMetadata | None) -> int:
    protocols = () if classic is None else classic.supported_protocols
    return subscription_bytes(names) + sum(len(protocol.name) + len(protocol.metadata) for protocol in protocols)


def _recorded_subscription(member: ConsumerGroupMember) -> dict[str, Any]:
    """Return the subscription of a member with a pattern, as the previous server recorded it."""
    regex = "|".join(member.patterns)
    try:
        matched = matching(regex, member.topics)
    except KafkaliteError:  # the member keeps its topics, and gets the error when it sends the pattern again
        return {}
    names = sorted({*member.topics} - {*matched})
    assignor = next((name for name, ours in ASSIGNORS.items() if ours in member.assignors), None)
    return {
        "subscribed_topic_regex": regex,
        "subscribed_topic_names": tuple(names),
        "matching": matched,
        "server_assignor": assignor,
    }


def _is_full(request: ConsumerGroupHeartbeatRequest) -> bool:
    """Return whether this is a full heartbeat, which a client sends when it may have missed a response."""
    has_topics = request.subscribed_topic_names is not None or request.subscribed_topic_regex is not None
    return has_topics and request.topic_partitions is not None and request.rebalance_timeout_ms >= 0


def _topics(subscription: Mapping[str, Any]) -> tuple[str, ...]:
    return tuple({*subscription.get("subscribed_topic_names", ()), *subscription.get("matching", ())})
