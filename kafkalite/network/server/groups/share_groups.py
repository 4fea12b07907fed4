"""The Kafka clients that are members of share groups, and their share sessions (KIP-932).

A client has a membership, which its heartbeats keep alive, and a share session, in which it acquires records. They
start and end independently. A session remembers the client's partitions, and counts its requests. It ends with its
connection, and then its records are released immediately. A client that is silent for the session timeout is removed.

All members are assigned all partitions of their topics, as embedded members do.

A client of kafkalite uses the Share API instead, and is an `AttachedMember`. Both kinds count against one limit of
members.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from kafkalite.backend.protocols import ShareConfig
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import InvalidRequestError, KafkaliteError, StoreBusyError, UnknownTopicError
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.share_groups.member import LocalShareMember
from kafkalite.local.share_groups.membership import Client
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.groups.admission import Admission, MemberKey, Peer, subscription_bytes
from kafkalite.network.server.groups.share_member import PartitionId, ServedMember
from kafkalite.network.server.limits import descriptors
from kafkalite.network.server.logs.partition_log import PartitionLogs
from kafkalite.network.server.request_stream import RequestStream
from kafkalite.runtime.log import Outage
from kafkalite.storage.engine import Engine
from kafkalite.system import clock
from kafkalite.system.loop.threads import Threads

TICK_SECONDS: Final = 0.1
PARTITION_BYTES: Final = 400
"""The memory that an attached member needs for each of its partitions."""
MAX_MEMBER_ID_LENGTH: Final = 36
"""The maximum length of a member id, which the client chooses. It fits a UUID."""
MAX_SESSION_EPOCH: Final = 2**31 - 1

JOIN: Final = 0
LEAVE: Final = -1
OPEN: Final = 0
CLOSE: Final = -1
"""The special member epochs and share session epochs."""


Assignment = Mapping[bytes, int]
"""Topics by id, with their numbers of partitions."""


class ShareSession:
    """A member, the partitions that its session names, and the epoch of the session's next request."""

    def __init__(self, member: ServedMember, timeout_ms: int) -> None:
        self.member = member
        self.timeout_ms = timeout_ms
        """The group's session timeout as of the last heartbeat."""
        self.last_request_at = clock.elapsed()
        self.member_epoch = JOIN
        """`JOIN` while it is not a member."""
        self.previous_epoch = JOIN
        """The epoch that it still has if the response with `member_epoch` was lost."""
        self.sent_epoch = JOIN
        """The epoch of its last heartbeat, which it still has if several responses were lost."""
        self.assignment_epoch = JOIN
        """The epoch at which `assignment` last changed."""
        self.topics: Sequence[str] = ()
        self.assignment: Assignment = {}
        self.stream: RequestStream | None = None
        """The connection of the share session; None while there is none."""
        self.epoch = OPEN
        self.partition_ids: dict[PartitionId, None] = {}

    def advance(self) -> None:
        """Count a request."""
        self.epoch = 1 if self.epoch == MAX_SESSION_EPOCH else self.epoch + 1


class AttachedMember(NamedTuple):
    """A member of the Share API, and the connection with which it ends."""

    member: LocalShareMember
    config: ShareConfig
    stream: RequestStream


