"""Transaction: records of a cluster, and a group's offsets, that are committed atomically: Kafka's own transactions.

Unlike in a store, records go to the cluster while the transaction is open. Readers see them when it is committed. The
states are those of the base class.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from confluent_kafka import KafkaException, TopicPartition

from kafkalite.api import transaction as local
from kafkalite.api.delivery import Delivery, PendingGroup, delivery_of
from kafkalite.api.topic import Topic
from kafkalite.api.transaction import Phase
from kafkalite.errors import KafkaliteError, OutcomeUnknownError
from kafkalite.local.transactions import offsets as group_transaction
from kafkalite.model import Headers, Raw, RecordMetadata
from kafkalite.remote.cluster import Cluster
from kafkalite.remote.failure import failure
from kafkalite.remote.refusal import refuse_expectations, refuses
from kafkalite.remote.sender import Sender, SenderPool, encoder_of, one_record
from kafkalite.storage.encoder import TopicEncoder
from kafkalite.system.clock import Deadline

if TYPE_CHECKING:
    from kafkalite.api.consumer_group import ConsumerGroup

REGISTRATION_SECONDS: Final = 5.0


@refuses({"send_offsets": "give the group to transaction(group), which commits its offsets"})
class Transaction(local.Transaction):
    """Records that are committed atomically; from `Producer.transaction` or `Store.transaction`."""

    _engine: Any
    _group: Any
    _member: Any

    def __init__(
        self,
        cluster: Cluster,
        topics: Callable[[str], Topic[bytes, Raw]],
        settings: Mapping[str, Any],
        pool: SenderPool,
        group: "ConsumerGroup[Any, Any] | None" = None,
        on_begin: Callable[[local.Transaction], object] = lambda _: None,
        on_end: Callable[[], object] = lambda: None,
    ) -> None:
        base: Any = super().__init__
        base(cluster, topics, settings, group, None, on_begin, on_end)
        self._pool = pool
        self._sender: Sender | None = None
        self._is_broken = False
        """Whether the client cannot be used for another transaction."""

    def _begin(self) -> None:
        """Take a client, and begin one of Kafka's transactions with it."""
        sender = self._pool.take()
        try:
            sender.client.begin_transaction()
        except KafkaException as error:
            raise failure(error, f"{self._engine.name}: beginning a transaction") from error
        self._sender = sender

    # Sending

    def send(
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
    ) -> Delivery[RecordMetadata]:
        """Add a record to the transaction. The delivery is done when the transaction has ended."""
        refuse_expectations(expected_end_offset, expected_key_offset)
        with self._lock:
            encoder, sender = self._encoder(topic), self._used()
            columns = one_record(encoder, value, key, headers, timestamp_ms)
            (batch,) = sender.send(encoder, columns, partition)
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
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
        validate: bool = True,
    ) -> Delivery[dict[int, range]]:
        """Add records to the transaction, the fast path."""
        refuse_expectations(expected_end_offset, expected_key_offset)
        with self._lock:
            encoder = self._encoder(topic)
            columns = encoder.columns(values, keys, headers, timestamps_ms, validate=validate)
            return delivery_of(PendingGroup(self._used().send(encoder, columns, partition)))

    def _encoder(self, topic: Any) -> TopicEncoder[Any, Any]:
        self._refuse_over()
        found = self._encoders.get(topic)
        if found is None:
            handle = self._topics(topic) if isinstance(topic, str) else topic
            found = self._encoders[topic] = encoder_of(handle, self._engine)
        return found

    def _used(self) -> Sender:
        self._refuse_over()  # the iterable may have ended the transaction
        assert self._sender is not None
        return self._sender

    # Ending

    def _commit(self, seconds: float, *, may_try_again: bool) -> None:  # noqa: ARG002  (it never may)
        """Commit; raises `FencedMemberError`, `ProducerFencedError`, `KafkaTimeoutError`, `OutcomeUnknownError`."""
        sender, deadline = self._used(), Deadline(seconds)
        try:
            if sender.missing is not None:
                raise sender.missing
            sender.flush(deadline)
            offsets: Any = {} if self._group is None else group_transaction.handed_out(self._group, self._member)
            if offsets:
                self._member.refuse_replaced(offsets)
                places = [TopicPartition(name, number, offset) for (name, number), offset in offsets.items()]
                member = self._member.consumer.consumer_group_metadata()
                sender.client.send_offsets_to_transaction(places, member, deadline.left())
        except KafkaException as error:
            found = self._shown(error)
            self._abort(f"its commit failed: {found}", found)
            raise found from error
        except BaseException as error:
            self._abort(f"its commit failed: {error}", error)
            raise
        self._phase = Phase.COMMITTING
        try:
            sender.client.commit_transaction(max(deadline.left(), 1.0))
        except KafkaException as error:
            found = self._shown(error)
            if error.args[0].txn_requires_abort():
                self._abort(f"its commit failed: {found}", found)
                raise found from error
            if error.args[0].fatal():
                self._is_broken = True
                self._finish(Phase.ABORTED, (), found)
                raise found from error
            self._is_broken = True
            unknown = OutcomeUnknownError(f"it is unknown whether the transaction was committed: {found}")
            self._finish(Phase.UNKNOWN, (), unknown)
            raise unknown from error
        except BaseException as error:
            self._is_broken = True
            self._finish(Phase.UNKNOWN, (), OutcomeUnknownError(f"the commit was interrupted: {error!r}"))
            raise
        if self._group is not None:
            group_transaction.committed(self._group, self._member, offsets)
        with suppress(KafkaliteError):  # it is committed, whatever a look at it says
            for topic, last in sender.last_offsets().items():
                self._engine.wait_until_visible(topic, last)
        self._finish(Phase.COMMITTED, (), None)

    def _shown(self, error: KafkaException) -> KafkaliteError:
        return failure(error, f"{self._engine.name}: committing a transaction")

    def _abort(self, why: str, cause: BaseException | None = None) -> None:
        if self._phase not in (Phase.OPEN, Phase.COMMITTING):
            return
        assert self._sender is not None
        try:
            self._sender.await_registration(min(self._max_block, REGISTRATION_SECONDS))
            self._sender.client.abort_transaction(self._max_block)
            self._sender.flush(Deadline(self._max_block))  # for the outcomes of the records
        except (KafkaException, KafkaliteError):
            self._is_broken = True  # the cluster aborts it when its time is over, or a client of the same name comes
        super()._abort(why, cause)

    def _finish(self, phase: Phase, _offsets: Iterable[int], error: BaseException | None) -> None:
        self._phase = phase
        sender, self._sender = self._sender, None
        try:
            if self._group is not None and error is not None:
                group_transaction.rewind(self._group, self._member)
        finally:
            self._on_end()
            if sender is not None:
                sender.end_transaction(error)
                if not self._is_broken:
                    self._pool.put(sender)
