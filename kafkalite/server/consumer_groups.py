"""Consumer groups with Kafka clients among their members (`group.protocol=consumer`, KIP-848).

A consumer group has one state machine (`groups.state_machine`), whether its members are processes or Kafka clients. The
server is for each of its clients what a process is for itself: it has a `Membership`, and holds the lock of the
member's file. So if the server is killed, the other members take over its clients' partitions. If there are none, the
clients keep them, and the next server goes on with these members: they have a full session timeout to return.

A client lists its partitions after each change, and may begin those that it was told last at any time. So it owns a
partition until it sends a list without it, after an answer without it. If it may have missed an answer, it says
everything again, and then its list alone counts, as in Kafka: it would send no other list for a partition that it never
heard of.

Only the server resolves the patterns of its clients, again after each change of the catalogue: embedded members have
neither RE2 nor ACLs, and a client gets no topic that it may not describe.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from kafkalite import config
from kafkalite.errors import ConfigError, FencedMemberError, KafkaliteError, StaleMemberEpochError
from kafkalite.formats.schemas.apis.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from kafkalite.formats.schemas.internal_records import MAX_MEMBER_ID_SIZE, check_group_id
from kafkalite.local.groups.group_log import groups_with_clients, load
from kafkalite.local.groups.heartbeat import LATE_MS, members_of_store
from kafkalite.local.groups.member import Membership
from kafkalite.local.groups.state_machine import LEAVE_EPOCH, NONE, STATIC_LEAVE_EPOCH, GroupError, Member, Partitions
from kafkalite.log import Guard
from kafkalite.model import TopicPartition
from kafkalite.server.admission import Admission, MemberKey, Peer, subscription_bytes
from kafkalite.server.classic_events import Code
from kafkalite.server.classic_groups import new_member_id
from kafkalite.server.error_code import RefusalError
from kafkalite.server.limits import descriptors
from kafkalite.server.offsets import Offsets, Write, commit
from kafkalite.server.patterns import matching
from kafkalite.storage.catalogue import UNFINISHED
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.member_file import HEARTBEAT, file_name

ASSIGNORS: Final = {None: None, "uniform": "cooperative-sticky", "range": "range"}
"""Kafka's names for the strategies of a server; without a name the group chooses."""
COORDINATOR_LOAD_IN_PROGRESS: Final = 14
INVALID_REQUEST: Final = 42
GROUP_ID_NOT_FOUND: Final = 69
CODES: Final[Mapping[str, int]] = {
    "unknown_member_id": Code.UNKNOWN_MEMBER_ID,
    "fenced_member_epoch": Code.FENCED_MEMBER_EPOCH,
    "unreleased_instance_id": Code.UNRELEASED_INSTANCE_ID,
    "inconsistent_protocol": Code.UNSUPPORTED_ASSIGNOR,
    "invalid_request": INVALID_REQUEST,
}
"""Kafka's codes for the reasons of a `GroupError`."""


class Access(NamedTuple):
    """Which topics a client may describe, as of an epoch of the catalogue."""

    epoch: int
    allows: Callable[[str], bool]


class Answer(NamedTuple):
    """The answer to a heartbeat. `assignment` has partition numbers by topic id; None if the client knows it."""

    member_id: str
    epoch: int
    assignment: Mapping[bytes, Sequence[int]] | None = None


@dataclass(slots=True)
class Client:
    """A Kafka client that is a member of a group. Its `membership` owns all partitions that it may be reading."""

    membership: Membership
    beat_ms: int
    """When its last heartbeat came."""
    wishes: dict[str, Any] = field(default_factory=dict)
    """What it last said of its subscription, by the fields of the request. `matching` has the topics that its pattern
    matches.
    """
    matched_epoch: int = -1
    """The catalogue's when they were looked up."""
    sent_epoch: int = 0
    told_epoch: int = 0
    told: Partitions = NONE
    """The assignment that it was told last."""

    def knows(self, epoch: int) -> bool:
        """Whether it may be at this epoch: the one that it was told last, or an earlier one if that answer was lost."""
        return self.sent_epoch <= epoch <= self.told_epoch

    def has(self, partitions: Mapping[bytes, Sequence[int]], begins: Partitions = NONE) -> None:
        """Release all but these and those that it may begin. If a topic was repartitioned, its new logs count."""
        owned = self.membership.owned
        logs = {(topic.topic_id, number): log_id for log_id, (topic, number) in sorted(owned.items())}
        kept = {logs.get((topic_id, number)) for topic_id, numbers in partitions.items() for number in numbers}
        self.membership.release(frozenset(owned) - kept - begins)

    def assignment(self) -> dict[bytes, list[int]]:
        """What it was told last, in Kafka's form."""
        found: dict[bytes, list[int]] = {}
        for log_id in sorted(self.told & self.membership.owned.keys()):  # not those that were deleted just now
            topic, number = self.membership.owned[log_id]
            found.setdefault(topic.topic_id, []).append(number)
        return found


