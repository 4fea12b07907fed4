"""Finds a key's scheduled records and automatic dead letters, which no key index lists.

The copies of late records in the topics `NAME.late` count as such letters.

Each process keeps a *key list* of the delayed log and of each automatic dead letter topic: a hash and an offset for
each record, 16 bytes in memory. The first search reads the whole log, and a later one only what was appended since. So
deleting many keys reads each log once, and an append costs nothing extra.

A key list only narrows the search: hashes can collide, and a listed record may have been removed.
"""

import weakref
from collections.abc import Iterator
from itertools import takewhile
from struct import Struct
from typing import Final

from kafkalite.backend.scheduled import SUFFIX, Scheduled
from kafkalite.formats.records import batch, dead_letter
from kafkalite.formats.records.envelope import CONTROL, TRANSACTIONAL
from kafkalite.storage import delayed
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.changes import Changes
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.index import BatchRow, Positions
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.snapshot import Snapshot

_BUCKETS: Final = 1 << 16
_ENTRY: Final = Struct("qq")
"""The hash of a `TopicKey`, and an offset."""

TopicKey = tuple[bytes, bytes | None]
"""The topic that a record belongs to, and its key. A scheduled record has the topic's queue, a dead letter its name."""

_searches: Final["weakref.WeakKeyDictionary[Engine, KeySearch]"] = weakref.WeakKeyDictionary()


def search_of(engine: Engine) -> "KeySearch":
    """Return the engine's search."""
    return _searches.setdefault(engine, KeySearch())


class KeySearch:
    """The key lists of one engine. Threads may share it."""

    def __init__(self) -> None:
        self._lists: dict[int, _KeyList] = {}
        """By log."""
        self._letter_topics: tuple[int, list[str]] = (0, [])
        """The arguments for the next `Snapshot.topics_since`."""
        self._letter_logs: dict[bytes, set[int]] = {}
        """The logs with listed dead letters, by the topic that these have come from."""
        self._letters_listed_at: Positions | None = None
        """All dead letters that were published at these positions are listed."""

    def letter_logs(self, engine: Engine, snapshot: Snapshot, topic_name: bytes) -> list[int]:
        """Return the logs that may have dead letters from a topic, published or not."""
        with_unpublished = snapshot.positions._replace(published=snapshot.positions.tail)
        changed_logs = self._changed_letter_logs(engine, snapshot, with_unpublished)
        return sorted(changed_logs.union(self._letter_logs.get(topic_name, ())))

    def update_letters(self, engine: Engine) -> None:
        """Add the new dead letters to their key lists. Raises `CorruptRecordError`."""

        def find_changes(snapshot: Snapshot) -> tuple[Positions, set[int]]:
            return snapshot.positions, self._changed_letter_logs(engine, snapshot, snapshot.positions)

        positions, changed_logs = engine.read(find_changes)
        for log_id in changed_logs:
            self.update(engine, log_id)
        self._letters_listed_at = positions

    def _changed_letter_logs(self, engine: Engine, snapshot: Snapshot, now: Positions) -> set[int]:
        """Return the logs of automatic dead letter topics that may have changed since they were listed."""
        # These topics outlive their groups, so only their names identify them.
        changed_logs = Changes(engine, self._letters_listed_at).peek(now, len(self._lists))
        if changed_logs is not None:
            topics = {log_id: snapshot.topic_of_log(log_id) for log_id in changed_logs if log_id >= FIRST_USER_LOG}
            return {log_id for log_id, topic in topics.items() if topic and dead_letter.is_automatic(topic.name)}

        next_log_id, names = snapshot.topics_since(*self._letter_topics)
        names = [name for name in names if dead_letter.is_automatic(name)]
        self._letter_topics = next_log_id, names
        log_ids = {log_id for topic in map(snapshot.topic, names) if topic for log_id in topic.log_ids}
        for deleted_log_id in self._lists.copy().keys() - log_ids - {DELAYED_LOG}:
            self._lists.pop(deleted_log_id, None)
        return log_ids

    def update(self, engine: Engine, log_id: int) -> None:
        """Add a log's new published records to its key list. Raises `CorruptRecordError`."""
        ((start, end),) = engine.read(lambda snapshot: list(snapshot.bounds([log_id])))
        key_list = self._lists.get(log_id)
        if key_list is None or key_list.is_mostly_before(start):
            key_list = _KeyList(start)
            self._lists[log_id] = key_list

        topic = None if log_id == DELAYED_LOG else engine.read(Snapshot.topic_of_log, log_id)
        log_name = topic.name if topic else ""

        # Beyond `end`, a batch that is published during the scan could be skipped.
        for row in takewhile(lambda row: row.last_offset < end, published.forward(engine, log_id, key_list.end)):
            for topic_key, offset in records_in(engine, log_id, row, log_name):
                key_list.add(topic_key, offset)
                if log_id != DELAYED_LOG:
                    topic_name, _ = topic_key
                    self._letter_logs.setdefault(topic_name, set()).add(log_id)
            key_list.end = row.last_offset + 1

    def batches(self, snapshot: Snapshot, log_id: int, topic_key: TopicKey, start: int) -> list[BatchRow]:
        """Return the batches from offset `start` on that may have a key. That includes all since the last update."""
        start = max(start, snapshot.log_start_offset(log_id))
        key_list = self._lists.get(log_id) or _KeyList(start)
        # The end is read before the offsets, because another thread may be adding to the list.
        unlisted_start = max(start, key_list.end)

        rows = set(snapshot.batches(log_id, unlisted_start))
        for offset in key_list.offsets(topic_key):
            if offset >= start and (row := index.batch_at(snapshot.lmdb_transaction, log_id, offset)):
                rows.add(row)
        return sorted(rows, key=lambda row: row.last_offset)


