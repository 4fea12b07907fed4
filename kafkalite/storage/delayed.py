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

A schedule id begins with the due time, so ids sort by that.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, islice, takewhile
from math import inf
from typing import Final

from kafkalite.backend.encoder import RawColumns, TopicEncoder
from kafkalite.backend.operation import Append, Cancellation
from kafkalite.backend.scheduled import MAX_DUE_MS, SUFFIX, Row, Scheduled, due_of, due_of_id
from kafkalite.backend.topic_state import TopicState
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
from kafkalite.storage.prepared import prepare, prepare_all
from kafkalite.storage.snapshot import Snapshot

SCHEDULED: Final = b"s"
RETRY: Final = b"r"
ROWS_PER_CHUNK: Final = 1000
BYTES_PER_CHUNK: Final = MIB // 8
"""A chunk exceeds this by at most one record. It bounds how long a delivery blocks other appends."""
_TOPIC_ID_SIZE: Final = 16
_DUE_SIZE: Final = 8


def queue_of(topic: TopicState) -> bytes:
    """Return the queue of a topic's scheduled records."""
    return SCHEDULED + topic.name.encode() + b"\0" + topic.topic_id


def topic_of(snapshot: Snapshot, queue: bytes) -> TopicState | None:
    """Return the topic of a queue, or None if it was deleted."""
    name = queue[len(SCHEDULED) : -_TOPIC_ID_SIZE - 1].decode()
    topic = snapshot.topic(name)
    # A new topic with the same name has another id, and so another queue.
    if topic is None or queue_of(topic) != queue:
        return None
    return topic


def next_due(snapshot: Snapshot, queue: bytes) -> int | None:
    """Return when the first row of a queue is due; None if there is none."""
    return next((due_of(key) for key, _ in snapshot.states(DELAYED_LOG, queue)), None)


def first_due(snapshot: Snapshot) -> int | None:
    """Return when the first scheduled record of any topic is due; 0 if some belong to a deleted topic."""
    # This secondary index has a key for each queue, which begins with the queue's first due time.
    keys = secondary.keys(snapshot.lmdb_transaction, secondary.QUEUES_BY_DUE)
    return next((int.from_bytes(key[:_DUE_SIZE]) for key in keys), None)


def due_queues(snapshot: Snapshot, now_ms: int, limit: int) -> list[bytes]:
    """Return queues of scheduled records that are due. Those that became due last come first."""
    # Each key of this secondary index is the prefix, the first due time of a queue, and that queue.
    prefix = secondary.QUEUES_BY_DUE
    end_key = prefix + (now_ms + 1).to_bytes(_DUE_SIZE)
    rows = index.rows_backward(snapshot.lmdb_transaction, prefix, end_key)
    return [key[len(prefix) + _DUE_SIZE :] for key, _ in islice(rows, limit)]


def queued(
    snapshot: Snapshot, journal: Journal, queue: bytes, after: bytes = b"", now_ms: int = MAX_DUE_MS
) -> Iterator[Row]:
    """Yield the scheduled records of a queue that are due at `now_ms`, after the key `after`."""
    transaction = snapshot.lmdb_transaction
    table = internal_logs.state_key(DELAYED_LOG, b"")
    start = max(queue, after + b"\0") if after else queue
    rows = index.rows(transaction, table + queue, table + start)

    end_key = table + queue + (now_ms + 1).to_bytes(_DUE_SIZE)
    due_rows = takewhile(lambda row: row[0] < end_key, rows)
    return internal_logs.records_of(transaction, journal, due_rows)


def _take_chunk(records: Iterator[Row]) -> list[Row]:
    """Return the first records, up to `ROWS_PER_CHUNK` or `BYTES_PER_CHUNK`."""
    rows: list[Row] = []
    size = 0
    for key, value in islice(records, ROWS_PER_CHUNK):
        rows.append((key, value))
        size += len(key) + len(value)
        if size >= BYTES_PER_CHUNK:
            break
    return rows


