"""A call: what a handler knows of a request besides its message."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, TypeVar

from kafkalite.aio.threads import COMMITS
from kafkalite.errors import UnknownTopicError
from kafkalite.formats.schemas.fields import NO_UUID
from kafkalite.model import AclOperation, ResourceType
from kafkalite.server.authentication import Authentication
from kafkalite.server.authorizer import Client
from kafkalite.server.broker import Broker
from kafkalite.server.brokers import NODE_ID, Brokers
from kafkalite.server.classic_events import Event
from kafkalite.server.error_code import RefusalError
from kafkalite.server.request_stream import RequestStream
from kafkalite.server.rights import OPERATIONS, REFUSALS, Rights
from kafkalite.server.topics import MAX_QUOTED
from kafkalite.storage.acls import CLUSTER, POSSIBLE
from kafkalite.storage.catalogue import TopicState

T = TypeVar("T")


class Call(NamedTuple):
    """One request. Handlers run in the event loop: calls that may block go through `run`."""

    broker: Broker
    stream: RequestStream
    authentication: Authentication
    """What the client has proved, and how; see `client`."""
    version: int
    client_id: str
    rights: Rights
    """The rights that the request's API needs."""
    pool: str = COMMITS
    """The threads for this request; see `limits`."""

    @property
    def address(self) -> tuple[str, int]:
        """Host and port at which this client reaches the server."""
        return self.broker.advertised or self.stream.transport.get_extra_info("sockname")[:2]

    @property
    def brokers(self) -> Brokers:
        """All brokers, as this client reaches them."""
        if self.broker.cluster is not None:
            return self.broker.cluster.brokers()
        return Brokers({NODE_ID: self.address}, NODE_ID, (NODE_ID,), self.broker.leader_epoch)

    def brokers_to_announce(self) -> Brokers:
        """As `brokers`, for a client that is looking for the leader.

        An isolated follower closes the connection after its response: clients keep asking a broker that answers.
        """
        brokers, cluster = self.brokers, self.broker.cluster
        if brokers.is_isolated and cluster is not None and not cluster.is_leading:
            self.stream.end()
        return brokers

    @property
    def client_host(self) -> str:
        """The client's address, in Kafka's form."""
        return f"/{self.stream.transport.get_extra_info('peername')[0]}"

    @property
    def client(self) -> Client:
        """Who asks, as ACLs name them."""
        return self.authentication.client

    def topic(self, name: str | None, topic_id: bytes = NO_UUID) -> TopicState:
        """A topic by name or by id, if the client may use it. Whether a forbidden one exists is not told.

        Raises `UnknownTopicError`, `UnknownTopicIdError`, `RefusalError`.
        """
        try:
            found = self.broker.topics.find(name, topic_id)
        except UnknownTopicError:
            if name:
                self.check("TOPIC", name)
            raise
        if topic_id != NO_UUID and not self.allows("TOPIC", found.name, epoch=found.epoch):
            raise RefusalError(
                REFUSALS["TOPIC"], f"{self.client.principal} has no right to the topic of id {topic_id.hex()}"
            )
        self.check("TOPIC", found.name, epoch=found.epoch)
        return found

    def check(
        self, kind: ResourceType, name: str = CLUSTER, operation: AclOperation | None = None, epoch: int | None = None
    ) -> None:
        """Raise `RefusalError` unless the client has the right to a resource; see `allows`."""
        if not self.allows(kind, name, operation, epoch):
            what = f"{operation or self.rights[kind]} on {kind} {repr(name)[:MAX_QUOTED]}"
            raise RefusalError(
                REFUSALS[kind], f"{self.client.principal} has no right to {what}: `kafkalite acl add` can give it"
            )

    def allows(
        self, kind: ResourceType, name: str = CLUSTER, operation: AclOperation | None = None, epoch: int | None = None
    ) -> bool:
        """Whether the client may do something with a resource; if not said otherwise, what the API does (`rights`).

        `epoch` is the catalogue's, if the caller has just read it.
        """
        rules = self.broker.authorizer.rules(epoch)
        return rules.is_open or rules.allows(self.client, operation or self.rights[kind], kind, name)

    def check_creation(self, topic: str) -> None:
        """Raise `RefusalError` unless the client may create this topic: by a right to the cluster, or to the topic."""
        if not self.allows("CLUSTER", operation="CREATE"):
            self.check("TOPIC", topic, "CREATE")

    def check_topics_of(self, group_id: str, names: Iterable[str]) -> None:
        """Raise `RefusalError` unless the client has the right to all topics of a group. Their names are not told."""
        if not all(self.allows("TOPIC", name) for name in names):
            raise RefusalError(
                REFUSALS["TOPIC"],
                f"{self.client.principal} has no right to {self.rights['TOPIC']} on every topic of group {group_id!r}",
            )

    def authorized_operations(self, kind: ResourceType, name: str = CLUSTER, epoch: int | None = None) -> int:
        """What the client may do with a resource, as Kafka's bits."""
        return sum(1 << OPERATIONS[one] for one in POSSIBLE[kind] if self.allows(kind, name, one, epoch))

    async def run(self, work: Callable[..., T], *arguments: object) -> T:
        """Call something in a thread of the request's pool. It runs to its end even if the client disconnects."""
        return await self.broker.threads.call(lambda: work(*arguments), self.pool)

    async def write(self, work: Callable[..., T], *arguments: object) -> T:
        """As `run`, for a step that waits for the write lock in a request that otherwise reads."""
        return await self.broker.threads.call(lambda: work(*arguments))

    async def ask_group(self, group_id: str, event_for: Callable[[asyncio.Future[Any]], Event]) -> Any:
        """Pass on a group member's request, and wait for its answer as long as the client is connected."""
        await self.broker.until_readable()
        self.check("GROUP", group_id)
        self.broker.check_coordinates()
        answer = self.broker.coordinator.ask(group_id, event_for, self.stream)
        with self.stream.patience():
            return await answer
