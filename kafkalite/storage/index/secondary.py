"""Secondary indexes and totals: the answers that would otherwise need a scan of the catalog or of an internal log.

Each primary row contributes amounts to some secondary rows. A secondary row has their sum (8 bytes), and exists while
that is not zero. Most are counted once, and only their keys matter.

    row                 key after the prefix                  amount
    TOPIC_COUNT                                               1 for each topic
    PARTITION_COUNT                                           its partitions
    TOPIC_BY_ID         topic id, name
    TOPIC_BY_LOG        last log id of an extent (4), name
    TOPIC_BY_SPELLING   name as `folded`, NUL, name
    CONFIGURED_GROUPS                                         1 for each group that has settings
    OPEN_TRANSACTIONS   record key
    GROUPS_BY_TOPIC     topic name, NUL, group id             1 for each committed offset
    SHARE_GROUPS        topic id, group id                    1 for each partition with state, and for an assignment
    SCHEDULED_COUNT     queue                                 1 for each scheduled record
    SCHEDULE_IDS        topic id, schedule id, number (8)     the number is the end of the scheduled record's key
    QUEUES_BY_DUE       first due time (8), queue             the time is 0 if the queue's topic was deleted
    STATE_BYTES                                               the size of each row's record, in logs 1 to 4 (`space`)

`write` keeps them current, in the transaction that changes the primary rows. A recovery calls `rebuild` instead, so
`check` compares the results of both.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from struct import Struct
from typing import Any, Final

import lmdb
import msgpack

from kafkalite.common.scheduled import ID_SIZE, SUFFIX
from kafkalite.storage.index import index
from kafkalite.storage.index.index import SECONDARY, STATE, TOPICS, Index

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
ROWS_PER_TRANSACTION: Final = 10_000
TOPIC_ID_SIZE: Final = 16
GROUP_SETTINGS: Final = index.CATALOG + msgpack.packb(("group", ""))[:-1]
"""The prefix of these primary rows. Those below have a log id and a kind of record (`codec.internal_records`)."""
_OFFSETS: Final = STATE + b"\x01\x00\x01"
_SHARE_ASSIGNMENTS: Final = STATE + b"\x01\x00\x0f"
_TRANSACTIONS: Final = STATE + b"\x02\x00\x00"
_SHARE_STATES: Final = STATE + b"\x03\x00\x00"
SCHEDULED_ROWS: Final = STATE + b"\x04s"
LOCATION: Final = Struct(f">QIIQ{ID_SIZE}s")
"""The value of these rows: a batch's base offset; the first byte, size and XXH3 of a value in it; its schedule id."""
_SOURCES: Final = (TOPICS, GROUP_SETTINGS, _OFFSETS, _SHARE_ASSIGNMENTS, _TRANSACTIONS, _SHARE_STATES, SCHEDULED_ROWS)
_BY_VALUE: Final = (TOPICS, _SHARE_ASSIGNMENTS, _TRANSACTIONS)
"""The rows whose contribution depends on their value."""
_STATUS_BYTE: Final = slice(16, 17)
_ONGOING: Final = b"\x01"
_ONE: Final = (1).to_bytes(8)

_Amounts = dict[bytes, int]


def total(transaction: lmdb.Transaction, key: bytes) -> int:
    """Return the sum in a secondary row."""
    return int.from_bytes(index.get(transaction, key) or b"", signed=True)


def keys(transaction: lmdb.Transaction, prefix: bytes, start: bytes = b"") -> Iterator[bytes]:
    """Yield what follows a prefix in the keys that have it, in order from `start` on."""
    return (key[len(prefix) :] for key, _ in index.rows(transaction, prefix, prefix + start))


def folded(name: bytes) -> bytes:
    """Return a topic name without the differences that SQL or Kafka's metrics ignore."""
    return name.lower().replace(b".", b"_")


def write(transaction: lmdb.Transaction, rows: Iterable[tuple[bytes, bytes | None]]) -> None:
    """Set rows, or delete those whose value is None, and update the secondary rows."""
    amounts: _Amounts = {}
    state_bytes = 0
    queues: dict[bytes, int] = {}  # those whose first due time may change, each with the change of its length

    def touch(queue: bytes) -> None:
        if queue not in queues:
            queues[queue] = 0
            _count(amounts, _first_due(transaction, queue), -1)

    for key, value in rows:
        if key.startswith(SCHEDULED_ROWS):  # they come by the thousand
            touch(queue := key[2 : -SUFFIX.size])
            old: Any = transaction.pop(key) if value is None else transaction.replace(key, value)
            if old is not None:
                transaction.delete(_id_row(key, old))
            if value is not None:
                transaction.put(_id_row(key, value), _ONE)
            queues[queue] += (value is not None) - (old is not None)
            state_bytes += state_size(key, value) - state_size(key, old)
            continue
        old = index.get(transaction, key)
        if key[:1] == STATE:
            state_bytes += state_size(key, value) - state_size(key, old)
        if key.startswith(_BY_VALUE if old is not None and value is not None else _SOURCES):
            for version, sign in ((old, -1), (value, 1)):
                if version is not None:
                    _count(amounts, _contributions(key, version), sign)
                    if key.startswith(TOPICS):
                        touch(SCHEDULED_ROWS[2:] + key[1:] + b"\0" + msgpack.unpackb(version)["id"])
        if value is None:
            transaction.delete(key)
        else:
            transaction.put(key, value)
    for queue, added in queues.items():
        _count(amounts, [(SCHEDULED_COUNT + queue, added), *_first_due(transaction, queue)], 1)
    if amounts or state_bytes:
        _add(transaction, amounts | {STATE_BYTES: state_bytes})