def page(engine: Engine, queue: bytes, after: bytes = b"") -> list[Row]:
    """Return one chunk of the scheduled records of a queue, after the key `after`."""

    def read_chunk(snapshot: Snapshot) -> list[Row]:
        return _take_chunk(queued(snapshot, engine.journal, queue, after))

    # The cleaner may move a batch while it is read. `retrying` then reads the chunk again, in a new snapshot.
    return retrying(engine.read, read_chunk)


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
    """Return a commit's appends, with one to the log of delayed records in place of each that has due times.

    The caller holds WRITE. Preconditions and the topic's rules are checked now, as for any append. `replicas` is the
    store's number of replicas, if that is known. The tombstones of canceled records come last, so a commit can cancel
    what it schedules.
    """
    if not canceled and not any(append.schedule_ids for append in appends):
        return appends

    new_keys: dict[bytes, bytes] = {}
    # The end offsets include the earlier appends of this commit, which the snapshot does not have.
    end_offsets = {DELAYED_LOG: snapshot.log_end_offset(DELAYED_LOG)}
    final_appends = []
    for append in appends:
        log_id, batch, topic, expected_end, schedule_ids, _ = append
        end = end_offsets.setdefault(log_id, snapshot.log_end_offset(log_id))
        if not schedule_ids or topic is None:
            end_offsets[log_id] += batch.count
            final_appends.append(append)
            continue

        # Update the topic's settings in place. This raises `UnknownTopicError` if the topic was deleted.
        snapshot.refresh(topic)
        if expected_end is not None and expected_end != end:
            raise conflict(topic, log_id, expected_end, end)
        if topic.has_append_rules:
            append_rules.check_native(topic, append, replicas)

        keys, values = zip(*_delayed_records(topic, append, end_offsets[DELAYED_LOG]), strict=True)
        end_offsets[DELAYED_LOG] += batch.count
        delayed_batch = native.encode(values, keys=keys, base_timestamp=batch.max_timestamp)
        final_appends.append(Append(DELAYED_LOG, delayed_batch, schedule_ids=schedule_ids))
        if canceled:
            for schedule_id, key in zip(schedule_ids, keys, strict=True):
                new_keys[topic.topic_id + schedule_id] = key

        next_due_ms = next_due(snapshot, queue_of(topic))
        if next_due_ms is None or due_of_id(min(schedule_ids)) < next_due_ms:
            # The timers of all processes may now be too late. A reader that wakes up sees the counter, and sets its
            # process's timer.
            engine.wakeup.page.schedule_changes[0] += 1
            engine.wakeup.notify([log_id])

    canceled_keys = {_canceled_key(snapshot, cancellation, new_keys) for cancellation in canceled}
    keys_to_remove = sorted(key for key in canceled_keys if key is not None)
    return final_appends + appends_of([(key, None) for key in keys_to_remove])


def _canceled_key(snapshot: Snapshot, cancellation: Cancellation, new_keys: dict[bytes, bytes]) -> bytes | None:
    """Return the key of the record to cancel; None if it is not scheduled, and the cancellation is `missing_ok`.

    `new_keys` has the keys of the records that the same commit schedules, by topic id and schedule id.
    """
    topic, schedule_id, missing_ok = cancellation
    snapshot.refresh(topic)

    full_id = topic.topic_id + schedule_id
    # The number is the only part of the record's key that the topic and the schedule id do not determine.
    number = next(secondary.keys(snapshot.lmdb_transaction, secondary.SCHEDULE_IDS + full_id), None)
    if number is not None:
        return queue_of(topic) + due_of_id(schedule_id).to_bytes(_DUE_SIZE) + number

    if full_id not in new_keys and not missing_ok:
        raise NotScheduledError(
            f"topic {topic.name!r} has no scheduled record {schedule_id.hex()}, and nothing was committed: if it may "
            "have been delivered or canceled already, pass missing_ok=True"
        )
    return new_keys.get(full_id)


