"""Rows of the key index (`storage.index.key_index`): built for a topic that has records already.

This happens under the CLEANER lock. So no batch moves while it is read, and no cleaner deletes the rows of an
unfinished index.
"""

from collections.abc import Callable

import lmdb

from kafkalite.common.topic_state import TopicState
from kafkalite.storage.cleaner import changed_logs
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index.key_index import KeyIndexBuilder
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
        changed_logs.sweep_keys(engine, topic.log_ids)  # those of an earlier index
        builder = KeyIndexBuilder(engine.journal, topic.log_ids, partition_of)
        while engine.locks.write.holding(DEFAULT_TIMEOUT, builder.step, engine.index):
            pass
        switch_on(builder.finish)