def _id_row(key: bytes, location: bytes) -> bytes:
    """Return the row of a scheduled record in `SCHEDULE_IDS`."""
    return SCHEDULE_IDS + key[-SUFFIX.size - TOPIC_ID_SIZE : -SUFFIX.size] + location[-ID_SIZE:] + key[-8:]


def state_size(key: bytes, value: bytes | None) -> int:
    """Return the size of the record that has set a row."""
    if value is None:
        return 0
    return len(key) + (LOCATION.unpack(value)[2] if key.startswith(SCHEDULED_ROWS) else len(value))


def rebuild(target: Index) -> None:
    """Derive all secondary rows again, in an index that no other process uses."""

    def step(transaction: lmdb.Transaction, table: bytes, start: bytes) -> bytes:
        rows = islice(index.rows(transaction, table, start), ROWS_PER_TRANSACTION)
        amounts: _Amounts = {}
        key = b""
        for key, value in rows:
            if table == SECONDARY:
                amounts[key] = -int.from_bytes(value, signed=True)
            elif table == STATE:
                _count(amounts, [(STATE_BYTES, state_size(key, value))], 1)
            elif table == SCHEDULED_COUNT:
                _count(amounts, _first_due(transaction, key[len(table) :]), 1)
            else:
                _count(amounts, _contributions(key, value), 1)
        _add(transaction, amounts)
        return key and key + b"\0"

    for table in (SECONDARY, STATE, *_SOURCES, SCHEDULED_COUNT):
        start = table
        while start:
            start = target.write(step, table, start)


def _count(amounts: _Amounts, contributions: Iterable[tuple[bytes, int]], sign: int) -> None:
    for key, amount in contributions:
        amounts[key] = amounts.get(key, 0) + sign * amount


def _add(transaction: lmdb.Transaction, amounts: _Amounts) -> None:
    for whole_key, amount in amounts.items():
        if amount:
            key = whole_key[:MAX_KEY_SIZE]  # only a forged record has a longer one
            if result := total(transaction, key) + amount:
                transaction.put(key, result.to_bytes(8, signed=True))
            else:
                transaction.delete(key)


def _contributions(key: bytes, value: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield the secondary rows that a primary row counts toward, with the amounts."""
    if key.startswith(SCHEDULED_ROWS):
        yield SCHEDULED_COUNT + key[2 : -SUFFIX.size], 1
        yield _id_row(key, value), 1
    elif key.startswith(TOPICS):
        name, topic = key[1:], msgpack.unpackb(value)
        yield TOPIC_COUNT, 1
        yield TOPIC_BY_ID + topic["id"] + name, 1
        yield TOPIC_BY_SPELLING + folded(name) + b"\0" + name, 1
        for first, count in topic["logs"]:
            yield PARTITION_COUNT, count
            yield TOPIC_BY_LOG + (first + count - 1).to_bytes(4) + name, 1
    elif key.startswith(GROUP_SETTINGS):
        yield CONFIGURED_GROUPS, 1
    elif key.startswith(_TRANSACTIONS):
        if value[_STATUS_BYTE] == _ONGOING:
            yield OPEN_TRANSACTIONS + key[2:], 1
    else:
        end = 6 + int.from_bytes(key[4:6])
        group_id, rest = key[6:end], key[end:]
        if key.startswith(_OFFSETS):
            yield GROUPS_BY_TOPIC + rest[2:-4] + b"\0" + group_id, 1
        else:
            for topic_id in [rest[:TOPIC_ID_SIZE]] if key.startswith(_SHARE_STATES) else _assigned(key, value):
                yield SHARE_GROUPS + topic_id + group_id, 1


def _assigned(key: bytes, value: bytes) -> list[bytes]:
    """Return the ids of the topics that were assigned to the members of a share group."""
    from kafkalite.formats.codec.internal_records import decode  # noqa: PLC0415  (rarely used)

    return [topic.topic_id for topic in getattr(decode(key[1], key[2:], value), "initialized_topics", ())]


def _first_due(transaction: lmdb.Transaction, queue: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield the row of a queue in `QUEUES_BY_DUE`, unless the queue is empty."""
    for suffix in islice(keys(transaction, SCHEDULED_ROWS[:2] + queue), 1):
        name, topic_id = queue[1 : -1 - TOPIC_ID_SIZE], queue[-TOPIC_ID_SIZE:]
        topic = index.get(transaction, TOPICS + name)
        exists = topic is not None and msgpack.unpackb(topic)["id"] == topic_id
        yield QUEUES_BY_DUE + (suffix[:8] if exists else bytes(8)) + queue, 1
