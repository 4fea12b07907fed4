"""The catalog: topics, their logs and settings, and the store's settings, as records of log 0.

`__cluster_metadata` is a log like any other. Its records are keyed facts: the last record of a key wins, and a null
value removes the fact. Keys and values are msgpack:

    key                   value
    ["topic", name]       {"id": bin 16, "logs": [[first log id, count], …], "settings": {…}, "created_ms": int};
                          "unchosen": true as well until a caller has chosen a number of partitions;
                          "grown": the end offsets of its partitions whenever more were added to a non-empty topic;
                          "added_start": the first offset of added partitions, if a repartition has removed some;
                          "settings" has only those that were set explicitly
    ["group", digest]     [group id, {setting: value, …}]: a group's configuration (`group_config`)
    ["store"]             {setting: value, …}: all settings that were set explicitly
    ["next_log"]          the first unused log id: ids are never used again
    ["log_start", id]     [log start offset, maximum timestamp before it]: records before it were removed
    ["user", name]        {mechanism: [salt, stored key, server key, iterations], …}: a user's credentials (`users`)
    ["user_id", name]     a number that distinguishes the user from deleted ones of the same name (`users`)
    ["acl", digest]       an access control list's entry (`acls`); ["restricted"] is set with the first entry
    ["quota", digest]     how many bytes a second a user or a client id may send and receive (`quotas`)
    ["keeps_failures"]    true: the retention of dead letters and failed tasks is the user's choice (`old_defaults`)
    ["purge"]             a segment number: replicas erase the removed records before it (`cleaner.purge`)
    ["lost", id]          [[first offset, end offset], …]: lost to damage, and discarded by a repair (`salvage`)

`rows` turns a batch of facts into rows of the index, the same way at a commit and at a rebuild. Each partition is a
log. Its log id is found by counting through the topic's log ranges. So it takes one record to create a topic with
100,000 partitions, or to add as many. New partitions always come last, so a partition keeps its log.

In the index, the first byte of a row's key names its table.
"""

import struct
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import lmdb
import msgpack

from kafkalite import config
from kafkalite.backend.operation import Append
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import CorruptRecordError, UnknownTopicError
from kafkalite.formats.addresses import CATALOG_LOG as CATALOG_LOG  # noqa: PLC0414  (re-exported)
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import MAX_BATCH_RECORDS, SealedBatch
from kafkalite.formats.records.native import Columns
from kafkalite.storage.index import index
from kafkalite.system import clock, disk

FIRST_USER_LOG: Final = 16
MAX_GROWN: Final = 32
"""A topic remembers its end offsets for this many of the most recent partition increases."""
LOG_ID_LIMIT: Final = 2**32
NO_VERSION: Final = -1
"""A version that the catalog never has. A `TopicState` with it is read again before it is used."""
KEEPS_FAILURES: Final = ("keeps_failures",)

Fact = tuple[tuple[Any, ...], Any]
"""A record of log 0 before it is packed: its key and its value."""


def topic_fact(
    name: str,
    log_ranges: list[list[int]],
    settings: Mapping[str, Any],
    topic: TopicState | None = None,
    *,
    is_unchosen: bool = False,
    grown: Sequence[Sequence[int]] = (),
    added_start: int = 0,
) -> Fact:
    """Return the record that creates a topic, or changes `topic`. Raises `ConfigError` for contradictory settings.

    The keyword arguments are the optional fields of a topic's fact, which the module's docstring lists.
    """
    config.check_topic(settings)

    if topic is None:
        topic_id = disk.random_bytes(16)
        created_ms = clock.now_ms()
    else:
        topic_id = topic.topic_id
        created_ms = topic.created_ms

    value = {"id": topic_id, "logs": log_ranges, "settings": dict(settings), "created_ms": created_ms}
    if is_unchosen:
        value["unchosen"] = True
    if grown:
        value["grown"] = grown
    if added_start:
        value["added_start"] = added_start
    return ("topic", name), value


def start_fact(log_id: int, start: int, max_timestamp: int = index.NO_TIMESTAMP) -> Fact:
    """Return the record that removes a log's records before offset `start`.

    `max_timestamp` becomes the log's maximum timestamp while it has no batch. Removals leave it at its default.
    """
    return ("log_start", log_id), [start, max_timestamp]


def only_trims(rows: Iterable[tuple[bytes, bytes | None]]) -> bool:
    """Return whether these rows of log 0 only set log start offsets. That does not change the catalog's version."""
    return all(key[:1] == index.LOGS for key, _ in rows)


def extended(log_ranges: Sequence[Sequence[int]], first: int, count: int) -> list[list[int]]:
    """Return log ranges with `count` more logs at the end, joined to the last one where the ids are consecutive."""
    new_log_ranges = [list(log_range) for log_range in log_ranges]
    last_start, last_count = new_log_ranges[-1]
    if last_start + last_count == first:
        new_log_ranges[-1] = [last_start, last_count + count]
    else:
        new_log_ranges.append([first, count])
    return new_log_ranges


