"""Secondary indexes and sums: the answers that would otherwise need a scan of the catalog or of an internal log.

Each primary row contributes amounts to some secondary rows. A secondary row has their sum (8 bytes), and exists while
that is not zero. Most are counted once, and only their keys matter.

    row                 key after the prefix                  amount
    TOPIC_COUNT                                               1 for each topic
    PARTITION_COUNT                                           its partitions
    TOPIC_BY_ID         topic id, name
    TOPIC_BY_LOG        last log id of a log range (4), name
    TOPIC_BY_SPELLING   name as `folded`, NUL, name
    CONFIGURED_GROUPS                                         1 for each group that has settings
    OPEN_TRANSACTIONS   record key
    GROUPS_BY_TOPIC     topic name, NUL, group id             1 for each committed offset
    SHARE_GROUPS        topic id, group id                    1 for each partition with state, and for an assignment
    SCHEDULED_COUNT     queue                                 1 for each scheduled record
    SCHEDULE_IDS        topic id, schedule id, number (8)     the number is the end of the scheduled record's key
    QUEUES_BY_DUE       first due time (8), queue             the time is 0 if the queue's topic was deleted
    STATE_BYTES                                               the size of each row's record, in logs 1 to 4 (`space`)

The scheduled records of one topic form a queue, which is named by the start of their keys: "s", the topic's name, NUL
and the topic's id (`storage.delayed`).

`write` keeps them current, in the transaction that changes the primary rows. A recovery calls `rebuild` instead, so
`check` compares the results of both.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from struct import Struct
from typing import Any, Final

import lmdb
import msgpack

from kafkalite.backend.scheduled import ID_SIZE, SUFFIX
from kafkalite.storage.index import index
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index import SECONDARY, STATE, TOPICS

TOPIC_COUNT: Final = SECONDARY + b"T"
PARTITION_COUNT: Final = SECONDARY + b"P"
TOPIC_BY_ID: Final = SECONDARY + b"i"
TOPIC_BY_LOG: Final = SECONDARY + b"l"
TOPIC_BY_SPELLING: Final = SECONDARY + b"n"
CONFIGURED_GROUPS: Final = SECONDARY + b"G"
OPEN_TRANSACTIONS: Final = SECONDARY + b"t"
GROUPS_BY_TOPIC: Final = SECONDARY + b"o"
SHARE_GROUPS: Final = SECONDARY + b"s"
SCHEDULED_COUNT: Final = SECONDARY + b"c"
SCHEDULE_IDS: Final = SECONDARY + b"r"
QUEUES_BY_DUE: Final = SECONDARY + b"d"
STATE_BYTES: Final = SECONDARY + b"b"

MAX_KEY_SIZE: Final = 511
"""LMDB's limit."""
ROWS_PER_TRANSACTION: Final = 10_000
TOPIC_ID_SIZE: Final = 16

# The key prefixes of primary rows. Those in `STATE` have a log id and a kind of record (`codec.internal_records`).
GROUP_SETTINGS: Final = index.CATALOG + msgpack.packb(("group", ""))[:-1]
_OFFSETS: Final = STATE + b"\x01\x00\x01"
_SHARE_ASSIGNMENTS: Final = STATE + b"\x01\x00\x0f"
_TRANSACTIONS: Final = STATE + b"\x02\x00\x00"
_SHARE_STATES: Final = STATE + b"\x03\x00\x00"
SCHEDULED_ROWS: Final = STATE + b"\x04s"
LOCATION: Final = Struct(f">QIIQ{ID_SIZE}s")
"""The value of `SCHEDULED_ROWS`: a batch's base offset; the start, size and XXH3 of a value in it; its schedule id."""
_SOURCES: Final = (TOPICS, GROUP_SETTINGS, _OFFSETS, _SHARE_ASSIGNMENTS, _TRANSACTIONS, _SHARE_STATES, SCHEDULED_ROWS)
_BY_VALUE: Final = (TOPICS, _SHARE_ASSIGNMENTS, _TRANSACTIONS)
"""The rows whose contribution depends on their value."""

