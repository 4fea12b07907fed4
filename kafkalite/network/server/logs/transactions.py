"""Transactions of Kafka clients: events of the state machine, each in one commit.

The state is in the index, and each step reads it there under WRITE. So nothing is lost with the server, and an embedded
producer may fence a Kafka client, or be fenced. This process only remembers which transactional ids may have an open
transaction: only the server opens them.

In the first version of the protocol a client adds partitions and groups to its transaction, then uses them. In the
second one, KIP-890, it just uses them (`may_begin`), and every transaction has its own epoch.
"""

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from kafkalite.backend.operation import Append, Priority, new_producer_id
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    ConfigError,
    InvalidProducerEpochError,
    InvalidRequestError,
    KafkaliteError,
    ProducerFencedError,
    TransactionStateError,
    UnknownTransactionalIdError,
)
from kafkalite.formats.codec.internal_records import NO_BATCH, TransactionLog, check_transactional_id
from kafkalite.local.groups.group_log import Committed, TopicLookup
from kafkalite.local.read.log_reader import ending_transactions
from kafkalite.local.transactions.state_machine import (
    Add,
    Claim,
    End,
    Event,
    Expire,
    TransactionalId,
    TransactionalIdState,
    refuse_fenced,
)
from kafkalite.local.transactions.transaction_log import decoded, open_transactions, read, step
from kafkalite.model import TopicPartition
from kafkalite.runtime.log import Outage
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import TRANSACTION_LOG
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock


class TransactionalProducer(NamedTuple):
    """A producer that names its transactional id."""

    transactional_id: str
    producer_id: int
    epoch: int