def batch_of(facts: Sequence[Fact]) -> SealedBatch:
    """Return facts as a batch of log 0; a value of None removes the fact."""
    values = [None if value is None else msgpack.packb(value) for _, value in facts]
    keys = [msgpack.packb(key) for key, _ in facts]
    return native.encode(values, keys=keys, base_timestamp=clock.now_ms())


def appends_of(facts: Sequence[Fact]) -> list[Append]:
    """Return the appends that record these facts: none without facts, and several if they do not fit one batch."""
    appends = []
    for start in range(0, len(facts), MAX_BATCH_RECORDS):
        batch = batch_of(facts[start : start + MAX_BATCH_RECORDS])
        appends.append(Append(CATALOG_LOG, batch))
    return appends


def rows(columns: Columns) -> list[tuple[bytes, bytes | None]]:
    """Return the rows of the index that a batch of log 0 sets, or removes where the value is None.

    Raises `CorruptRecordError` for a record that is not a fact.
    """
    facts = [(key, value) for key, value in zip(columns.keys, columns.values, strict=True) if key]
    try:
        return [_row_of_fact(msgpack.unpackb(key), value) for key, value in facts]
    except (ValueError, TypeError, struct.error, msgpack.exceptions.UnpackException) as error:
        raise CorruptRecordError(
            f"log 0 has a record that is not a catalog fact, in the batch at offset {columns.offsets[0]}: {error}"
        ) from error


def _row_of_fact(key: Sequence[Any], value: bytes | None) -> tuple[bytes, bytes | None]:
    """Return the index's row for a fact, given its unpacked key and its packed value."""
    match key:
        case ["topic", str(name)]:
            return index.topic_key(name), value
        case [("store" | "next_log") as fact]:
            return index.CATALOG + fact.encode(), value
        case ["log_start", int(log_id)]:
            start = 0
            max_timestamp = index.NO_TIMESTAMP
            if value:
                start, max_timestamp = msgpack.unpackb(value)
            # The row's second field is the log's end offset if no batch is left.
            return index.LOG_KEY.pack(index.LOG, log_id), index.LOG_ROW.pack(start, start, max_timestamp)

    # All other facts keep their packed key, including those of later versions, which this one can ignore.
    return index.CATALOG + msgpack.packb(key), value


def record_of(key: bytes, value: bytes) -> tuple[bytes, bytes]:
    """Return the record of log 0, key and value, that sets a row of the index: the inverse of `rows`."""
    table = key[:1]
    name = key[1:]
    if table == index.TOPICS:
        return msgpack.packb(("topic", name.decode())), value

    if table == index.LOGS:
        start, _, max_timestamp = index.LOG_ROW.unpack(value)
        _, log_id = index.LOG_KEY.unpack(key)
        fact_key, fact_value = start_fact(log_id, start, max_timestamp)
        return msgpack.packb(fact_key), msgpack.packb(fact_value)

    # The rows of "store" and "next_log" have an ASCII name. A packed key begins with a byte outside ASCII.
    if name[:1].isascii():
        return msgpack.packb((name.decode(),)), value
    return name, value


def read_topic(transaction: lmdb.Transaction, name: str, catalog_version: int) -> TopicState | None:
    """Return a topic's state, marked as valid for `catalog_version`; None if there is no such topic."""
    row = index.get(transaction, index.topic_key(name))
    if row is None:
        return None
    return TopicState(name, msgpack.unpackb(row), catalog_version)


def has_fact(transaction: lmdb.Transaction, key: Sequence[Any]) -> bool:
    """Return whether the catalog has a fact with this key."""
    row_key, _ = _row_of_fact(key, None)
    return index.get(transaction, row_key) is not None


def topic_names(transaction: lmdb.Transaction, first: str = "", limit: int | None = None) -> list[str]:
    """Return at most `limit` names of topics, in order from `first` on."""
    topic_rows = islice(index.rows(transaction, index.TOPICS, index.topic_key(first)), limit)
    return [key[1:].decode() for key, _ in topic_rows]


def topics_in(columns: Columns) -> list[TopicState]:
    """Return the topics that a batch of log 0 creates or changes. Raises `CorruptRecordError`."""
    topics = []
    for key, value in rows(columns):
        if key.startswith(index.TOPICS) and value is not None:
            name = key[1:].decode()
            topics.append(TopicState(name, msgpack.unpackb(value), catalog_version=0))
    return topics


def revalidate(transaction: lmdb.Transaction, topic: TopicState, catalog_version: int) -> None:
    """Update a topic's state to `catalog_version`; raises `UnknownTopicError` if the topic was deleted.

    With `NO_VERSION`, the state is updated too, but its next user reads it again.
    """
    row = index.get(transaction, index.topic_key(topic.name))
    value = None if row is None else msgpack.unpackb(row)
    if value is None:
        raise UnknownTopicError(f"topic {topic.name!r} was deleted")
    if value["id"] != topic.topic_id:
        raise UnknownTopicError(f"topic {topic.name!r} was deleted and recreated: get it again with store.topic()")

    # The version is set last, because a state with the current version counts as up to date.
    topic.update(value)
    topic.catalog_version = catalog_version