# A key in `STATE` is the table (1), the log id (1) and the record's key. The key of a group's record begins with its
# kind (2), the length of the group id (2) and the group id.
_LOG_ID_AT: Final = 1
_RECORD_KEY_AT: Final = 2
_GROUP_ID_LENGTH: Final = slice(4, 6)
_GROUP_ID_AT: Final = 6
_OFFSET_TOPIC: Final = slice(2, -4)
"""The topic's name in what follows the group id of a committed offset: after its length, and before the partition."""

# The parts of a key in `SCHEDULED_ROWS`, which ends with the due time and a number.
_DELAYED_LOG_ROWS: Final = SCHEDULED_ROWS[:_RECORD_KEY_AT]
_QUEUE_KIND: Final = SCHEDULED_ROWS[_RECORD_KEY_AT:]
_QUEUE: Final = slice(_RECORD_KEY_AT, -SUFFIX.size)
_QUEUE_TOPIC_ID: Final = slice(-SUFFIX.size - TOPIC_ID_SIZE, -SUFFIX.size)
_SCHEDULED_NUMBER: Final = slice(-8, None)
_DUE_TIME_SIZE: Final = 8

_TRANSACTION_STATUS: Final = slice(16, 17)
_ONGOING: Final = b"\x01"
_ONE: Final = (1).to_bytes(8)

_Row = tuple[bytes, bytes | None]
"""A key and its new value; None deletes the row."""
_Amounts = dict[bytes, int]
"""What is to be added to secondary rows, by their keys."""


def total(transaction: lmdb.Transaction, key: bytes) -> int:
    """Return the sum in a secondary row."""
    return int.from_bytes(index.get(transaction, key) or b"", signed=True)


def keys(transaction: lmdb.Transaction, prefix: bytes, start: bytes = b"") -> Iterator[bytes]:
    """Yield what follows a prefix in the keys that have it, in order from `start` on."""
    return (key[len(prefix) :] for key, _ in index.rows(transaction, prefix, prefix + start))


def folded(name: bytes) -> bytes:
    """Return a topic name without the differences that SQL or Kafka's metrics ignore."""
    return name.lower().replace(b".", b"_")


def write(transaction: lmdb.Transaction, rows: Iterable[_Row]) -> None:
    """Set rows, or delete those whose value is None, and update the secondary rows."""
    rows_by_queue, other_rows = _group_by_queue(transaction, rows)
    amounts: _Amounts = {}

    # A queue's first due time depends on many rows, so it is subtracted before all changes, and added after them.
    for queue in rows_by_queue:
        _accumulate(amounts, _first_due(transaction, queue), -1)
    _write_other_rows(transaction, other_rows, amounts)
    for queue, scheduled_rows in rows_by_queue.items():
        _write_scheduled_rows(transaction, queue, scheduled_rows, amounts)
        _accumulate(amounts, _first_due(transaction, queue), 1)

    if amounts:
        _apply(transaction, amounts)


def _group_by_queue(transaction: lmdb.Transaction, rows: Iterable[_Row]) -> tuple[dict[bytes, list[_Row]], list[_Row]]:
    """Return the scheduled rows of each queue whose first due time may change, and all other rows."""
    rows_by_queue: dict[bytes, list[_Row]] = {}
    other_rows = []
    for row in rows:
        key, value = row
        if key.startswith(SCHEDULED_ROWS):
            rows_by_queue.setdefault(key[_QUEUE], []).append(row)
            continue

        other_rows.append(row)
        if key[:1] == TOPICS:  # A queue's due time also depends on whether its topic exists.
            for version in (index.get(transaction, key), value):
                if version is not None:
                    rows_by_queue.setdefault(_queue_of_topic(key, version), [])
    return rows_by_queue, other_rows