class Transactions:
    """The transactions of a served store. Thread-safe."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._guard = Outage("aborting a transaction after its timeout", is_shared=True)
        open_names = [transaction.name for transaction in engine.read(open_transactions)]
        self._open: dict[str, tuple[bytes, TransactionalId] | None] = dict.fromkeys(open_names)
        """The ids that may have an open transaction, with their last record, both raw and decoded."""
        self._first_offsets: tuple[int, dict[TopicPartition, int]] = -1, {}
        """An end offset of the transaction log, and where the first open transaction of each partition began then."""

    def claim(self, name: str, timeout_ms: int, claimed: tuple[int, int] | None) -> TransactionalId:
        """Claim an id for a producer, which aborts the previous producer's transaction. See `state_machine.Claim`."""
        _check_name(name)
        return self._apply(name, Claim(new_producer_id(), timeout_ms, clock.now_ms(), claimed))

    def add_partitions(self, producer: TransactionalProducer, partitions: Iterable[TopicPartition]) -> None:
        """Add partitions. A power failure may undo this, but only along with everything after it."""
        event = Add(producer.producer_id, producer.epoch, clock.now_ms(), dict.fromkeys(partitions, NO_BATCH))
        self._apply(producer.transactional_id, event, waits=False)

    def add_group(self, producer: TransactionalProducer, group_id: str) -> None:
        """Add a group, with the same durability as `add_partitions`."""
        event = Add(producer.producer_id, producer.epoch, clock.now_ms(), offsets={group_id: {}})
        self._apply(producer.transactional_id, event, waits=False)

    def end(self, producer: TransactionalProducer, *, is_commit: bool, gets_epoch: bool) -> TransactionalId:
        """Commit or abort a transaction, in one atomic commit; see `state_machine.End`."""
        next_producer_id = new_producer_id() if gets_epoch else -1
        event = End(producer.producer_id, producer.epoch, clock.now_ms(), is_commit, next_producer_id)
        return self._apply(producer.transactional_id, event)

    def abort(self, producer_id: int, epoch: int, topic_partition: TopicPartition) -> None:
        """Abort a producer's transaction if it includes this partition. Raises `InvalidProducerEpochError`."""

        def decide(snapshot: Snapshot) -> list[Append]:
            for transaction in self.open(snapshot):
                if transaction.producer_id == producer_id and topic_partition in transaction.partitions:
                    if epoch < transaction.epoch:
                        raise InvalidProducerEpochError(
                            f"the transaction of producer {producer_id} has epoch {transaction.epoch}, not {epoch}: "
                            "describe the producer again"
                        )
                    # This ends it as its timeout would. `_step` returns the new state, and the appends that store it.
                    return self._step(snapshot, transaction.name, Expire(clock.now_ms(), is_forced=True))[1]
            return []

        self._engine.decide(decide, priority=Priority.DRAINING)

    def _apply(self, name: str, event: Event, *, waits: bool = True) -> TransactionalId:
        """Commit an event of a transactional id, and return the id's new state."""
        new_states: list[TransactionalId] = []

        def decide(snapshot: Snapshot) -> list[Append]:
            if isinstance(event, Add | End):
                _check_name(name)
                _check_producer_id(read(snapshot, name), event.producer_id)
            after, appends = self._step(snapshot, name, event)
            new_states[:] = [after]
            return appends

        self._engine.decide(decide, waits=waits)
        return new_states[0]

    def _step(self, snapshot: Snapshot, name: str, event: Event) -> tuple[TransactionalId, list[Append]]:
        after, appends = step(self._engine, snapshot, name, event)
        if after.state is TransactionalIdState.ONGOING:
            self._open.setdefault(name)
        return after, appends

    # Within the commits of others, under WRITE

    def batch(
        self,
        snapshot: Snapshot,
        producer: TransactionalProducer,
        topic_partition: TopicPartition,
        append: Append,
        may_begin: bool,
        others: Iterable[TopicPartition] = (),
    ) -> list[Append]:
        """Return a transactional batch's appends. Raises `InvalidProducerEpochError`, `TransactionStateError`.

        The first batch in a partition sets its last stable offset. `others` are the partitions of the producer's other
        batches in this commit. They are recorded together, because each change writes the whole transaction again.
        """
        name = producer.transactional_id
        known = self._cached_state(snapshot, name) if name in self._open else None
        if known is None:
            known = read(snapshot, name)
        _check_producer_id(known, producer.producer_id)
        try:
            refuse_fenced(known, producer.producer_id, producer.epoch)
        except ProducerFencedError as error:
            raise InvalidProducerEpochError(str(error)) from error

        if known.partitions.get(topic_partition, NO_BATCH) != NO_BATCH:
            return [append]
        if not may_begin and topic_partition not in known.partitions:
            raise TransactionStateError(
                f"topic {topic_partition.topic!r}, partition {topic_partition.partition}, is not part of a "
                f"transaction of {producer.transactional_id!r}: add it first"
            )

        topics = TopicLookup(snapshot)
        log_ids: dict[TopicPartition, int] = {}
        for other in others:
            is_allowed = may_begin or other in known.partitions
            has_batch = known.partitions.get(other, NO_BATCH) != NO_BATCH
            if has_batch or not is_allowed:
                continue
            topic = topics.named(other.topic)
            if topic is not None and other.partition < topic.partition_count and not topic.settings["key_index"]:
                log_ids[other] = topic.log_id(other.partition)
        log_ids[topic_partition] = append.log_id

        first_offsets = {partition: snapshot.log_end_offset(log_id) for partition, log_id in log_ids.items()}
        event = Add(producer.producer_id, producer.epoch, clock.now_ms(), first_offsets)
        return [append, *self._step(snapshot, producer.transactional_id, event)[1]]

    def offsets(
        self,
        snapshot: Snapshot,
        producer: TransactionalProducer,
        group_id: str,
        offsets: Mapping[TopicPartition, Committed],
        may_begin: bool,
    ) -> list[Append]:
        """Return the appends for transactional offsets. Raises `ProducerFencedError`, `TransactionStateError`."""
        known = read(snapshot, producer.transactional_id)
        _check_producer_id(known, producer.producer_id)
        refuse_fenced(known, producer.producer_id, producer.epoch)
        if not may_begin and group_id not in known.offsets:
            raise TransactionStateError(
                f"group {group_id!r} is not part of a transaction of {producer.transactional_id!r}: add it first"
            )
        event = Add(producer.producer_id, producer.epoch, clock.now_ms(), offsets={group_id: offsets})
        return self._step(snapshot, producer.transactional_id, event)[1]

    # Open transactions

    def open(self, snapshot: Snapshot) -> Iterator[TransactionalId]:
        """Yield the ids that have an open transaction."""
        for name in tuple(self._open):
            state = self._cached_state(snapshot, name)
            if state is not None and state.state is TransactionalIdState.ONGOING:
                yield state

    def _cached_state(self, snapshot: Snapshot, name: str) -> TransactionalId | None:
        """Return the state of an id that may have an open transaction. It is decoded only if it has changed."""
        key = TransactionLog.key_of(transactional_id=name)
        cached = self._open.get(name)
        raw = snapshot.state(TRANSACTION_LOG, key)
        if raw is None:
            return None
        if cached is None or cached[0] != raw:
            cached = self._open[name] = raw, decoded(key, raw)
        return cached[1]

    def stable_end(self, snapshot: Snapshot, topic: TopicState, partition: int, end: int) -> int:
        """Return the last stable offset of a partition whose high watermark is `end`."""
        transaction_log_end = snapshot.log_end_offset(TRANSACTION_LOG)
        cached_log_end, first_offsets = self._first_offsets
        if transaction_log_end != cached_log_end:
            first_offsets = {}
            for transaction in self.open(snapshot):
                for topic_partition, offset in transaction.partitions.items():
                    first_offsets[topic_partition] = min(offset, first_offsets.get(topic_partition, offset))
            self._first_offsets = transaction_log_end, first_offsets

        end = min(end, first_offsets.get(TopicPartition(topic.name, partition), end))
        if not transaction_log_end:  # The store has never had a transaction.
            return end
        for _, first_offset in ending_transactions(self._engine, snapshot, topic, [partition]):
            end = min(end, first_offset)
        return max(end, snapshot.log_start_offset(topic.log_id(partition)))

    def unstable(self, group_id: str) -> set[TopicPartition]:
        """Return the partitions whose offsets an open transaction may change."""
        return self._engine.read(
            lambda snapshot: {
                key for transaction in self.open(snapshot) for key in transaction.offsets.get(group_id, ())
            }
        )

    def tick(self) -> None:
        """Abort timed-out transactions, and forget ids without an open one. Called a few times per second."""
        if not self._open:
            return

        now_ms = clock.now_ms()
        deadlines = self._engine.read(
            lambda snapshot: {transaction.name: transaction.next_deadline() for transaction in self.open(snapshot)}
        )
        for name, deadline_ms in deadlines.items():
            if deadline_ms is not None and deadline_ms <= now_ms:
                with self._guard:
                    try:
                        self._apply(name, Expire(now_ms))
                    except KafkaliteError as error:
                        if error.retriable:  # the others would fail as well; the next tick tries again
                            return
                        raise

        if len(deadlines) < len(self._open):
            with contextlib.suppress(KafkaliteError):  # the next tick tries again
                self._engine.decide(self._forget, waits=False, priority=Priority.FREEING)

    def close(self) -> None:
        """Call this after the last `tick`."""
        self._guard.forget()

    def _forget(self, snapshot: Snapshot) -> list[Append]:
        """Forget ids without an open transaction. This runs under WRITE, so that no other thread can open one."""
        open_names = {transaction.name for transaction in self.open(snapshot)}
        for name in self._open.keys() - open_names:
            del self._open[name]
        return []


def _check_name(name: str) -> None:
    try:
        check_transactional_id(name)
    except ConfigError as error:
        raise InvalidRequestError(str(error)) from error


def _check_producer_id(known: TransactionalId, producer_id: int) -> None:
    """Raise `UnknownTransactionalIdError` for a producer id that the transactional id never had, or has forgotten."""
    if known.producer_id >= 0 and producer_id not in (known.producer_id, known.previous_producer_id):
        raise UnknownTransactionalIdError(
            f"transactional_id={known.name!r} has producer id {known.producer_id}, not {producer_id}: claim it again"
        )
