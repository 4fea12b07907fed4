"""Transactional ids in the index: loaded into the state machine, and written back as records of `__transaction_state`.

`step` returns all that an event appends: the record of the new state and, when a transaction ends, a marker for each of
its partitions and the offsets that it commits. All this is one atomic commit, so a transaction is never partially
ended.

A record has what an open transaction needs for its end: partitions, and offsets that are not committed yet. So the
transaction survives its server. If its producer does not end it, `abort_abandoned` does after its timeout. The server
calls that, and so does an embedded reader that waits at the transaction.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from kafkalite.backend.operation import Append, Priority
from kafkalite.errors import CorruptRecordError, KafkaliteError, TransactionStateError
from kafkalite.formats.codec.internal_records import TransactionLog, TransactionOffset, decode
from kafkalite.formats.records import control
from kafkalite.local.groups.group_log import Committed, TopicLookup, load_live_group, offset_records
from kafkalite.local.transactions import state_machine as core
from kafkalite.local.transactions.state_machine import (
    EndedTransaction,
    Event,
    Expire,
    Offsets,
    TransactionalId,
    TransactionalIdState,
)
from kafkalite.model import TopicPartition
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, TRANSACTION_LOG
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock

COORDINATOR_EPOCH: Final = 0
"""A store has one coordinator."""
ABORT_TIMEOUT: Final = 1.0
"""Seconds that a reader waits for the store to abort an abandoned transaction."""


def step(engine: Engine, snapshot: Snapshot, name: str, event: Event) -> tuple[TransactionalId, list[Append]]:
    """Apply an event to a transactional id. Return its new state, and what to append. The caller holds the write lock.

    Raises `ProducerFencedError`, `TransactionStateError`.
    """
    before = read(snapshot, name)
    transition = core.step(before, event)

    appends: list[Append] = []
    if transition.ended is not None:
        appends = _ending_appends(engine, snapshot, transition.ended, event.now_ms)
    if transition.after != before:
        appends.append(internal_logs.append_of(TRANSACTION_LOG, [_encode(transition.after)]))
    return transition.after, appends


def _ending_appends(engine: Engine, snapshot: Snapshot, ended: EndedTransaction, now_ms: int) -> list[Append]:
    """Return a transaction's markers, and its offsets if it is committed. Deleted partitions are omitted."""
    topics = TopicLookup(snapshot)
    marker_type = control.COMMIT if ended.is_commit else control.ABORT
    # With `fences`, the marker gets the next epoch, which fences late batches of this transaction.
    marker = control.encode(
        marker_type,
        producer_id=ended.producer_id,
        producer_epoch=ended.epoch,
        coordinator_epoch=COORDINATOR_EPOCH,
        timestamp_ms=now_ms,
        fences=ended.fences,
    )

    appends = []
    for name, number in ended.partitions:
        topic = topics.named(name)
        # A topic with a key index accepts neither transactional batches nor markers.
        if topic is not None and number < topic.partition_count and not topic.settings["key_index"]:
            appends.append(Append(topic.log_id(number), marker, topic))
    if not ended.is_commit:
        return appends

    records = []
    for group_id, offsets in ended.offsets.items():
        existing_offsets = {
            partition: offset for partition, offset in offsets.items() if topics.named(partition.topic) is not None
        }
        _refuse_embedded(engine, snapshot, topics, group_id, existing_offsets)
        records += offset_records(snapshot, group_id, existing_offsets)
    if records:
        appends.append(internal_logs.append_of(OFFSETS_LOG, records))
    return appends


def _refuse_embedded(
    engine: Engine, snapshot: Snapshot, topics: TopicLookup, group_id: str, topic_partitions: Iterable[TopicPartition]
) -> None:
    """Raise `TransactionStateError` if an embedded member now owns one of these partitions.

    That member started at the group's old offset, whereas a Kafka client waits for the transaction to end.
    """
    group, _ = load_live_group(engine, snapshot, group_id)
    owned_log_ids: set[int] = set()
    for member in group.members.values():
        if not member.is_client:
            owned_log_ids.update(member.owned)

    for name, number in topic_partitions:
        topic = topics.named(name)
        if topic is not None and topic.log_id(number) in owned_log_ids:
            raise TransactionStateError(
                f"the transaction commits an offset of {name!r}, partition {number}, which an embedded member of group "
                f"{group_id!r} now owns: abort it"
            )


