"""Producer: sends records to topics of a cluster. The client library collects them in batches (`sender`)."""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any

from kafkalite.api import producer as local
from kafkalite.api.delivery import Delivery, PendingBatch, PendingGroup, delivery_of
from kafkalite.api.topic import Topic
from kafkalite.errors import ForkedError
from kafkalite.model import Headers, Raw, RecordMetadata
from kafkalite.remote.cluster import Cluster
from kafkalite.remote.sender import Sender, SenderPool, encoder_of, one_record
from kafkalite.remote.transaction import Transaction
from kafkalite.storage.encoder import TopicEncoder
from kafkalite.system.clock import Deadline

if TYPE_CHECKING:
    from kafkalite.api.consumer_group import ConsumerGroup


class Producer(local.Producer):
    """Sends records to topics of one cluster; from `Store.producer`. Threads may share it."""

    _engine: Any
    _identity: Any
    _queue: Any
    """The `Sender`, in the place of a store's queue of commits."""

    def __init__(
        self,
        cluster: Cluster,
        topics: Callable[[str], Topic[bytes, Raw]],
        settings: Mapping[str, Any],
        identity: SenderPool | None,
    ) -> None:
        """`identity` has the clients for the producer's transactional id."""
        self._engine = cluster
        self._topics = topics
        self.settings = dict(settings)
        self._delivery_timeout = settings["delivery_timeout_ms"] / 1000
        self._handles = {}
        self._closed = False
        self._transaction = None
        self._incarnation = cluster.incarnation
        self._queue = Sender(cluster, settings)
        self._identity = identity
        self._pool = identity or SenderPool(cluster, settings)

    def __repr__(self) -> str:
        return f"<Producer of {self._engine.name!r}{', closed' if self._closed else ''}>"

    def _use(self) -> None:
        super()._use()
        if self._incarnation != self._engine.incarnation:
            raise ForkedError("this producer belongs to the parent process: make another with store.producer()")

    def send(
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
    ) -> Delivery[RecordMetadata]:
        """Send a record within `linger_ms`, or when a batch is full. Raises as a store's producer."""
        encoder = self._encoder(topic)
        columns = one_record(encoder, value, key, headers, timestamp_ms)
        (batch,) = self._queue.send(encoder, columns, partition)
        return delivery_of(batch, batch.rows[-1])

    def send_many(
        self,
        topic: Any,
        values: Iterable[Any],
        *,
        keys: Iterable[Any] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
    ) -> Delivery[dict[int, range]]:
        """Send an iterable, part by part, not atomically. Raises as a store's producer."""
        encoder = self._encoder(topic)
        streams: list[Any] = [
            None if column is None else iter(column) for column in (values, keys, headers, timestamps_ms)
        ]
        batches: list[PendingBatch] = []
        while True:
            taken: list[Any] = [
                None if stream is None else list(islice(stream, local.STREAM_RECORDS)) for stream in streams
            ]
            if not taken[0]:
                local.refuse_longer(taken[1:])
                return delivery_of(PendingGroup(batches))
            batches += self._queue.send(encoder, encoder.columns(taken[0], *taken[1:]), partition)

    def _encoder(self, topic: Any) -> TopicEncoder[Any, Any]:
        self._use()
        self._refuse_transactional()
        handle = topic
        if isinstance(topic, str):
            handle = self._handles.get(topic) or self._handles.setdefault(topic, self._topics(topic))
        return encoder_of(handle, self._engine)

    # Transactions

    def transaction(self, group: "ConsumerGroup[Any, Any] | None" = None) -> Transaction:
        """A transaction for one `with` block: Kafka's own. Raises as a store's producer."""
        self._use()
        return Transaction(
            self._engine, self._topics, self.settings, self._pool, group,
            on_begin=self._begin_transaction, on_end=self._end_transaction,
        )  # fmt: skip

    # Ending

    def _flush(self, deadline: Deadline) -> None:
        if self._incarnation == self._engine.incarnation:  # the parent process sends what it has
            self._queue.flush(deadline)
