"""The context of a request, which its handler receives along with the message."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, TypeVar

from kafkalite.backend.acls import CLUSTER, OPERATIONS_BY_RESOURCE
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import KafkaliteError, UnknownTopicError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.model import AclOperation, ResourceType
from kafkalite.network.protocol.acl_codes import OPERATIONS
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.cluster_metadata import Brokers
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.faults import Injection
from kafkalite.network.server.groups.classic_events import Event
from kafkalite.network.server.logs.topics import MAX_QUOTED
from kafkalite.network.server.request_stream import RequestStream
from kafkalite.network.server.security.authentication import Authentication
from kafkalite.network.server.security.authorizer import ClientIdentity, needs_administrator
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS, RequiredPermissions
from kafkalite.storage.access.quotas import PRODUCER
from kafkalite.system.loop.threads import COMMITS

T = TypeVar("T")


class Call(NamedTuple):
    """One request. Handlers run in the event loop: calls that may block go through `run`."""

    broker: Broker
    authentication: Authentication
    """The connection's authentication state; see `client`."""
    version: int
    client_id: str
    permissions: RequiredPermissions
    """The permissions that the request's API requires."""
    pool: str = COMMITS
    """The threads for this request; see `limits`."""
    injection: Injection | None = None
    """Set while a test has faults pending."""

    @property
    def stream(self) -> RequestStream:
        """The client's connection."""
        return self.authentication.stream

    @property
    def address(self) -> tuple[str, int]:
        """Host and port at which this client reaches the server."""
        if self.broker.advertised is not None:
            return self.broker.advertised
        host, port, *_ = self.stream.local_address
        return host, port

    @property
    def brokers(self) -> Brokers:
        """All brokers, as this client reaches them."""
        if self.broker.cluster is not None:
            return self.broker.cluster.brokers()
        node_id = self.broker.settings["node_id"]
        return Brokers({node_id: self.address}, node_id, (node_id,), self.broker.leader_epoch)

    def brokers_to_announce(self) -> Brokers:
        """Like `brokers`, for a client that is looking for the leader.

        An isolated follower closes the connection after its response: clients keep asking a broker that responds.
        """
        brokers = self.brokers
        cluster = self.broker.cluster
        if brokers.is_isolated and cluster is not None and not cluster.is_leading:
            self.stream.end()
        return brokers

    @property
    def client_host(self) -> str:
        """The client's address, in Kafka's form."""
        return f"/{self.stream.peer_address[0]}"

    @property
    def client(self) -> ClientIdentity:
        """The client's identity, as ACLs name it."""
        return self.authentication.client

    def topic(self, name: str | None, topic_id: bytes = NO_UUID) -> TopicState:
        """Return a topic by name or id if the client is authorized, without revealing whether a forbidden one exists.

        Raises `UnknownTopicError`, `UnknownTopicIdError`, `RefusalError`.
        """
        try:
            topic = self.broker.topics.find(name, topic_id)
        except UnknownTopicError:
            if name:
                self.check("TOPIC", name)
            raise
        if topic_id != NO_UUID and not self.allows("TOPIC", topic.name, catalog_version=topic.catalog_version):
            raise RefusalError(
                AUTHORIZATION_ERRORS["TOPIC"],
                f"{self.client.principal} is not authorized for the topic with id {topic_id.hex()}",
            )
        self.check("TOPIC", topic.name, catalog_version=topic.catalog_version)
        return topic

    def partition_code(self, topic: str, partition: int) -> int:
        """Return 0 if a partition exists and the client may use it, and otherwise the error code."""
        try:
            self.topic(topic).log_id(partition)
        except KafkaliteError as error:
            return code_of(error)
        return 0

    def check(
        self,
        kind: ResourceType,
        name: str = CLUSTER,
        operation: AclOperation | None = None,
        catalog_version: int | None = None,
    ) -> None:
        """Raise `RefusalError` unless the client is authorized for a resource; see `allows`."""
        if self.injection is not None:
            self.injection.check(kind, name)
        if self.allows(kind, name, operation, catalog_version):
            return

        if operation is None:
            operation = self.permissions[kind]
        permission = f"{operation} on {kind} {repr(name)[:MAX_QUOTED]}"
        if needs_administrator(operation, kind, name):
            permission += ", which also needs ALTER on CLUSTER"
        raise RefusalError(
            AUTHORIZATION_ERRORS[kind],
            f"{self.client.principal} is not authorized for {permission}: grant it with `kafkalite acl add`",
        )

    def allows(
        self,
        kind: ResourceType,
        name: str = CLUSTER,
        operation: AclOperation | None = None,
        catalog_version: int | None = None,
    ) -> bool:
        """Return whether the client may perform an operation on a resource, by default the API's (`permissions`).

        Pass `catalog_version` if it was just read.
        """
        rules = self.broker.authorizer.rules(catalog_version)
        return rules.is_open or rules.allows(self.client, operation or self.permissions[kind], kind, name)

    def may_read(self, topic: str) -> bool:
        """Return whether the client has READ on a topic."""
        return self.allows("TOPIC", topic, "READ")

    def check_creation(self, topic: str) -> None:
        """Raise `RefusalError` unless the client has CREATE on the cluster or on this topic."""
        if self.injection is not None:
            self.injection.check("TOPIC", topic)
        if not self.allows("CLUSTER", operation="CREATE"):
            self.check("TOPIC", topic, "CREATE")

    def check_topics_of(self, group_id: str, names: Iterable[str]) -> None:
        """Raise `RefusalError` unless the client is authorized for all topics of a group, without naming them."""
        if not all(self.allows("TOPIC", name) for name in names):
            raise RefusalError(
                AUTHORIZATION_ERRORS["TOPIC"],
                f"{self.client.principal} is not authorized for {self.permissions['TOPIC']} on every topic of group "
                f"{group_id!r}",
            )

    def authorized_operations(self, kind: ResourceType, name: str = CLUSTER, catalog_version: int | None = None) -> int:
        """Return the client's authorized operations on a resource, as Kafka's bit field."""
        return sum(
            1 << OPERATIONS[operation]
            for operation in OPERATIONS_BY_RESOURCE[kind]
            if self.allows(kind, name, operation, catalog_version)
        )

    def charge(self, size: int) -> None:
        """Count bytes that the server writes for the client against its producer quota, even after it has left."""
        if self.broker.authorizer.known.quotas:
            self.stream.owed_ms = self.broker.throttle.wait_ms(PRODUCER, self.client.user, self.client_id, size)

    def max_fetch_bytes(self, limit: int) -> int:
        """Return the size of a fetch response that the client's quota allows, up to `limit`."""
        return self.broker.throttle.max_fetch_bytes(self.client.user, self.client_id, limit)

    async def run(self, work: Callable[..., T], *arguments: object) -> T:
        """Call a function in the request's thread pool. It completes even if the client disconnects."""
        return await self.broker.threads.call(lambda: work(*arguments), self.pool)

    async def write(self, work: Callable[..., T], *arguments: object) -> T:
        """Like `run`, for a step that waits for the write lock in a request that otherwise only reads."""
        return await self.broker.threads.call(lambda: work(*arguments))

    async def send_to_group(self, group_id: str, event_for: Callable[[asyncio.Future[Any]], Event]) -> Any:
        """Pass a member's request to its group, and wait for the response while the client is connected."""
        await self.broker.until_readable()
        self.check("GROUP", group_id)
        self.broker.check_is_coordinator()
        response = self.broker.coordinator.submit(group_id, event_for, self.stream)
        with self.stream.cancelable():
            return await response
