"""Rows of the key index (`storage.index.key_index`): built for a topic that has records already.

The cleaner continues meanwhile, and may replace batches by copies. So the rows for a chunk of batches are written only
if those have not changed, and a copy updates the rows that exist. The lock INDEXING keeps the cleaner from deleting the
new rows as those of a topic without a key index.
"""

import contextlib
from collections.abc import Callable
from itertools import islice, product

import lmdb

from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import StoreBusyError, StoreFullError
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.runtime.log import log
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import checkpoint, index, ledger
from kafkalite.storage.index.key_index import TABLES, KeyIndexBuilder, count_offsets
from kafkalite.system.locks import INDEXING, TaskLock


def build(engine: Engine, topic: TopicState, switch_on: Callable[[Callable[[lmdb.Transaction], None]], None]) -> None:
    """Write a topic's rows, a few milliseconds at a time, while other processes append.

    `switch_on` must change the topic's setting, and call its argument in the same transaction: that writes the rows of
    the last records. A key in a partition that it does not belong to is indexed there, with a warning.
    """
    with TaskLock(engine.current_location().file, INDEXING, timeout=DEFAULT_TIMEOUT):
        if engine.current(topic).settings["key_index"]:
            return  # Another process built the index before this one got the lock.

        # If the topic had a key index before, the cleaner may not have deleted its rows yet.
        for table, log_id in product(TABLES, topic.log_ids):
            _delete_rows(engine, ledger.key_of(table, log_id))

        builder = KeyIndexBuilder(engine.journal, topic.log_ids, KeyPartitions(topic.partition_count))
        while builder.index_chunk(engine.index, engine.write_index):
            pass
        switch_on(builder.finish)

    if builder.misplaced_partition is not None:
        log().warning(
            f"topic {topic.name!r} has keys in partition {builder.misplaced_partition} that belong in another one, so "
            "lookups miss those records unless they pass partition=. Partitions were added, or a producer chose them "
            "differently. Use kafkalite.repartition() to move each key to its partition, and set "
            "partitioner=murmur2_random in librdkafka clients"
        )

    # Recovery from an earlier checkpoint would have to build these rows again. The topic has its key index now, so a
    # full or busy store must not fail the call.
    with contextlib.suppress(StoreFullError, StoreBusyError):
        record_count = engine.read_index(count_offsets, topic.log_ids)
        engine.write_index(checkpoint.add_work, record_count)
    engine.checkpoint_later()


def _delete_rows(engine: Engine, prefix: bytes) -> None:
    """Delete all rows with a key prefix, in small transactions."""
    while True:
        rows = list(islice(published.table(engine, prefix), published.ROWS_PER_CHUNK))
        if not rows:
            return
        engine.write_index(index.put_rows, [(key, None) for key, _ in rows])
