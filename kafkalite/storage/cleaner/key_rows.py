"""Rows of the key index (`storage.index.key_index`): built for a topic that has records already, deleted when stale.

Both happen under the CLEANER lock. So no batch moves while it is read, and no cleaner deletes the rows of an unfinished
index.
"""

from collections.abc import Callable

import lmdb

from kafkalite.common.topic_state import TopicState
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.key_index import KeyIndexBuilder
from kafkalite.storage.index.stale_rows import StaleRows
from kafkalite.system.locks import CleanerLock


def build(
    engine: Engine,
    topic: TopicState,
    partition_of: Callable[[bytes], int],
    switch_on: Callable[[Callable[[lmdb.Transaction], None]], None],
) -> None:
    """Write a topic's rows, a few milliseconds at a time, while other processes append.

    `switch_on` must change the topic's setting, and call its argument in the same transaction: that writes the rows of
    the last records. Raises `TopicSettingsError` for a key in a partition that it does not belong to.
    """
    with CleanerLock(engine.current_location().file, shared=False, timeout=DEFAULT_TIMEOUT):
        if engine.current(topic).settings["key_index"]:  # another process was faster
            return
        delete_stale(engine)
        builder = KeyIndexBuilder(engine.journal, topic.log_ids, partition_of)
        while engine.locks.write.holding(DEFAULT_TIMEOUT, builder.step, engine.index):
            pass
        switch_on(builder.finish)


def delete_stale(engine: Engine) -> None:
    """Delete rows without effect. A key may get a record meanwhile, so each row is checked again under WRITE."""
    with engine.reading, engine.snapshot() as transaction:
        removed = StaleRows(transaction)

    def delete(transaction: lmdb.Transaction) -> None:
        for key in keys:
            row = index.get(transaction, key)
            if row is not None and removed.effect(key, row) is None:
                transaction.delete(key)

    start: bytes | None = index.KEYS
    while start is not None:
        with engine.reading, engine.snapshot() as transaction:
            keys, start = removed.stale_key_rows(transaction, start)
        if keys:
            engine.locks.write.holding(DEFAULT_TIMEOUT, engine.index.write, delete)