def abort_abandoned(engine: Engine) -> bool:
    """Abort the transactions that are past their timeouts, and return whether there were any.

    Also returns False if the store cannot be written now. The caller tries again later.
    """
    now_ms = clock.now_ms()
    # A follower of a replicated store may not append.
    if engine.is_read_only or engine.is_following:
        return False

    names = []
    for transactional_id in engine.read(open_transactions):
        deadline_ms = transactional_id.next_deadline()
        if deadline_ms is not None and deadline_ms <= now_ms:
            names.append(transactional_id.name)

    def expire(name: str, snapshot: Snapshot) -> list[Append]:
        # If the producer has ended its transaction meanwhile, this event changes nothing.
        _, appends = step(engine, snapshot, name, Expire(now_ms))
        return appends

    try:
        for name in names:
            # The priority lets the abort use the space that a full store keeps in reserve.
            engine.decide(partial(expire, name), ABORT_TIMEOUT, priority=Priority.DRAINING)
    except KafkaliteError:
        return False
    return bool(names)


def transactional_ids(snapshot: Snapshot) -> Iterator[TransactionalId]:
    """Yield all transactional ids, sorted by name."""
    for key, value in snapshot.states(TRANSACTION_LOG, b""):
        yield decoded(key, value)


def open_transactions(snapshot: Snapshot) -> list[TransactionalId]:
    """Return the transactional ids that have an open transaction."""
    return [decoded(key, value) for key, value in snapshot.open_transactions()]


def read(snapshot: Snapshot, name: str) -> TransactionalId:
    """Return a transactional id from the index, or a new one if it is unknown."""
    key = TransactionLog.key_of(transactional_id=name)
    value = snapshot.state(TRANSACTION_LOG, key)
    if value is None:
        return TransactionalId(name)
    return decoded(key, value)


def decoded(key: bytes, value: bytes) -> TransactionalId:
    """Decode a record for the state machine."""
    record = decode(TRANSACTION_LOG, key, value)
    if not isinstance(record, TransactionLog) or record.status not in set(TransactionalIdState):
        raise CorruptRecordError(
            f"the state of a transactional id was not written by this version: {record}; end its transaction with the "
            "version that began it"
        )

    # `record.begins` has the offset of the transaction's first batch in each partition, in this order.
    topic_partitions = []
    if record.partitions:
        for name, numbers in record.partitions.items():
            topic_partitions += [TopicPartition(name, number) for number in numbers]

    return TransactionalId(
        name=record.transactional_id,
        producer_id=record.producer_id,
        epoch=record.producer_epoch,
        state=TransactionalIdState(record.status),
        timeout_ms=record.transaction_timeout_ms,
        updated_ms=record.last_update_timestamp_ms,
        # At most one of these two is set. The other is `NO_TIMESTAMP`, which is negative.
        started_ms=max(record.start_timestamp_ms, record.ended_start_timestamp_ms),
        partitions=dict(zip(topic_partitions, record.begins, strict=True)),
        offsets=_decode_offsets(record),
        previous_producer_id=record.previous_producer_id,
        is_renewed=record.is_renewed,
    )


def _decode_offsets(record: TransactionLog) -> Offsets:
    """Return the offsets that an open transaction will commit, by group and partition."""
    offsets: dict[str, dict[TopicPartition, Committed]] = {group_id: {} for group_id in record.groups}
    for entry in record.offsets:
        partition = TopicPartition(entry.topic, entry.partition)
        offsets[entry.group_id][partition] = Committed(entry.offset, entry.metadata, entry.leader_epoch)
    return offsets


def _encode(state: TransactionalId) -> internal_logs.KeyedRecord:
    """Return the key and the value that store a transactional id."""
    # Sorting keeps each topic's partitions together, so `partitions` and `begins` have the same order.
    topic_partitions = sorted(state.partitions)
    numbers_by_topic: dict[str, list[int]] = {}
    for topic, number in topic_partitions:
        numbers_by_topic.setdefault(topic, []).append(number)

    offsets = []
    for group_id, group_offsets in state.offsets.items():
        for (topic, number), offset in group_offsets.items():
            offsets.append(TransactionOffset(group_id=group_id, topic=topic, partition=number, **offset._asdict()))

    # The start time is stored in one field while the transaction is open, and in another one afterward.
    is_open = state.state is TransactionalIdState.ONGOING
    open_start_ms = state.started_ms if is_open else core.NO_TIMESTAMP
    ended_start_ms = core.NO_TIMESTAMP if is_open else state.started_ms

    record = TransactionLog(
        transactional_id=state.name,
        producer_id=state.producer_id,
        previous_producer_id=state.previous_producer_id,
        producer_epoch=state.epoch,
        transaction_timeout_ms=state.timeout_ms,
        status=state.state,
        partitions=numbers_by_topic or None,
        last_update_timestamp_ms=state.updated_ms,
        start_timestamp_ms=open_start_ms,
        begins=[state.partitions[topic_partition] for topic_partition in topic_partitions],
        groups=list(state.offsets),
        offsets=offsets,
        is_renewed=state.is_renewed,
        ended_start_timestamp_ms=ended_start_ms,
    )
    return record.key(), record.value()
