"""Delayed records: log 4, whose keys sort by due time within a queue.

    key                                                         value
    "s", topic name, NUL, topic id (16), due (8), number (8)    a msgpack array: `Scheduled`, and the schedule id
    "r", key of a share partition, due (8), first offset (8)    a retry (`local.share_groups.retries`)

All but the last 16 bytes of a key name its queue. Times are milliseconds since the Unix epoch. The number is the offset
at which the record first entered this log, so records with the same due time keep their order. Like the state of every
internal log, the rows are in the index: they take no process memory, and the first row of a queue is the next one due.
The values of scheduled records are read from the journal.

`schedule` diverts appends into this log, and removes canceled records. `deliver` returns the commit that moves due
records to their topic, and `delay_timer` decides when to make it. Both remove a row under WRITE, and only if it exists,
so a record is either canceled or delivered.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, islice, takewhile
from math import inf
from typing import Final

from kafkalite.common.encoder import RawColumns, TopicEncoder
from kafkalite.common.operation import Append, Cancellation
from kafkalite.common.scheduled import MAX_DUE_MS, SUFFIX, Row, Scheduled, due_of, due_of_id
from kafkalite.common.topic_state import TopicState
from kafkalite.config import MIB
from kafkalite.errors import InvalidTimestampError, NotScheduledError
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import LOG_APPEND_TIME, MAX_BATCH_RECORDS
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.storage import append_rules, internal_logs
from kafkalite.storage.batch_reads import retrying
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, secondary
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.preconditions import conflict
from kafkalite.storage.prepared import prepare
from kafkalite.storage.snapshot import Snapshot

SCHEDULED: Final = b"s"
RETRY: Final = b"r"
ROWS_PER_STEP: Final = 1000
BYTES_PER_STEP: Final = MIB // 8
"""One step exceeds this by at most one record. It bounds how long a delivery blocks other appends."""
_TOPIC_ID_SIZE: Final = 16


def queue_of(topic: TopicState) -> bytes:
    """Return the queue of a topic's scheduled records."""
    return SCHEDULED + topic.name.encode() + b"\0" + topic.topic_id


def topic_of(snapshot: Snapshot, queue: bytes) -> TopicState | None:
    """Return the topic of a queue, or None if it was deleted."""
    topic = snapshot.topic(queue[1 : -1 - _TOPIC_ID_SIZE].decode())
    return topic if topic is not None and queue_of(topic) == queue else None


def next_due(snapshot: Snapshot, queue: bytes) -> int | None:
    """Return when the first row of a queue is due; None if there is none."""
    return next((due_of(key) for key, _ in snapshot.states(DELAYED_LOG, queue)), None)


def first_due(snapshot: Snapshot) -> int | None:
    """Return when the first scheduled record of any topic is due; 0 if some belong to a deleted topic."""
    keys = secondary.keys(snapshot.lmdb_transaction, secondary.QUEUES_BY_DUE)
    return next((int.from_bytes(key[:8]) for key in keys), None)


def due_queues(snapshot: Snapshot, now_ms: int, limit: int) -> list[bytes]:
    """Return queues of scheduled records that are due. Those that became due last come first."""
    prefix = secondary.QUEUES_BY_DUE
    rows = index.rows_backward(snapshot.lmdb_transaction, prefix, prefix + (now_ms + 1).to_bytes(8))
    return [key[len(prefix) + 8 :] for key, _ in islice(rows, limit)]


def queued(
    snapshot: Snapshot, journal: Journal, queue: bytes, after: bytes = b"", now_ms: int = MAX_DUE_MS
) -> Iterator[Row]:
    """Yield the scheduled records of a queue that are due at `now_ms`, after the key `after`."""
    transaction, table = snapshot.lmdb_transaction, internal_logs.state_key(DELAYED_LOG, b"")
    rows = index.rows(transaction, table + queue, table + max(queue, after and after + b"\0"))
    end = table + queue + (now_ms + 1).to_bytes(8)
    return internal_logs.records_of(transaction, journal, takewhile(lambda row: row[0] < end, rows))


def _one_step(records: Iterator[Row]) -> list[Row]:
    rows, size = list[Row](), 0
    for key, value in islice(records, ROWS_PER_STEP):
        rows.append((key, value))
        if (size := size + len(key) + len(value)) >= BYTES_PER_STEP:
            break
    return rows


def page(engine: Engine, queue: bytes, after: bytes = b"") -> list[Row]:
    """Return one step's worth of the scheduled records of a queue, after the key `after`."""
    return retrying(engine.read, lambda snapshot: _one_step(queued(snapshot, engine.journal, queue, after)))


def count(engine: Engine, topic: TopicState) -> int:
    """Return the number of a topic's scheduled records."""
    key = secondary.SCHEDULED_COUNT + queue_of(engine.current(topic))
    return engine.read(lambda snapshot: secondary.total(snapshot.lmdb_transaction, key))


