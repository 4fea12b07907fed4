"""Rows of the key index (`storage.index.key_index`): built for a topic that has records already.

The cleaner continues meanwhile. A step writes rows only if its batches have not changed, and a copy updates the rows
that exist. INDEXING keeps the cleaner from deleting those as the rows of a topic without a key index.
"""

from collections.abc import Callable
from itertools import islice, product, starmap

import lmdb

from kafkalite.common.topic_state import TopicState
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.key_index import TABLES, KeyIndexBuilder
from kafkalite.system.locks import INDEXING, TaskLock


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
    with TaskLock(engine.current_location().file, INDEXING, timeout=DEFAULT_TIMEOUT):
        if engine.current(topic).settings["key_index"]:  # another process was faster
            return
        for prefix in starmap(ledger.key_of, product(TABLES, topic.log_ids)):  # the rows of an earlier index
            while rows := [(key, None) for key, _ in islice(published.table(engine, prefix), published.ROWS_PER_STEP)]:
                engine.write_index(index.put_rows, rows)
        builder = KeyIndexBuilder(engine.journal, topic.log_ids, partition_of)
        while builder.step(engine.index, engine.write_index):
            pass
        switch_on(builder.finish)