def _write_other_rows(transaction: lmdb.Transaction, rows: list[_Row], amounts: _Amounts) -> None:
    """Write rows. In `amounts`, subtract what their old values contributed, and add what the new ones do."""
    state_bytes = 0
    for key, value in rows:
        old_value: Any = transaction.get(key)  # `index.get` would cost a call for each committed offset.
        if value is None:
            transaction.delete(key)
        else:
            transaction.put(key, value)

        if key[:1] == STATE:
            state_bytes += state_size(key, value) - state_size(key, old_value)

        # In an update, the two contributions cancel out, unless they depend on the value.
        is_update = old_value is not None and value is not None
        relevant_prefixes = _BY_VALUE if is_update else _SOURCES
        if key.startswith(relevant_prefixes):
            for version, sign in ((old_value, -1), (value, 1)):
                if version is not None:
                    _accumulate(amounts, _contributions(key, version), sign)

    if state_bytes:
        _accumulate(amounts, [(STATE_BYTES, state_bytes)], 1)


def _write_scheduled_rows(transaction: lmdb.Transaction, queue: bytes, rows: list[_Row], amounts: _Amounts) -> None:
    """Like `_write_other_rows`, for one queue. A commit can have thousands, so their `_contributions` are inlined."""
    growth = 0
    state_bytes = 0
    for key, value in rows:
        old_value: Any = transaction.pop(key) if value is None else transaction.replace(key, value)
        if old_value is not None:
            transaction.delete(_schedule_id_key(key, old_value))
            growth -= 1
        if value is not None:
            transaction.put(_schedule_id_key(key, value), _ONE)
            growth += 1
        state_bytes += state_size(key, value) - state_size(key, old_value)

    _accumulate(amounts, [(SCHEDULED_COUNT + queue, growth), (STATE_BYTES, state_bytes)], 1)


def _queue_of_topic(key: bytes, value: bytes) -> bytes:
    """Return the queue that belongs to a row of `TOPICS`."""
    topic_id: bytes = msgpack.unpackb(value)["id"]
    return _QUEUE_KIND + key.removeprefix(TOPICS) + b"\0" + topic_id


def _schedule_id_key(key: bytes, location: bytes) -> bytes:
    """Return the key in `SCHEDULE_IDS` for the primary row of a scheduled record."""
    schedule_id = location[-ID_SIZE:]
    return SCHEDULE_IDS + key[_QUEUE_TOPIC_ID] + schedule_id + key[_SCHEDULED_NUMBER]


def state_size(key: bytes, value: bytes | None) -> int:
    """Return the size of the record that has set a row; 0 if there is no row."""
    if value is None:
        return 0
    if key.startswith(SCHEDULED_ROWS):  # The row only locates the record's value in the journal.
        location: tuple[int, int, int, int, bytes] = LOCATION.unpack(value)
        _, _, value_size, _, _ = location
        return len(key) + value_size
    return len(key) + len(value)


def rebuild(target: Index) -> None:
    """Derive all secondary rows again, in an index that no other process uses."""
    # The pass over `SECONDARY` deletes the old rows. `SCHEDULED_COUNT` comes last, because by then it lists the queues.
    for table in (SECONDARY, STATE, *_SOURCES, SCHEDULED_COUNT):
        start: bytes | None = table
        while start is not None:
            start = target.write(_rebuild_chunk, table, start)


def _rebuild_chunk(transaction: lmdb.Transaction, table: bytes, start: bytes) -> bytes | None:
    """Apply a table's next rows from the key `start` on. Return where to continue, or None if there were no rows."""
    amounts: _Amounts = {}
    last_key = None
    for key, value in islice(index.rows(transaction, table, start), ROWS_PER_TRANSACTION):
        last_key = key
        if table == SECONDARY:
            amounts[key] = -int.from_bytes(value, signed=True)
        elif table == STATE:
            _accumulate(amounts, [(STATE_BYTES, state_size(key, value))], 1)
        elif table == SCHEDULED_COUNT:
            _accumulate(amounts, _first_due(transaction, key.removeprefix(table)), 1)
        else:
            _accumulate(amounts, _contributions(key, value), 1)

    _apply(transaction, amounts)
    return None if last_key is None else last_key + b"\0"


def _accumulate(amounts: _Amounts, contributions: Iterable[tuple[bytes, int]], sign: int) -> None:
    """Add contributions to `amounts`; with `sign` -1, subtract them."""
    for key, amount in contributions:
        amounts[key] = amounts.get(key, 0) + sign * amount