class _KeyList:
    """The offsets of a log's records from `start` to `end`, by key.

    It needs no lock: if two threads add the same records, these are merely listed twice.
    """

    def __init__(self, start: int) -> None:
        self.start = start
        self.end = start
        self._buckets: dict[int, bytearray] = {}

    def is_mostly_before(self, offset: int) -> bool:
        return offset - self.start > self.end - offset

    def add(self, topic_key: TopicKey, offset: int) -> None:
        key_hash = hash(topic_key)
        bucket = self._buckets.setdefault(key_hash % _BUCKETS, bytearray())
        bucket.extend(_ENTRY.pack(key_hash, offset))

    def offsets(self, topic_key: TopicKey) -> list[int]:
        key_hash = hash(topic_key)
        bucket = bytes(self._buckets.get(key_hash % _BUCKETS, b""))
        return [offset for entry_hash, offset in _ENTRY.iter_unpack(bucket) if entry_hash == key_hash]


def records_in(engine: Engine, log_id: int, row: BatchRow, log_name: str) -> Iterator[tuple[TopicKey, int]]:
    """Yield a batch's scheduled records or dead letters that have a key, each with its offset.

    A letter that has failed again, in a group of a dead letter topic, is yielded for each topic that it has come from.
    `log_name` is the name of the log's topic. An application may have its own topic that ends in `.late`, so only the
    marked copies count there.
    """
    needs_mark = log_name.endswith(dead_letter.LATE_SUFFIX)
    envelope, columns = batch.decode(published.read(engine, log_id, row))
    if envelope.attributes & (TRANSACTIONAL | CONTROL):
        # Only a Kafka client writes such a batch, so it has no automatic dead letters.
        return

    for offset, key, value, headers in zip(columns.offsets, columns.keys, columns.values, columns.headers, strict=True):
        if key is None or (needs_mark and not dead_letter.is_late_copy(headers)):
            continue
        if log_id != DELAYED_LOG:
            for topic_name in dead_letter.source_topics(headers):
                yield (topic_name, key), offset
        elif value and key.startswith(delayed.SCHEDULED):
            record_key = Scheduled.decode(value).key
            if record_key is not None:
                queue = key[: -SUFFIX.size]
                yield (queue, record_key), offset
