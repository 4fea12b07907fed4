"""Deleting a key: one commit replaces each batch that has the key by a copy without its records.

The same commit deletes the key's scheduled records and automatic dead letters (`key_search`), and appends a tombstone
to a compacted topic. The key index follows the copies (`key_index.remove_dropped`), on followers too. The old bytes
stay until their segment is freed.

The copies are made, and the scheduled records searched, without a lock, so that no append waits for that. The commit
holds CLEANER: otherwise a merge in progress would bring the records back. If the cleaner has replaced one of the
batches meanwhile, the copies are made again, and after a few attempts under that lock.

Records that the key gets meanwhile are included under WRITE. Only a published batch may be copied. So an unpublished
one makes the commit empty, and it is tried again after a flush.
"""

import contextlib
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from kafkalite.backend.operation import Append, Priority
from kafkalite.backend.scheduled import Scheduled
from kafkalite.backend.topic_state import TRANSACTIONS_ADVICE, TopicState
from kafkalite.errors import CorruptRecordError, RecordTooLargeError, StoreBusyError, TopicSettingsError
from kafkalite.formats.records import batch, compression, native
from kafkalite.formats.records.envelope import DELETE_HORIZON, LOG_APPEND_TIME
from kafkalite.storage import delayed
from kafkalite.storage.cleaner import key_search, merging, published
from kafkalite.storage.cleaner.compaction import COPY_BYTES, RetainedBatch, compacted, size_of
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import index, key_index
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.operations import Copy, Relocation
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

UNLOCKED_ATTEMPTS: Final = 3
"""How often the copies are made without CLEANER, before they may be made under it."""


class _KeyBatches(NamedTuple):
    """The batches of one log that have the key."""

    topic: TopicState
    """The key's own topic, or a dead letter topic."""
    log_id: int
    batches: Sequence[tuple[BatchRow, list[int]]]
    """Each batch, with the offsets of the key's records in it."""
    remembered: set[int]
    """The base offsets of the last batches of the log's producers, which must stay separate batches."""


def delete_key(engine: Engine, topic: TopicState, key: bytes, charge: Callable[[int], None] | None = None) -> int:
    """Delete all records of a key, in all partitions; return their number. `charge` gets the bytes of the copies.

    The server passes `charge` to count these bytes against the client's producer quota.
    """
    deletion = _Deletion(engine, topic, key)
    attempt = 0
    while deletion.count is None:
        attempt += 1
        # A batch that the cleaner has just moved looks damaged. Real damage is raised by the attempt under CLEANER.
        with contextlib.suppress(CorruptRecordError):
            deletion.prepare()
        commit = partial(deletion.commit, may_prepare=attempt >= UNLOCKED_ATTEMPTS)
        # This calls `commit` under CLEANER. If the store is full, it cleans and calls it again.
        cleaner_of(engine).replace_batches(engine, commit, deletion.size)

    if charge:
        charge(deletion.size)
    return deletion.count