def _delayed_records(topic: TopicState, append: Append, first_number: int) -> Iterator[Row]:
    """Yield the keys and values that an append's records have in the log of delayed records.

    Raises `InvalidTimestampError` for a record that retention would remove as soon as it is delivered.

    `first_number` is the offset that the first record will have in the log of delayed records.
    """
    queue = queue_of(topic)
    # `prepare` decodes the batch unless that is done, and packs each record as a value of this log (`scheduled`).
    prepared = prepare(append).prepared
    assert prepared is not None

    # With LogAppendTime, a record gets a new timestamp when it is delivered.
    low_attribute_bits = append.batch.fields[1]
    retention_ms = inf if low_attribute_bits & LOG_APPEND_TIME else topic.retention_ms

    records = zip(append.schedule_ids, prepared.timestamps_ms, prepared.scheduled, strict=True)
    for number, (schedule_id, timestamp_ms, value) in enumerate(records, first_number):
        due_ms = due_of_id(schedule_id)
        if timestamp_ms >= 0 and due_ms - timestamp_ms > retention_ms:
            raise InvalidTimestampError(
                f"a record with the timestamp {timestamp_ms} would be older than retention_ms={retention_ms} of topic "
                f"{topic.name!r} when it is due, at {due_ms}: omit timestamp_ms=, or increase the retention"
            )
        yield queue + SUFFIX.pack(due_ms, number), value


def appends_of(records: Sequence[internal_logs.KeyedRecord]) -> list[Append]:
    """Return the appends of any number of records to the log of delayed records."""
    appends = []
    for start in range(0, len(records), MAX_BATCH_RECORDS):
        batch = internal_logs.batch_of(records[start : start + MAX_BATCH_RECORDS])
        appends.append(Append(DELAYED_LOG, batch))
    return appends


def deliver(snapshot: Snapshot, journal: Journal, queue: bytes, now_ms: int) -> list[Append]:
    """Return the commit that moves the first due records of a queue to their topic. The caller holds WRITE.

    The records of a deleted topic are only removed, whether or not they are due. No setting refuses a record now. But
    one that is so late that it has lost more than half of its time in the topic gets the current time.
    """
    topic = topic_of(snapshot, queue)
    if topic is None:
        orphaned_keys = snapshot.state_keys(DELAYED_LOG, queue, limit=ROWS_PER_CHUNK)
        return appends_of([(key, None) for key in orphaned_keys])

    rows = _take_chunk(queued(snapshot, journal, queue, now_ms=now_ms))
    appends = appends_of([(key, None) for key, _ in rows])

    # The records are serialized already, and the topic's state is current, so the encoder only partitions and seals.
    encoder = TopicEncoder(topic, resolve_key(None), resolve(None), current=lambda state: state)
    by_partition: dict[int, list[Scheduled]] = {}
    retention_ms = topic.retention_ms
    for key, value in rows:
        record = Scheduled.decode(value)
        if record.timestamp_ms >= 0:
            age_ms = now_ms - record.timestamp_ms
            lateness_ms = now_ms - due_of(key)
            if age_ms + lateness_ms > retention_ms:
                # The record is late by more than the time that it would still have in the topic.
                record = record._replace(timestamp_ms=now_ms)
        # A record without a stored partition goes to the one that its key maps to now.
        by_partition.setdefault(record.partition_in(encoder.partitions), []).append(record)

    for partition, records in by_partition.items():
        # The difference between a negative timestamp and another one may not fit into a batch, so they share none.
        for _, batch_records in groupby(records, lambda record: min(0, record.timestamp_ms)):
            columns = _columns_of(batch_records)
            appends.append(Append(topic.log_id(partition), encoder.seal(columns), topic))
    return list(prepare_all(appends))


def _columns_of(records: Iterator[Scheduled]) -> RawColumns:
    """Return scheduled records as the columns of a batch, without a column of keys if none has a key."""
    _, timestamps_ms, keys, values, headers = zip(*records, strict=True)
    has_keys = any(key is not None for key in keys)
    key_column = keys if has_keys else None
    return RawColumns(values, key_column, headers, timestamps_ms)