def schedule(
    engine: Engine,
    snapshot: Snapshot,
    appends: Sequence[Append],
    canceled: Sequence[Cancellation],
    replicas: int | None,
) -> Sequence[Append]:
    """Return a commit's appends, with one to this log in place of each that has due times. Under WRITE.

    Preconditions and the topic's rules are checked now, as for any append. `replicas` is as in `check_native`.
    The tombstones of canceled records come last, so a commit can cancel what it schedules.
    """
    if not canceled and not any(one.schedule_ids for one in appends):
        return appends
    own: dict[bytes, bytes] = {}
    ends: dict[int, int] = {DELAYED_LOG: snapshot.log_end_offset(DELAYED_LOG)}
    result = []
    for append in appends:
        log_id, batch, topic, expected, schedule_ids, _ = append
        end = ends.setdefault(log_id, snapshot.log_end_offset(log_id))
        if not schedule_ids or topic is None:
            ends[log_id] += batch.count
            result.append(append)
            continue
        snapshot.refresh(topic)
        if expected is not None and expected != end:
            raise conflict(topic, log_id, expected, end)
        if topic.has_append_rules:
            append_rules.check_native(topic, append, replicas)
        keys, values = zip(*_rows(topic, append, ends[DELAYED_LOG]), strict=True)
        ends[DELAYED_LOG] += batch.count
        entries = native.encode(values, keys=keys, base_timestamp=batch.max_timestamp)
        result.append(Append(DELAYED_LOG, entries, schedule_ids=schedule_ids))
        if canceled:
            own.update(zip([topic.topic_id + one for one in schedule_ids], keys, strict=True))
        first_ms = next_due(snapshot, queue_of(topic))
        if first_ms is None or due_of_id(min(schedule_ids)) < first_ms:
            engine.wakeup.page.schedule_changes[0] += 1
            engine.wakeup.notify([log_id])  # a reader that wakes up notices the change, and sets its timer
    removed = {_canceled_key(snapshot, one, own) for one in canceled}
    return result + appends_of([(key, None) for key in sorted(filter(None, removed))])


def _canceled_key(snapshot: Snapshot, cancellation: Cancellation, own: dict[bytes, bytes]) -> bytes | None:
    """Return the key of the record to cancel, if it is scheduled. `own` has the commit's, by topic id and id."""
    topic, schedule_id, missing_ok = cancellation
    snapshot.refresh(topic)
    name = topic.topic_id + schedule_id
    for number in secondary.keys(snapshot.lmdb_transaction, secondary.SCHEDULE_IDS + name):
        return queue_of(topic) + due_of_id(schedule_id).to_bytes(8) + number
    if name not in own and not missing_ok:
        raise NotScheduledError(
            f"topic {topic.name!r} has no scheduled record {schedule_id.hex()}, and nothing was committed: if it may "
            "have been delivered or canceled already, pass missing_ok=True"
        )
    return own.get(name)


def _rows(topic: TopicState, append: Append, number: int) -> Iterator[Row]:
    queue, prepared = queue_of(topic), prepare(append).prepared
    assert prepared is not None
    retention_ms = inf if append.batch.fields[1] & LOG_APPEND_TIME else topic.retention_ms
    records = zip(append.schedule_ids, prepared.timestamps_ms, prepared.scheduled, strict=True)
    for at, (schedule_id, stamp, value) in enumerate(records, number):
        due_ms = due_of_id(schedule_id)
        if stamp >= 0 and due_ms - stamp > retention_ms:
            raise InvalidTimestampError(
                f"a record with the timestamp {stamp} would be older than retention_ms={retention_ms} of topic "
                f"{topic.name!r} when it is due, at {due_ms}: omit timestamp_ms=, or increase the retention"
            )
        yield queue + SUFFIX.pack(due_ms, at), value


def appends_of(records: Sequence[internal_logs.KeyedRecord]) -> list[Append]:
    """Return the appends of any number of records to this log."""
    firsts = range(0, len(records), MAX_BATCH_RECORDS)
    return [Append(DELAYED_LOG, internal_logs.batch_of(records[first : first + MAX_BATCH_RECORDS])) for first in firsts]


def deliver(snapshot: Snapshot, journal: Journal, queue: bytes, now_ms: int) -> list[Append]:
    """Return the commit that moves the first due records of a queue to their topic. Under WRITE.

    The records of a deleted topic are only removed, whether or not they are due. No setting refuses a record now. But
    one that is so late that it has lost more than half of its time in the topic gets the current time.
    """
    topic = topic_of(snapshot, queue)
    if topic is None:
        return appends_of([(key, None) for key, _ in islice(snapshot.states(DELAYED_LOG, queue), ROWS_PER_STEP)])
    rows = _one_step(queued(snapshot, journal, queue, now_ms=now_ms))
    appends = appends_of([(key, None) for key, _ in rows])
    encoder = TopicEncoder(topic, resolve_key(None), resolve(None), lambda state: state)
    by_partition: dict[int, list[Scheduled]] = {}
    retention_ms = topic.retention_ms
    for key, value in rows:
        record = Scheduled.decode(value)
        if record.timestamp_ms >= 0 and (now_ms - record.timestamp_ms) + (now_ms - due_of(key)) > retention_ms:
            record = record._replace(timestamp_ms=now_ms)
        by_partition.setdefault(record.partition_in(encoder.partitions), []).append(record)
    for partition, records in by_partition.items():
        # The difference between a negative timestamp and another one may not fit into a batch.
        for _, run in groupby(records, lambda record: min(0, record.timestamp_ms)):
            _, stamps, keys, values, headers = zip(*run, strict=True)
            columns = RawColumns(values, keys if any(key is not None for key in keys) else None, headers, stamps)
            appends.append(Append(topic.log_id(partition), encoder.seal(columns), topic))
    return appends