class _Deletion:
    """The deletion of one key, across its attempts."""

    def __init__(self, engine: Engine, topic: TopicState, key: bytes) -> None:
        self._engine = engine
        self._topic = topic
        self._key = key
        self._search = key_search.search_of(engine)
        self._max_bytes = engine.settings()["max_commit_bytes"]

        self._copies: list[Copy] = []
        self.size = 0
        """The bytes of the copies."""
        self._offsets: dict[int, list[int]] = {}
        """By log, the offsets of the records that the copies lack."""
        self._scheduled_keys: set[bytes] = set()
        """The keys that this key's scheduled records have in the delayed log, before the offset `_searched_end`."""
        self._searched_end = 0
        self._is_prepared = False

        self._copies_to_commit: list[Copy] = []
        """The list that the commit reads its copies from. `_decide` changes it in place."""
        self.count: int | None = None
        """How many records the commit deletes; None if it has to be tried again."""

    def prepare(self) -> None:
        """Make all copies again, and continue the search for scheduled records."""
        self._is_prepared = False
        self._copies = []
        self._offsets = {}
        self.size = 0

        self._search_published_scheduled()
        self._copy_new_batches()
        self._is_prepared = True

    def _copy_new_batches(self) -> None:
        """Make copies of the key's batches that have none yet."""
        self._search.update_letters(self._engine)
        logs = self._engine.read(self._find_uncopied)
        self._engine.flush()  # After the search, so that all batches that it has found are published.
        self._make_copies(logs)

    def _is_current(self, snapshot: Snapshot) -> bool:
        """Return whether the index still has all batches that the copies replace."""
        for copy in self._copies:
            for row in copy.replaced:
                if index.batch_at(snapshot.lmdb_transaction, copy.log_id, row.last_offset) != row:
                    return False
        return True

    def commit(self, *, may_prepare: bool) -> None:
        """Commit the deletion and set `count`. The caller holds CLEANER.

        Outdated copies are made again if `may_prepare` is set. Otherwise nothing is committed, and `count` is None.
        """
        self.count = None
        has_current_copies = self._is_prepared and self._engine.read(self._is_current)
        if not has_current_copies:
            if not may_prepare:
                return
            self.prepare()
        self._search_published_scheduled()

        deadline = Deadline(DEFAULT_TIMEOUT)
        while self.count is None:
            if deadline.passed():
                raise StoreBusyError(
                    f"key {self._key!r} of topic {self._topic.name!r} kept getting new records, and nothing was "
                    "deleted: stop writing to it, then try again"
                )
            self._copy_new_batches()
            relocation = Relocation(self._copies_to_commit, Priority.BOOKKEEPING, self._decide)
            relocation.deleted_offsets = self._offsets  # `_decide` completes them in place.
            self._engine.commit(relocation)

    def _find_uncopied(self, snapshot: Snapshot) -> list[_KeyBatches]:
        """Return the key's batches that have no copy yet, for each log that has any."""
        # Another process may have deleted the topic, or switched off its key index. Both raise here.
        snapshot.refresh(self._topic)
        if not self._topic.settings["key_index"]:
            raise TopicSettingsError(
                f"topic {self._topic.name!r} has no key index: topic.alter(key_index=True) builds it. If it has "
                f"transactions of Kafka clients, {TRANSACTIONS_ADVICE}"
            )

        logs = []
        for log_id in self._topic.log_ids:
            start = snapshot.log_start_offset(log_id)
            if log_id in self._offsets:
                start = max(start, self._offsets[log_id][-1] + 1)
            batches = snapshot.batches_at(log_id, snapshot.key_history(log_id, self._key, start, index.OFFSET_MAX))
            if batches:
                remembered = index.remembered_batches(snapshot.lmdb_transaction, log_id)
                logs.append(_KeyBatches(self._topic, log_id, batches, remembered))

        for log_id in self._search.letter_logs(self._engine, snapshot, self._topic.name.encode()):
            letter_topic = snapshot.topic_of_log(log_id)
            if letter_topic is None or self._topic.has_log(log_id):
                continue
            batches = self._uncopied_letters(snapshot, log_id, letter_topic.name)
            if batches:
                remembered = index.remembered_batches(snapshot.lmdb_transaction, log_id)
                logs.append(_KeyBatches(letter_topic, log_id, batches, remembered))
        return logs

    def _uncopied_letters(self, snapshot: Snapshot, log_id: int, log_name: str) -> list[tuple[BatchRow, list[int]]]:
        """Return a log's batches that have dead letters of the key and no copy yet, with the offsets of the letters."""
        topic_key = (self._topic.name.encode(), self._key)
        start = self._offsets[log_id][-1] + 1 if log_id in self._offsets else 0

        batches = []
        for row in self._search.batches(snapshot, log_id, topic_key, start):
            letters = key_search.records_in(self._engine, log_id, row, log_name)
            offsets = [offset for letter_key, offset in letters if letter_key == topic_key and offset >= start]
            if offsets:
                batches.append((row, offsets))
        return batches

    def _search_published_scheduled(self) -> None:
        """Search the published part of the delayed log, unless the topic has nothing in it."""
        # The end is read before the count, so that a record that is scheduled in between is not skipped.
        end = self._engine.read(Snapshot.high_watermark, DELAYED_LOG)
        if delayed.count(self._engine, self._topic):
            self._search.update(self._engine, DELAYED_LOG)
            self._search_scheduled(self._engine.read(self._unsearched_scheduled))
        self._searched_end = end

    def _unsearched_scheduled(self, snapshot: Snapshot) -> list[BatchRow]:
        """Return the batches of the delayed log that may have scheduled records of the key, and were not searched."""
        topic_key = (delayed.queue_of(self._topic), self._key)
        return self._search.batches(snapshot, DELAYED_LOG, topic_key, self._searched_end)

    def _search_scheduled(self, rows: Iterable[BatchRow]) -> None:
        """Collect the key's scheduled records in these batches of the delayed log."""
        # The delayed log has the scheduled records of all topics. `queue` is the prefix of this topic's keys there.
        queue = delayed.queue_of(self._topic)
        for row in rows:
            _, columns = batch.decode(published.read(self._engine, DELAYED_LOG, row))
            for delayed_key, value in zip(columns.keys, columns.values, strict=True):
                if not delayed_key or not value:
                    continue
                may_match = self._key in value and delayed_key.startswith(queue)  # This is cheaper than decoding.
                if may_match and Scheduled.decode(value).key == self._key:
                    self._scheduled_keys.add(delayed_key)
            self._searched_end = row.last_offset + 1

    def _make_copies(self, logs: Iterable[_KeyBatches]) -> None:
        """Make the copies of published batches. Raises `RecordTooLargeError` if they do not fit into one commit."""
        for topic, log_id, batches, remembered in logs:
            max_bytes = merging.max_bytes(topic)
            if not max_bytes:  # The topic's batches are not merged, so use the limit of compaction.
                max_bytes = min(COPY_BYTES, topic.settings["max_message_bytes"])

            dropped_by_row: dict[BatchRow, set[int]] = {}
            retained_batches = (
                self._without_key(log_id, row, set(offsets), remembered, dropped_by_row) for row, offsets in batches
            )
            for copy in compacted(log_id, retained_batches, max_bytes, has_index=True):
                # With the key index entries to delete, the commit need not decode the batches.
                dropped_offsets = {offset for row in copy.replaced for offset in dropped_by_row.pop(row)}
                dropped = {key_index.row_key(log_id, self._key): dropped_offsets} if dropped_offsets else {}
                self._copies.append(copy._replace(dropped=dropped))
                self.size += copy.batch.size
                if self.size > self._max_bytes:
                    raise RecordTooLargeError(
                        f"deleting key {self._key!r} of topic {self._topic.name!r} rewrites more than the store's "
                        f"max_commit_bytes={self._max_bytes}, and nothing was deleted: increase that with store.alter()"
                    )
            for _, offsets in batches:
                self._offsets.setdefault(log_id, []).extend(offsets)

    def _without_key(
        self, log_id: int, row: BatchRow, offsets: set[int], remembered: set[int], dropped: dict[BatchRow, set[int]]
    ) -> RetainedBatch:
        """Read a batch, and return the part of it that remains. Put the offsets of the other part into `dropped`.

        `offsets` are those of the key's records.
        """
        envelope, columns = batch.decode(published.read(self._engine, log_id, row))
        if self._topic.has_log(log_id):
            # This also drops the key's records before the log start offset.
            numbers = [number for number, key in enumerate(columns.keys) if key != self._key]
        else:
            # A dead letter from another topic may have the same key.
            numbers = [number for number, offset in enumerate(columns.offsets) if offset not in offsets]
        other_records = native.pick(columns, numbers)
        dropped[row] = set(columns.offsets).difference(other_records.offsets)

        # Remaining tombstones keep the time at which compaction may remove them, which is stored as the base timestamp.
        horizon_ms = None
        if envelope.attributes & DELETE_HORIZON and None in other_records.values:
            horizon_ms = envelope.base_timestamp
        return RetainedBatch(
            row,
            envelope,
            other_records,
            is_changed=True,
            horizon_ms=horizon_ms,
            is_separate=envelope.base_offset in remembered,
            size=size_of(other_records),
        )

    def _decide(self, snapshot: Snapshot) -> list[Append]:
        """Complete the copies, set `count`, and return the other appends of the commit. This runs under WRITE.

        If the key has an unpublished batch, the commit is empty, and `count` is None.
        """
        logs = self._find_uncopied(snapshot)
        self._copies_to_commit.clear()
        self.count = None
        for log in logs:
            last_row, _ = log.batches[-1]
            if not snapshot.is_published(last_row):
                return []
        self._make_copies(logs)

        self._search_scheduled(self._unsearched_scheduled(snapshot))
        # A null value cancels a scheduled record. One that was delivered or canceled already has no state.
        cancellations = [(key, None) for key in sorted(self._scheduled_keys) if snapshot.state(DELAYED_LOG, key)]
        appends = delayed.appends_of(cancellations)

        topic = self._topic
        if topic.is_compacted:
            attributes = LOG_APPEND_TIME if topic.settings["message_timestamp_type"] == "LogAppendTime" else 0
            tombstone = native.encode_one(None, self._key, clock.now_ms(), None, attributes, compression.NONE)
            appends += [Append(log_id, tombstone, topic) for log_id in self._offsets if topic.has_log(log_id)]

        self._copies_to_commit.extend(self._copies)
        self.count = len(cancellations)
        for log_id, offsets in self._offsets.items():
            start = snapshot.log_start_offset(log_id)  # It may have risen since the copies were made.
            self.count += sum(1 for offset in offsets if offset >= start)
        return appends