class ShareGroups:
    """The members of all share groups that a server serves. Used from one event loop."""

    def __init__(self, engine: Engine, threads: Threads, logs: PartitionLogs, settings: Mapping[str, Any]) -> None:
        self._engine = engine
        self._threads = threads
        self._logs = logs
        self._settings = settings
        self._sessions: dict[tuple[str, str], ShareSession] = {}
        self._ticking: asyncio.Task[None] | None = None
        self._guard = Outage("releasing the records of a share group's lost client", is_shared=True)
        self._admission = Admission(self._is_member, self._evict, descriptors().members // 2)
        self.attached: dict[MemberKey, AttachedMember] = {}

    # Members of the Share API

    async def attach(self, attached: AttachedMember) -> None:
        """Have a member join its group, for as long as its connection is open."""
        member, config, stream = attached
        if stream.on_close is not None:
            raise InvalidRequestError(
                "this connection has already joined a share group: use a separate connection for each member"
            )

        key = config.group_id, member.member_id
        topics = [source.topic for source in config.sources]
        partition_count = sum(topic.partition_count for topic in topics)
        size = subscription_bytes([topic.name for topic in topics]) + PARTITION_BYTES * partition_count
        try:
            self._admission.admit(key, stream, size)
        except RefusalError as error:
            raise StoreBusyError(str(error)) from error

        self.attached[key] = attached
        try:
            await self._threads.call(member.join)
        except KafkaliteError:
            self.attached.pop(key, None)
            raise
        stream.on_close = partial(self.detach, key)

    def detach(self, key: MemberKey) -> None:
        """Remove a member, and have a thread release its records."""
        attached = self.attached.pop(key, None)
        if attached is not None:
            self._threads.start(attached.member.abandon)

    def keep_connected(self, group_id: str, member_ids: Iterable[str]) -> None:
        """Exempt the connections of members from the idle timeout until their current locks expire."""
        for member_id in member_ids:
            attached = self.attached.get((group_id, member_id))
            if attached is not None:
                attached.stream.keep_open(attached.member.lock_ms / 1000)

    # Heartbeats

    async def join(
        self, group_id: str, member_id: str, topics: Sequence[str], client: Client, peer: Peer
    ) -> ShareSession:
        """Record a member's subscription; `assign` gives it an epoch. Raises `RefusalError`, `InvalidGroupIdError`."""
        check_group_id(group_id)
        if not 0 < len(member_id) <= MAX_MEMBER_ID_LENGTH:
            raise RefusalError(ErrorCode.INVALID_REQUEST, f"the member id {member_id!r} is not valid: use a UUID")

        key = group_id, member_id
        session = self._sessions.get(key)
        self._admission.admit(key, peer, subscription_bytes(topics))
        if session is None:
            member = ServedMember(self._engine, self._logs, key, client, self._settings)
            session = self._sessions[key] = ShareSession(member, self._settings["group_share_session_timeout_ms"])

        session.last_request_at = clock.elapsed()
        try:
            await self._threads.call(lambda: session.member.enter(topics))
        except KafkaliteError:
            if not session.member.is_entered:
                self._sessions.pop(key, None)
            raise
        session.topics = topics
        if self._ticking is None:
            self._ticking = asyncio.get_running_loop().create_task(self._tick())
        return session

    async def heartbeat(
        self, group_id: str, member_id: str, epoch: int, topics: Sequence[str] | None, peer: Peer
    ) -> ShareSession:
        """Record a member's heartbeat and its current subscription. Raises `RefusalError`."""
        session = self._joined(group_id, member_id, "join again")
        if epoch not in (session.member_epoch, session.previous_epoch, session.sent_epoch):
            raise RefusalError(
                ErrorCode.FENCED_MEMBER_EPOCH,
                f"member {member_id!r} has epoch {session.member_epoch}, not {epoch}: join again",
            )

        session.last_request_at = clock.elapsed()
        session.sent_epoch = epoch
        self._admission.move((group_id, member_id), peer)
        if topics is not None and list(topics) != list(session.topics):
            self._admission.admit((group_id, member_id), peer, subscription_bytes(topics))
            await self._threads.call(lambda: session.member.enter(topics))
            session.topics = topics
        return session

    async def assign(
        self, session: ShareSession, find: Callable[[str], TopicState], may_read: Callable[[str], bool]
    ) -> None:
        """Update the member's partitions, and move it to the group's epoch.

        Errors from `find` are raised, except for topics that do not exist.
        """

        def assigned() -> tuple[Assignment, bool, int]:
            """Return the assignment, whether it is new, and the group's epoch, which a new one raises."""
            topics = []
            for name in session.topics:
                with contextlib.suppress(UnknownTopicError):  # it may be created later
                    topics.append(find(name))
            assignment = {topic.topic_id: topic.partition_count for topic in topics}
            is_new = session.member_epoch == JOIN or assignment != session.assignment
            if is_new:
                session.member.raise_epoch([topic for topic in topics if may_read(topic.name)])  # see `groups.finished`
            return assignment, is_new, session.member.group_epoch()

        session.assignment, is_new, epoch = await self._threads.call(assigned)
        if epoch > session.member_epoch:
            session.previous_epoch = session.member_epoch
            session.member_epoch = epoch
        if is_new:
            session.assignment_epoch = session.member_epoch

    async def leave(self, group_id: str, member_id: str) -> None:
        """End a membership. The client may acknowledge its records until its session ends. Raises `RefusalError`."""
        session = self._joined(group_id, member_id, "it has left")
        session.member_epoch = JOIN
        await self._threads.call(session.member.leave)
        await self._forget(session)

    def session(self, group_id: str, member_id: str) -> ShareSession | None:
        """Return a Kafka client's state, which the caller must not modify. Any thread may call this."""
        return self._sessions.get((group_id, member_id))

    # Share sessions

    async def open(self, group_id: str, member_id: str, client: Client, stream: RequestStream) -> ShareSession:
        """Open a share session. If it replaces one on the same connection, it keeps that session's records."""
        session = self._sessions.get((group_id, member_id))
        if session is not None and session.stream is not None and session.stream.is_ended:
            await self.end(session)
            session = self._sessions.get((group_id, member_id))
        if session is None:
            session = await self.join(group_id, member_id, (), client, stream)

        session.last_request_at = clock.elapsed()
        session.stream = stream
        session.partition_ids = {}
        session.epoch = OPEN
        session.advance()
        return session

    def resume(self, group_id: str, member_id: str, epoch: int) -> ShareSession:
        """Return the session of a request with this epoch. Raises `RefusalError`."""
        session = self._sessions.get((group_id, member_id))
        if session is None or session.stream is None:
            raise RefusalError(
                ErrorCode.SHARE_SESSION_NOT_FOUND,
                f"member {member_id!r} of {group_id!r} has no share session: open one",
            )
        if epoch != CLOSE:
            if epoch != session.epoch:
                raise RefusalError(
                    ErrorCode.INVALID_SHARE_SESSION_EPOCH,
                    f"the share session is at epoch {session.epoch}, not {epoch}: open one",
                )
            session.advance()
        session.last_request_at = clock.elapsed()
        return session

    async def end(self, session: ShareSession) -> None:
        """End a share session, and release its records."""
        session.stream = None
        await self._threads.call(session.member.release)
        await self._forget(session)

    # Helpers

    async def _forget(self, session: ShareSession) -> None:
        """Remove a client that has neither a membership nor a session."""
        member = session.member
        key = member.group_id, member.member_id
        if session.member_epoch == JOIN and session.stream is None and self._sessions.get(key) is session:
            del self._sessions[key]
            await self._threads.call(member.end)

    def _joined(self, group_id: str, member_id: str, hint: str) -> ShareSession:
        session = self._sessions.get((group_id, member_id))
        if session is None or session.member_epoch == JOIN:
            raise RefusalError(ErrorCode.UNKNOWN_MEMBER_ID, f"group {group_id!r} has no member {member_id!r}: {hint}")
        return session

    def _is_member(self, key: MemberKey) -> bool:
        return key in self._sessions or key in self.attached

    def _evict(self, key: MemberKey) -> None:
        """Have a client removed soon."""
        if key in self.attached:
            self.attached[key].stream.end()
        else:
            session = self._sessions[key]
            session.last_request_at -= session.timeout_ms / 1000 + 1

    async def _tick(self) -> None:
        """Release the records of lost clients, and remove silent ones, a few times a second."""
        while self._sessions:
            await asyncio.sleep(TICK_SECONDS)
            for key, session in list(self._sessions.items()):
                if self._sessions.get(key) is not session:  # it ended while this task waited for another one
                    continue
                with self._guard:  # its locks expire in any case
                    if session.stream is not None and session.stream.is_ended:
                        await self.end(session)
                    elif clock.elapsed() - session.last_request_at > session.timeout_ms / 1000:
                        del self._sessions[key]
                        await self._threads.call(session.member.end)
                        if session.member_epoch != JOIN:
                            await self._threads.call(session.member.raise_epoch)
        self._ticking = None

    def close(self) -> None:
        """Remove all members, in the thread pool."""
        if self._ticking is not None:
            self._ticking.cancel()
        self._guard.forget()
        for session in self._sessions.values():
            self._threads.start(session.member.end)
        for key in list(self.attached):
            self.detach(key)
