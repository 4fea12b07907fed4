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
from itertools import groupby
from operator import itemgetter
from typing import Final

from kafkalite.common.operation import Append, Priority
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
    """Apply an event under WRITE; return the id after it, and what to append.

    Raises `ProducerFencedError`, `TransactionStateError`.
    """
    before = read(snapshot, name)
    done = core.step(before, event)
    appends = [] if done.ended is None else _outcome(engine, snapshot, done.ended, event.now_ms)
    if done.after != before:
        appends.append(internal_logs.append_of(TRANSACTION_LOG, [_record(done.after)]))
    return done.after, appends


def _outcome(engine: Engine, snapshot: Snapshot, ended: EndedTransaction, now_ms: int) -> list[Append]:
    """Return a transaction's markers, and its offsets if it is committed. Deleted partitions are omitted."""
    topics = TopicLookup(snapshot)
    marker = control.encode(
        control.COMMIT if ended.is_commit else control.ABORT,
        producer_id=ended.producer_id, producer_epoch=ended.epoch, coordinator_epoch=COORDINATOR_EPOCH,
        timestamp_ms=now_ms, fences=ended.fences,
    )  # fmt: skip
    appends = []
    for name, number in ended.partitions:
        topic = topics.named(name)
        if topic is not None and number < topic.partition_count and not topic.settings["key_index"]:
            appends.append(Append(topic.log_id(number), marker, topic))
    records = []
    for group_id, offsets in ended.offsets.items() if ended.is_commit else ():
        known = {key: one for key, one in offsets.items() if topics.named(key.topic) is not None}
        _refuse_embedded(engine, snapshot, topics, group_id, known)
        records += offset_records(snapshot, group_id, known)
    return [*appends, internal_logs.append_of(OFFSETS_LOG, records)] if records else appends


def _refuse_embedded(
    engine: Engine, snapshot: Snapshot, topics: TopicLookup, group_id: str, topic_partitions: Iterable[TopicPartition]
) -> None:
    """Raise `TransactionStateError` if an embedded member now owns one of these partitions.

    That member started at the group's old offset, whereas a Kafka client waits for the transaction to end.
    """
    group, _ = load_live_group(engine, snapshot, group_id)
    owned = {log_id for one in group.members.values() if not one.is_client for log_id in one.owned}
    for name, number in topic_partitions:
        topic = topics.named(name)
        if topic is not None and topic.log_id(number) in owned:
            raise TransactionStateError(
                f"the transaction commits an offset of {name!r}, partition {number}, which an embedded member of group "
                f"{group_id!r} now owns: abort it"
            )


def abort_abandoned(engine: Engine) -> bool:
    """Abort the transactions past their timeouts; return whether there were any. After an error, try again later."""
    now_ms = clock.now_ms()
    if engine.is_read_only or engine.is_following:
        return False
    deadlines = engine.read(lambda snapshot: {one.name: one.next_deadline() for one in open_transactions(snapshot)})
    names = [name for name, deadline_ms in deadlines.items() if deadline_ms is not None and deadline_ms <= now_ms]

    def expire(name: str, snapshot: Snapshot) -> list[Append]:
        return step(engine, snapshot, name, Expire(now_ms))[1]

    try:
        for name in names:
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
    raw = snapshot.state(TRANSACTION_LOG, key)
    return TransactionalId(name) if raw is None else decoded(key, raw)


def decoded(key: bytes, value: bytes) -> TransactionalId:
    """Decode a record for the state machine."""
    record = decode(TRANSACTION_LOG, key, value)
    if not isinstance(record, TransactionLog) or record.status not in set(TransactionalIdState):
        raise CorruptRecordError(
            f"the state of a transactional id was not written by this version: {record}; end its transaction with the "
            "version that began it"
        )
    topic_partitions = [
        TopicPartition(name, number) for name, numbers in (record.partitions or {}).items() for number in numbers
    ]
    return TransactionalId(
        record.transactional_id, record.producer_id, record.producer_epoch, TransactionalIdState(record.status),
        record.transaction_timeout_ms, record.last_update_timestamp_ms,
        max(record.start_timestamp_ms, record.ended_start_timestamp_ms),
        dict(zip(topic_partitions, record.begins, strict=True)), _offsets(record), record.previous_producer_id,
        record.is_renewed,
    )  # fmt: skip


def _offsets(record: TransactionLog) -> Offsets:
    found: dict[str, dict[TopicPartition, Committed]] = {group_id: {} for group_id in record.groups}
    for one in record.offsets:
        found[one.group_id][TopicPartition(one.topic, one.partition)] = Committed(
            one.offset, one.metadata, one.leader_epoch
        )
    return found


def _record(state: TransactionalId) -> internal_logs.KeyedRecord:
    topic_partitions, is_open = sorted(state.partitions), state.state is TransactionalIdState.ONGOING
    record = TransactionLog(
        transactional_id=state.name,
        producer_id=state.producer_id,
        previous_producer_id=state.previous_producer_id,
        producer_epoch=state.epoch,
        transaction_timeout_ms=state.timeout_ms,
        status=state.state,
        partitions={name: [one.partition for one in found] for name, found in groupby(topic_partitions, itemgetter(0))}
        or None,
        last_update_timestamp_ms=state.updated_ms,
        start_timestamp_ms=state.started_ms if is_open else core.NO_TIMESTAMP,
        begins=[state.partitions[topic_partition] for topic_partition in topic_partitions],
        groups=list(state.offsets),
        offsets=[
            TransactionOffset(group_id=group_id, topic=topic, partition=number, **one._asdict())
            for group_id, offsets in state.offsets.items()
            for (topic, number), one in offsets.items()
        ],
        is_renewed=state.is_renewed,
        ended_start_timestamp_ms=core.NO_TIMESTAMP if is_open else state.started_ms,
    )
    return record.key(), record.value()