def _apply(transaction: lmdb.Transaction, amounts: _Amounts) -> None:
    """Add amounts to the secondary rows, and delete the rows that become zero."""
    for whole_key, amount in amounts.items():
        if not amount:
            continue
        key = whole_key[:MAX_KEY_SIZE]  # Only a forged record leads to a longer key.
        new_total = total(transaction, key) + amount
        if new_total:
            transaction.put(key, new_total.to_bytes(8, signed=True))
        else:
            transaction.delete(key)


def _contributions(key: bytes, value: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield the secondary rows that a primary row counts toward, with the amounts."""
    if key.startswith(SCHEDULED_ROWS):
        yield SCHEDULED_COUNT + key[_QUEUE], 1
        yield _schedule_id_key(key, value), 1
    elif key.startswith(TOPICS):
        yield from _topic_contributions(key, value)
    elif key.startswith(GROUP_SETTINGS):
        yield CONFIGURED_GROUPS, 1
    elif key.startswith(_TRANSACTIONS):
        if value[_TRANSACTION_STATUS] == _ONGOING:
            yield OPEN_TRANSACTIONS + key[_RECORD_KEY_AT:], 1
    else:
        yield from _group_contributions(key, value)


def _topic_contributions(key: bytes, value: bytes) -> Iterator[tuple[bytes, int]]:
    name = key.removeprefix(TOPICS)
    topic = msgpack.unpackb(value)
    yield TOPIC_COUNT, 1
    yield TOPIC_BY_ID + topic["id"] + name, 1
    yield TOPIC_BY_SPELLING + folded(name) + b"\0" + name, 1

    for first_log, count in topic["logs"]:
        last_log = first_log + count - 1
        yield PARTITION_COUNT, count
        yield TOPIC_BY_LOG + last_log.to_bytes(4) + name, 1


def _group_contributions(key: bytes, value: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield the contributions of a committed offset, or of a share group's partition state or assignment."""
    group_id_end = _GROUP_ID_AT + int.from_bytes(key[_GROUP_ID_LENGTH])
    group_id = key[_GROUP_ID_AT:group_id_end]
    suffix = key[group_id_end:]

    if key.startswith(_OFFSETS):
        yield GROUPS_BY_TOPIC + suffix[_OFFSET_TOPIC] + b"\0" + group_id, 1
    elif key.startswith(_SHARE_STATES):
        yield SHARE_GROUPS + suffix[:TOPIC_ID_SIZE] + group_id, 1
    else:
        for topic_id in _assigned_topic_ids(key, value):
            yield SHARE_GROUPS + topic_id + group_id, 1


def _assigned_topic_ids(key: bytes, value: bytes) -> list[bytes]:
    """Return the ids of the topics that were assigned to the members of a share group."""
    from kafkalite.formats.codec.internal_records import decode  # noqa: PLC0415  (rarely used)

    record = decode(key[_LOG_ID_AT], key[_RECORD_KEY_AT:], value)
    return [topic.topic_id for topic in getattr(record, "initialized_topics", ())]


def _first_due(transaction: lmdb.Transaction, queue: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield the contribution of a queue to `QUEUES_BY_DUE`, unless the queue is empty."""
    first_suffix = next(keys(transaction, _DELAYED_LOG_ROWS + queue), None)
    if first_suffix is None:
        return

    name = queue[len(_QUEUE_KIND) : -TOPIC_ID_SIZE - 1]  # A NUL separates the name from the id.
    topic_id = queue[-TOPIC_ID_SIZE:]
    topic = index.get(transaction, TOPICS + name)
    topic_exists = topic is not None and msgpack.unpackb(topic)["id"] == topic_id

    # The queue of a deleted topic is due at once, so that its records are discarded.
    due_time = first_suffix[:_DUE_TIME_SIZE] if topic_exists else bytes(_DUE_TIME_SIZE)
    yield QUEUES_BY_DUE + due_time + queue, 1
