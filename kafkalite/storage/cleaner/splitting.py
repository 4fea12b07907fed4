"""Splitting: replaces each large batch of a log with a key index by small copies, in one commit.

A lookup by key reads its record's whole batch. Commits store small batches in such a log (`storage.prepared`), so
large ones are those from before it had its key index, and those that a repartition or a compaction has written.
`LogTotals.large_from` says where they begin. These batches stay as they are:

- those in Kafka's format, which a fetch sends without converting them;
- the last batches of each producer, from which the index knows what it has sent;
- damaged ones.

Splitting runs under CLEANER.
"""

from collections.abc import Callable, Collection, Iterator

import lmdb

from kafkalite.backend.operation import Priority
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import MAGIC_NATIVE, parse
from kafkalite.formats.records.split import may_be_large, split_for_lookups
from kafkalite.runtime.noop import never
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.operations import Copy, Relocation


def is_due(transaction: lmdb.Transaction, log_id: int, topic: TopicState) -> bool:
    """Return whether a log may have batches to split."""
    if not topic.settings["key_index"] or not topic.settings["merge_batches"]:
        return False
    return ledger.totals(transaction, log_id).large_from < ledger.NEVER


def split(engine: Engine, log_id: int, topic: TopicState, should_stop: Callable[[], bool] = never) -> bool:
    """Split a log's large batches, until `should_stop()` or until space is short. Return whether it has stopped."""
    with engine.reading, engine.snapshot() as transaction:
        if not is_due(transaction, log_id, topic) or ledger.owner(transaction, log_id) is None:
            return False
        first_offset = ledger.totals(transaction, log_id).large_from
        remembered = index.remembered_batches(transaction, log_id)

    large_from = ledger.NEVER
    is_stopped = False
    for base_offset, row in _large_batches(engine, log_id, first_offset):
        if copies := _copies_of(engine, log_id, row, remembered):
            # The copies take space before their batch's segment is freed, which must not make appends fail.
            needed_bytes = sum(copy.batch.size for copy in copies) + engine.space.segment_limit()
            if engine.space.room(Priority.APPEND) < needed_bytes:
                large_from = base_offset
                break
            engine.commit(Relocation(copies, Priority.BOOKKEEPING), waits=False)

        is_stopped = should_stop()
        if is_stopped:
            large_from = row.last_offset + 1
            break

    def save_progress(transaction: lmdb.Transaction) -> None:
        ledger.set_totals(transaction, log_id, large_from=large_from)
        # Marking the log as changed makes the cleaner compute again when it is due.
        index.put_rows(transaction, ledger.mark(transaction, log_id))

    if large_from != first_offset:
        engine.write_index(save_progress)
    return is_stopped


def _large_batches(engine: Engine, log_id: int, base_offset: int) -> Iterator[tuple[int, BatchRow]]:
    """Yield the batches that may be large from a base offset on, each with a lower bound of its own base offset."""
    for row in published.forward(engine, log_id, base_offset):
        if may_be_large(row.last_offset + 1 - base_offset, row.length):
            yield base_offset, row
        base_offset = row.last_offset + 1


def _copies_of(engine: Engine, log_id: int, row: BatchRow, remembered: Collection[int]) -> list[Copy]:
    """Return the copies that split a batch, or none if it stays as it is."""
    try:
        view = published.read(engine, log_id, row)
        envelope = parse(view)
        if envelope.magic != MAGIC_NATIVE or envelope.is_transactional or envelope.base_offset in remembered:
            return []
        if not may_be_large(envelope.count, row.length):
            return []  # Most of its offsets have no records.
        _, columns = batch.decode(view)
    except CorruptRecordError:
        return []

    copies = []
    base_offset = envelope.base_offset
    for part in split_for_lookups(envelope, columns):
        last_offset = base_offset + part.last_offset_delta
        replaced = [row] if last_offset == row.last_offset else []
        copies.append(Copy(log_id, part, base_offset, envelope.leader_epoch, replaced, dropped={}))
        base_offset = last_offset + 1
    return copies