class ConsumerGroups:
    """The Kafka clients that are members of consumer groups. For one thread at a time."""

    def __init__(self, engine: Engine, session_timeout_ms: int) -> None:
        self._engine = engine
        self._session_timeout_ms = session_timeout_ms
        self._guard = Guard("removing a silent member of a consumer group")
        self._clients: dict[tuple[str, str], Client] = {}
        self._ticked_ms = clock.boot_ms()
        self._admission = Admission(self._clients.__contains__, self._evict, descriptors().members // 2)

    def resume(self) -> None:
        """Go on with the clients of the last server, unless other members have removed them."""
        files = self._engine.member_files
        groups = self._engine.read(
            lambda snapshot: [load(snapshot, name, files).group for name in groups_with_clients(snapshot)]
        )
        for group in groups:
            for one in group.members.values():
                if one.is_client and not one.is_away:
                    settings = self._settings(one.client_id, one.instance_id, one.rebalance_timeout_ms)
                    client = self._made(group.group_id, one.member_id, settings, one.client_host)
                    client.membership.take(one.owned)
                    client.told_epoch = one.epoch
                    if one.patterns:
                        client.wishes = _recorded_wishes(one)
        for client in self._clients.values():  # now that no file looks like that of a dead member
            client.membership.owes_look = True
            members_of_store(self._engine).add(client.membership)

    def knows(self, group_id: str, member_id: str) -> bool:
        """Whether this is one of the clients."""
        return (group_id, member_id) in self._clients

    def heartbeat(
        self,
        request: ConsumerGroupHeartbeatRequest,
        client_id: str,
        client_host: str,
        access: Access | None = None,
        peer: Peer | None = None,
    ) -> Answer:
        """Take a client's heartbeat: it joins, stays or leaves. Without `access` it may describe every topic.

        Raises `RefusalError`, `InvalidGroupIdError`.
        """
        check_group_id(request.group_id)
        try:
            if request.member_epoch < STATIC_LEAVE_EPOCH:
                raise RefusalError(INVALID_REQUEST, f"the member epoch {request.member_epoch} has no meaning")
            if request.member_epoch < 0:
                return self._leave(request)
            if request.member_epoch:
                client = self._present(request)
                self._admission.move((request.group_id, request.member_id), peer)
                self._subscribe(client, request, access, peer)
            else:
                client = self._join(request, client_id, client_host, access, peer)
            return self._answer(client, request)
        except FencedMemberError as error:
            reason = error.__cause__
            code = CODES[reason.reason] if isinstance(reason, GroupError) else Code.UNKNOWN_MEMBER_ID
            if code == Code.UNKNOWN_MEMBER_ID and (lost := self._clients.get((request.group_id, request.member_id))):
                self._forget(lost)
            raise RefusalError(code, str(error)) from error
        except ConfigError as error:  # a classic group with members, or a share group
            raise RefusalError(GROUP_ID_NOT_FOUND, str(error)) from error

    def _present(self, request: ConsumerGroupHeartbeatRequest) -> Client:
        client = self._find(request.group_id, request.member_id)
        if client is None:
            raise RefusalError(
                Code.UNKNOWN_MEMBER_ID, f"{request.member_id} is no member of group {request.group_id!r}: join again"
            )
        if request.member_epoch > 0 and not client.knows(request.member_epoch):
            raise RefusalError(
                Code.FENCED_MEMBER_EPOCH,
                f"member {request.member_id} is at epoch {client.told_epoch}, not {request.member_epoch}: join again",
            )
        return client

    def _find(self, group_id: str, member_id: str) -> Client | None:
        """A client, unless another process has removed it."""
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
        access: Access | None,
        peer: Peer | None,
    ) -> Client:
        """A new member, or one that has lost its partitions and joins again."""
        member_id = request.member_id or new_member_id(client_id)
        if len(member_id.encode()) > MAX_MEMBER_ID_SIZE or member_id.endswith(file_name(member_id)):
            raise RefusalError(INVALID_REQUEST, f"the member id {member_id[:80]!r} is not valid: use a UUID")
        if request.rebalance_timeout_ms < 0:
            raise RefusalError(INVALID_REQUEST, "a client that joins must give its rebalance timeout")
        client = self._find(request.group_id, member_id)
        is_new = client is None
        if client is None:
            if self._engine.member_files.is_alive(member_id):
                raise RefusalError(INVALID_REQUEST, f"{member_id} is a member of another group: use a new UUID")
            self._admission.admit((request.group_id, member_id), peer)
            members_of_store(self._engine).expel_dead()
            settings = self._settings(client_id, request.instance_id, request.rebalance_timeout_ms)
            client = self._made(request.group_id, member_id, settings, client_host)
            members_of_store(self._engine).add(client.membership)
        client.wishes.clear()
        client.sent_epoch, client.told = 0, NONE
        client.has({})
        try:
            self._subscribe(client, request, access, peer)
        except KafkaliteError:
            if is_new:  # else it is a member still, until it leaves or its session ends
                self._forget(client)
            raise
        return client

    def _settings(self, client_id: str, instance_id: str | None, rebalance_timeout_ms: int) -> dict[str, Any]:
        """The settings that an embedded member would have."""
        return config.defaults("group") | {
            "client_id": client_id,
            "session_timeout_ms": self._session_timeout_ms,
            "group_instance_id": instance_id,
            "max_poll_interval_ms": rebalance_timeout_ms,
            "partition_assignment_strategy": None,
        }

    def _made(self, group_id: str, member_id: str, settings: Mapping[str, Any], host: str) -> Client:
        member = Membership(self._engine, group_id, settings, is_passive=False, member_id=member_id, host=host)
        member.is_waiting = True  # its polls are not seen here: the session timeout counts
        client = self._clients[group_id, member_id] = Client(member, clock.boot_ms())
        return client

    def _subscribe(
        self, client: Client, request: ConsumerGroupHeartbeatRequest, access: Access | None, peer: Peer | None
    ) -> None:
        """Tell the group what the client wants, if that is new. Null and -1 stand for what it said before."""
        said: dict[str, Any] = {
            "subscribed_topic_names": request.subscribed_topic_names,
            "subscribed_topic_regex": request.subscribed_topic_regex,
            "server_assignor": request.server_assignor,
            "rebalance_timeout_ms": None if request.rebalance_timeout_ms < 0 else request.rebalance_timeout_ms,
        }
        wishes = client.wishes | {name: value for name, value in said.items() if value is not None}
        regex = wishes.get("subscribed_topic_regex")
        epoch = client.matched_epoch
        if regex:
            epoch = self._engine.positions().catalogue if access is None else access.epoch
            if (epoch, regex) != (client.matched_epoch, client.wishes.get("subscribed_topic_regex")):
                known = [name for name in self._engine.topic_names() if not name.startswith(UNFINISHED)]
                wishes["matching"] = matching(regex, known if access is None else filter(access.allows, known))
        else:
            wishes.pop("matching", None)
        if wishes == client.wishes:
            client.matched_epoch = epoch
            return
        assignor = wishes.get("server_assignor")
        if assignor not in ASSIGNORS:
            raise RefusalError(Code.UNSUPPORTED_ASSIGNOR, f"there is no assignor {assignor!r}: use uniform or range")
        names = tuple({*wishes.get("subscribed_topic_names", ()), *wishes.get("matching", ())})
        member = client.membership
        self._admission.admit((member.group_id, member.member_id), peer, subscription_bytes(names))
        member.settings = {
            **member.settings,
            "partition_assignment_strategy": ASSIGNORS[assignor],
            "max_poll_interval_ms": wishes.get("rebalance_timeout_ms", member.settings["max_poll_interval_ms"]),
        }
        member.join(names, (regex,) if regex else ())
        client.wishes, client.matched_epoch = wishes, epoch

    def _answer(self, client: Client, request: ConsumerGroupHeartbeatRequest) -> Answer:
        """Apply the group's decisions, and tell the client what is new to it."""
        member, client.beat_ms = client.membership, clock.boot_ms()
        client.sent_epoch = request.member_epoch
        is_full = _is_full(request)
        if request.topic_partitions is not None:
            listed = {one.topic_id: one.partitions for one in request.topic_partitions}
            client.has(listed, NONE if is_full else client.told)
        assigned = client.told
        if request.topic_partitions is not None or request.member_epoch == 0 or member.has_changed():
            assigned, _ = member.sync()
            member.take(assigned - member.owned.keys())
            member.applied()
        if not member.epoch:
            raise RefusalError(COORDINATOR_LOAD_IN_PROGRESS, "another member computes the assignment: ask again")
        is_new = assigned != client.told or request.member_epoch == 0 or is_full
        client.told_epoch, client.told = member.epoch, assigned
        return Answer(member.member_id, member.epoch, client.assignment() if is_new else None)

    def _leave(self, request: ConsumerGroupHeartbeatRequest) -> Answer:
        client = self._present(request)
        del self._clients[request.group_id, request.member_id]
        members_of_store(self._engine).remove(client.membership)
        client.membership.leave(is_final=request.member_epoch == LEAVE_EPOCH)
        return Answer(request.member_id, request.member_epoch)

    def _forget(self, client: Client) -> None:
        """End a client that the group has removed, or that did not join."""
        member = client.membership
        self._clients.pop((member.group_id, member.member_id), None)
        members_of_store(self._engine).remove(member)
        member.end()

    def _evict(self, key: MemberKey) -> None:
        """Have the next tick remove a client."""
        self._clients[key].beat_ms -= self._session_timeout_ms + 1

    def tick(self) -> None:
        """Remove the clients that sent no heartbeat for too long. If this process itself was stopped, they may have."""
        now = clock.boot_ms()
        is_late, self._ticked_ms = now - self._ticked_ms > LATE_MS, now
        for client in list(self._clients.values()):
            if is_late:
                client.beat_ms = now
            elif now - client.beat_ms > self._session_timeout_ms:
                with self._guard:
                    with contextlib.suppress(FencedMemberError):  # another process has removed it
                        client.membership.remove(f"it sent no heartbeat for {self._session_timeout_ms} ms")
                    self._forget(client)

    def close(self) -> None:
        """Unlock the clients' files: other members may remove them now."""
        for client in self._clients.values():
            members_of_store(self._engine).remove(client.membership)
            self._engine.member_files.release(client.membership.file)
        self._clients.clear()

    # Offsets

    def refuse_stale(self, group_id: str, member_id: str, epoch: int) -> None:
        """Raise `StaleMemberEpochError` if a client is not at that epoch. It asks again after its next heartbeat."""
        client = self._clients.get((group_id, member_id))
        if client is not None and not client.knows(epoch):
            raise StaleMemberEpochError(f"member {member_id} is at epoch {client.told_epoch}, not {epoch}")

    def commit(
        self, group_id: str, offsets: Offsets, member_id: str, epoch: int, _instance_id: str | None = None
    ) -> dict[TopicPartition, Code]:
        """Commit the next offsets of a client; return a code for each."""
        return self._commit(group_id, offsets, member_id, epoch)

    def commit_in_transaction(
        self, group_id: str, offsets: Offsets, write: Write, member_id: str, epoch: int, _instance_id: str | None = None
    ) -> dict[TopicPartition, Code]:
        """As `commit`, for offsets that a transaction will commit. Producers know a stale epoch by another code."""
        codes = self._commit(group_id, offsets, member_id, epoch, write)
        stale = Code.STALE_MEMBER_EPOCH
        return {place: Code.ILLEGAL_GENERATION if code is stale else code for place, code in codes.items()}

    def _commit(
        self, group_id: str, offsets: Offsets, member_id: str, epoch: int, write: Write | None = None
    ) -> dict[TopicPartition, Code]:
        client = self._clients[group_id, member_id]
        code = Code.NONE if client.knows(epoch) else Code.STALE_MEMBER_EPOCH
        return commit(self._engine, group_id, offsets, code, partial(self._refuse_foreign, client, offsets), write)

    def _refuse_foreign(self, client: Client, offsets: Offsets, snapshot: Snapshot) -> None:
        """Raise `FencedMemberError` unless the client is a member, and no other member owns one of the partitions."""
        member = client.membership
        owned = member.recorded(snapshot)
        if owned is None:
            raise FencedMemberError(f"{member.member_id} is no longer a member of group {member.group_id!r}")
        logs = set()
        for name, number in offsets:
            with contextlib.suppress(LookupError):  # which has a code of its own
                logs.add(self._engine.topic(name).log_id(number))
        if logs <= owned:
            return
        group = load(snapshot, member.group_id, self._engine.member_files).group
        if others := sorted(filter(None, map(group.owner, logs - owned))):
            raise StaleMemberEpochError(f"{member.member_id} commits offsets of partitions that {others[0]} owns now")


def _recorded_wishes(member: Member) -> dict[str, Any]:
    """The subscription of a member with a pattern, as the last server recorded it."""
    regex = "|".join(member.patterns)
    try:
        found = matching(regex, member.topics)
    except KafkaliteError:  # the member keeps its topics, and gets the error when it sends the pattern again
        return {}
    names = sorted({*member.topics} - {*found})
    assignor = next((name for name, ours in ASSIGNORS.items() if ours in member.assignors), None)
    wishes = {"subscribed_topic_regex": regex, "subscribed_topic_names": tuple(names), "matching": found}
    return wishes | {"server_assignor": assignor}


def _is_full(request: ConsumerGroupHeartbeatRequest) -> bool:
    """Whether the client says everything again, since it may have missed an answer."""
    has_topics = request.subscribed_topic_names is not None or request.subscribed_topic_regex is not None
    return has_topics and request.topic_partitions is not None and request.rebalance_timeout_ms >= 0
