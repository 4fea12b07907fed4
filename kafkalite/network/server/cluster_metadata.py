"""The brokers that Kafka clients see: one for a served store, or one per host for a replicated store."""

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import NamedTuple

from kafkalite.runtime.noop import do_nothing


def _no_brokers() -> Mapping[int, bool]:
    return {}


class Brokers(NamedTuple):
    """The brokers at one moment. One of them leads every partition, and coordinates every group."""

    addresses: Mapping[int, tuple[str, int]]
    leader: int
    """The leader's id, or -1 if there is none."""
    in_sync: Sequence[int]
    epoch: int
    is_isolated: bool = False
    """Whether this broker reaches neither a leader nor etcd, so that its metadata may be stale."""

    @property
    def online(self) -> Mapping[int, tuple[str, int]]:
        """The brokers advertised to clients. Some requests go to every broker, and would wait for one that is down."""
        if not self.in_sync:
            return self.addresses
        return {broker_id: self.addresses[broker_id] for broker_id in self.in_sync}

    @property
    def offline(self) -> list[int]:
        """The ids of the other brokers."""
        return sorted(self.addresses.keys() - self.online.keys())

    @property
    def leader_address(self) -> tuple[str, int]:
        """Host and port of the leader, or an empty host."""
        return self.addresses.get(self.leader, ("", -1))


class ForwardedRequest(NamedTuple):
    """A client's request that a follower forwards to the leader; see `forwarding`."""

    api_key: int
    version: int
    client_id: str
    principal: str
    host: str
    body: bytes


class Replication(NamedTuple):
    """A server's view of a replicated store. The server restarts whenever its host gains or loses leadership."""

    is_leading: bool
    brokers: Callable[[], Brokers]
    forward: Callable[[ForwardedRequest], bytes | None] = do_nothing
    """Blocks until it has the body of the leader's response; returns None if the leader does not respond."""
    on_start: Callable[[Callable[[ForwardedRequest], "Future[bytes]"]], object] = do_nothing
    """Called once the server runs, with the function that handles the requests that followers forward."""
    on_damage: Callable[[], object] = do_nothing
    """Called when a client fetches a damaged batch."""
    online_brokers: Callable[[], Mapping[int, bool]] = _no_brokers
    """On the leader, returns the ids of the brokers that are running, each with whether it is in sync right now."""
    verify_leadership: Callable[[], object] = do_nothing
    """On the leader, blocks until it is known that no other host has taken over. Raises `NotLeaderError`."""
