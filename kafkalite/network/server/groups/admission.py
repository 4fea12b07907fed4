"""Admission of group members: how many members, and how many bytes of their metadata, connections may leave behind.

A member outlives its connection until its session expires, so a limit per connection is not enough. When the server is
full, it removes the members of a closed connection, or else those of the connection that has the most. Real clients
have one member per connection. The new member gets a retriable error, and succeeds on its next attempt.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from kafkalite.config import MIB
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError

MAX_MEMBERS_PER_CONNECTION: Final = 32
MAX_MEMBERS: Final = 10_000
"""Members of one group protocol. Those that need a descriptor are also limited by `limits.descriptors`."""
MAX_MEMBER_BYTES: Final = 64 * MIB
"""Subscriptions and assignments of all members of one group protocol."""
NAME_BYTES: Final = 64
"""The memory overhead of a subscribed name, in bytes."""

MemberKey = tuple[str, str]
"""A group id and a member id."""


class Peer(Protocol):
    """A connection."""

    is_ended: bool
    is_worker: bool


class _Admitted(NamedTuple):
    peer: Peer
    size: int


def subscription_bytes(names: Sequence[str]) -> int:
    """Return the memory used by the topic names of a subscription."""
    return sum(map(len, names)) + NAME_BYTES * len(names)


class Admission:
    """The members of one group protocol, by connection. Not thread-safe."""

    def __init__(
        self, is_member: Callable[[MemberKey], bool], evict: Callable[[MemberKey], None], max_members: int = MAX_MEMBERS
    ) -> None:
        self._is_member = is_member
        self._evict = evict
        self._max_members = min(max_members, MAX_MEMBERS)
        self._held: dict[MemberKey, _Admitted] = {}

    def admit(self, key: MemberKey, peer: Peer | None, size: int = 0) -> None:
        """Account `size` bytes to a member, replacing its previous size. Raises `RefusalError` if there is no room."""
        if peer is None:
            return
        self._held = {other: held for other, held in self._held.items() if self._is_member(other)}
        others = [held for other, held in self._held.items() if other != key]
        if sum(held.peer is peer for held in others) >= MAX_MEMBERS_PER_CONNECTION:
            raise RefusalError(
                ErrorCode.GROUP_MAX_SIZE_REACHED,
                f"this connection has {MAX_MEMBERS_PER_CONNECTION} group members already: use a separate connection "
                "for each member",
            )

        if len(others) >= self._max_members or sum(held.size for held in others) + size > MAX_MEMBER_BYTES:
            may_retry = self._make_room()
            raise RefusalError(
                ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if may_retry else ErrorCode.GROUP_MAX_SIZE_REACHED,
                f"the server is full: it holds at most {self._max_members} group members, with {MAX_MEMBER_BYTES} "
                "bytes of subscriptions and assignments in total. Close some consumers, or raise the server's limit of "
                "open files (ulimit -n)",
            )
        self._held[key] = _Admitted(peer, size)

    def peer(self, key: MemberKey) -> Peer | None:
        """Return the connection that a member is accounted to."""
        held = self._held.get(key)
        return None if held is None else held.peer

    def move(self, key: MemberKey, peer: Peer | None) -> None:
        """Record the connection of a member whose earlier one was closed."""
        held = self._held.get(key)
        if held is not None and peer is not None and held.peer.is_ended:
            self._held[key] = held._replace(peer=peer)

    def _make_room(self) -> bool:
        """Evict the members of one connection, unless every member has an open connection of its own."""
        by_peer: dict[Peer, list[MemberKey]] = {}
        for key, held in self._held.items():
            by_peer.setdefault(held.peer, []).append(key)
        peer = max(by_peer, key=lambda candidate: (candidate.is_ended, len(by_peer[candidate])))
        if not peer.is_ended and len(by_peer[peer]) == 1:
            return False
        for key in by_peer[peer]:
            self._evict(key)
        return True
