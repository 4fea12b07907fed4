"""Recognizes a commit that only deletes keys of compacted topics, and so may use a part of a full store's reserve.

That takes decoding its batches, so it is done only for a commit that has found no room, and without the WRITE lock.
"""

from typing import Final

import lmdb

from kafkalite.backend.operation import Append, Operation, Priority
from kafkalite.errors import CorruptRecordError, RecordTooLargeError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.index import key_index

PRIORITY: Final = Priority.COPYING
"""A tombstone frees nothing by itself, and its key may not exist. So it must leave room for compaction and offsets."""


def needs_higher_priority(operation: Operation) -> bool:
    """Return whether a user's commit lacks `PRIORITY`, although it has only tombstones and state such as offsets."""
    if operation.priority >= PRIORITY or not operation.is_limited:
        # The store's own writes and dead letters choose their priority, some of them again at each attempt.
        return False

    appends = operation.appends
    if any(append.schedule_ids for append in appends):
        return False

    user_appends = [append for append in appends if append.log_id >= FIRST_USER_LOG]
    return bool(user_appends) and all(map(_has_only_tombstones, user_appends))


def changes_key_index(operation: Operation) -> bool:
    """Return whether a user's commit has got `PRIORITY`, and deletes keys of a key index. Nothing is decoded."""
    if operation.priority != PRIORITY or not operation.is_limited:
        return False
    topics = [append.topic for append in operation.appends if append.topic]
    return any(topic.is_compacted and topic.settings["key_index"] for topic in topics)


def has_unknown_keys(transaction: lmdb.Transaction, operation: Operation) -> bool:
    """Return whether a commit of tombstones would add rows to a key index."""
    for append in operation.appends:
        if append.topic and append.topic.settings["key_index"]:
            _, columns = batch.opened(append.batch, with_headers=False)
            rows = (key_index.row_key(append.log_id, key) for key in columns.keys if key is not None)
            if any(transaction.get(row) is None for row in rows):
                return True
    return False


def _has_only_tombstones(append: Append) -> bool:
    if append.topic is None or not append.topic.is_compacted:
        return False  # Without compaction, a null value frees nothing.

    try:
        _, columns = batch.opened(append.batch, with_headers=False)
    except CorruptRecordError, RecordTooLargeError, UnsupportedError:
        return False  # Compaction could not read the batch either.
    return None not in columns.keys and all(value is None for value in columns.values)
