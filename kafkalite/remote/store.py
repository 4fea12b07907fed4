"""Store: one connection to a Kafka cluster, and `connect_to_cluster`, which opens it."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from kafkalite import config as settings_table
from kafkalite.api import consumer_group as local_group
from kafkalite.api import store as local
from kafkalite.config import ConfigMapping
from kafkalite.errors import UnsupportedError, missing_extra
from kafkalite.formats.schemas.internal_records import check_group_id
from kafkalite.formats.serde import BatchSerde
from kafkalite.local.groups.admin import check_offset
from kafkalite.local.read.iterators import Batches, Source, check_partition
from kafkalite.local.transactions.transactional_id import check_transactional_id
from kafkalite.model import GroupInfo, TopicPartition, Until
from kafkalite.remote.refusal import refused, refuses
from kafkalite.storage.catalogue import TopicState, check_name

try:
    from kafkalite.remote.cluster import Cluster
    from kafkalite.remote.consumer_group import ConsumerGroup
    from kafkalite.remote.groups import list_groups
    from kafkalite.remote.producer import Producer
    from kafkalite.remote.reading import ClusterBatches
    from kafkalite.remote.sender import Sender, SenderPool
    from kafkalite.remote.topic import Topic
    from kafkalite.remote.transaction import Transaction
except ModuleNotFoundError as error:
    raise UnsupportedError(missing_extra("connecting to kafka://", "kafka", error)) from error

USERS: Final = "administer them with the cluster's own tools, such as kafka-configs.sh"
ACLS: Final = "administer them with the cluster's own tools, such as kafka-acls.sh"
DISKS: Final = "its brokers look after their own disks"


def connect_to_cluster(
    target: str,
    durability: str | None,
    settings: Mapping[str, Any],
    config: ConfigMapping | None,
    *,
    read_only: bool,
) -> "Store":
    """Connect to the cluster at `kafka://HOST:PORT`; raises as `kafkalite.connect`."""
    if durability is not None or settings:
        name = "durability" if durability is not None else next(iter(settings))
        raise refused(f"{name}= of a store", "leave it out; settings of the connection go into config=")
    found = settings_table.resolved("cluster", {}, config)
    cluster = Cluster(target, found)
    cluster.reach()
    return Store(cluster, config=config, read_only=read_only)


@refuses(
    {
        "share_group": "use consumer_group(), or a work queue in a store of kafkalite",
        "users": USERS,
        "add_user": USERS,
        "delete_user": USERS,
        "acls": ACLS,
        "add_acls": ACLS,
        "delete_acls": ACLS,
        "clear_acls": ACLS,
        "alter": "change settings of a topic with topic.alter(), and others with the cluster's own tools",
        "flush": "all in-sync replicas have what was acknowledged; leave it out",
        "stats": "store.groups() and topic.end_offsets() have figures, and the cluster's own metrics",
        "check": DISKS,
        "backup": "mirror its topics into a store of kafkalite, and back that up",
        "compact": DISKS,
        "partition_stats": "use topic.beginning_offsets() and topic.end_offsets()",
    }
)
class Store(local.Store):
    """A connection to a Kafka cluster, from `kafkalite.connect("kafka://…")`. Threads may share it."""

    _engine: Any
    _identities: dict[str, Any]

    def __init__(self, cluster: Cluster, *, config: ConfigMapping | None, read_only: bool) -> None:
        base: Any = super().__init__
        base(cluster, read_only=read_only)
        self._config = config
        defaults = settings_table.defaults("producer")
        self._pool = SenderPool(cluster, defaults)
        self._senders: dict[int, Sender] = {}

    @property
    def _name(self) -> str:
        return str(self._engine.name)

    def __reduce__(self) -> tuple[Any, ...]:
        return partial(_unpickled, config=self._config, read_only=self._read_only), (self._name,)

    @property
    def cluster_id(self) -> str:
        """The cluster's id."""
        self._use()
        return str(self._engine.cluster_id)

    def ping(self) -> None:
        """Check that the cluster answers."""
        self.topics()

    # Topics

    def _topic_of(self, state: TopicState, key: BatchSerde[Any], value: BatchSerde[Any]) -> Topic[Any, Any]:
        return Topic(self, state, key, value)

    def delete_topic(self, name: str) -> None:
        """Delete a topic and all its records, for everybody; raises `UnknownTopicError`."""
        self._use_to_write()
        check_name(name)
        self._engine.delete_topic(name)

    def _batches(self, sources: Sequence[Source], until: Until) -> Batches[Any, Any]:
        return ClusterBatches(self._engine, sources, follow=until is None, store=self)

    # Producers

    def _sender(self) -> Sender:
        """The client that appends, without lingering; one for each process."""
        process = self._engine.incarnation
        known = self._senders.get(process)
        if known is None or known.is_broken:
            known = Sender(self._engine, settings_table.resolved("producer", {"linger_ms": 0.0}))
            self._senders[process] = known
        return known

    def producer(self, *, config: ConfigMapping | None = None, **settings: Any) -> Producer:
        """A producer with Kafka's settings; use it as a context manager. Raises `ConfigError`."""
        self._use_to_write()
        found = local.resolve_producer(settings, config)
        name = found["transactional_id"]
        identity = None
        if name is not None:
            check_transactional_id(name)
            identity = self._identities.setdefault(name, SenderPool(self._engine, found))
            identity.put(identity.take())  # which fences producers of this name in other programs
        producer = Producer(self._engine, self._known_topic, found, identity)
        self._made.add(producer)
        return producer

    def transaction(self, group: local_group.ConsumerGroup[Any, Any] | None = None) -> Transaction:
        """Like `Producer.transaction`, without a producer. Any number of them may be open at once."""
        self._use_to_write()
        settings = settings_table.defaults("producer")
        transaction = Transaction(self._engine, self._known_topic, settings, self._pool, group)
        self._made.add(transaction)
        return transaction

    # Groups

    def groups(self, *names: str) -> list[GroupInfo]:
        """These consumer groups, or all by name; raises `GroupNotFoundError`."""
        self._use()
        return list_groups(self._engine, names)

    def alter_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Set the committed offsets of a group without members: the *next* ones, where it continues."""
        self._use_to_write()
        check_group_id(group_id)
        for name in {name for name, _ in offsets}:
            topic = self._engine.topic(name)
            wanted = {check_partition(topic, number): at for (one, number), at in offsets.items() if one == name}
            for number, (first, end) in self._engine.bounds(topic, list(wanted)).items():
                check_offset(TopicPartition(name, number), wanted[number], first, end)
        self._engine.alter_offsets(group_id, offsets)

    def delete_group(self, group_id: str) -> None:
        """Delete a group without members, and its offsets; raises `GroupNotFoundError`, `GroupNotEmptyError`."""
        self._use_to_write()
        check_group_id(group_id)
        self._engine.delete_group(group_id)

    def _group_of(self, *given: Any, wait: object = None) -> ConsumerGroup[Any, Any]:  # noqa: ARG002  (its client waits)
        return ConsumerGroup(self, *given)


def _unpickled(target: str, *, config: ConfigMapping | None, read_only: bool) -> Store:
    store = connect_to_cluster(target, None, {}, config, read_only=read_only)
    store._is_owned = False  # unpickled with another object, which closes it
    return store
