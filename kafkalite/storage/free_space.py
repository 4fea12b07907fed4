"""Free space as a precondition of a commit (`Transaction.require_free_space`).

The sizes of the files cannot tell: they include dead batches, prepared segments and free pages of the index. So this
counts the live bytes that the last cleaning recorded, all that the journal has received since, the index's rows, and
the state of the internal logs with its reserve. Before a commit is refused, `Cleaner.reclaim` renews the count.
"""

from collections.abc import Mapping
from typing import Any, Final

import lmdb
import msgpack

from kafkalite.backend.operation import Operation, Priority
from kafkalite.config import INT64_MAX
from kafkalite.errors import StoreFullError
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.index import index, index_map, ledger, secondary
from kafkalite.storage.journal.segment import FIRST_SIZE, NUMBER_SHIFT
from kafkalite.storage.prepared import stored_bytes
from kafkalite.storage.space_rules import SMALL_FILES_BYTES, Usage, room

FIXED_BYTES: Final = SMALL_FILES_BYTES + index_map.MIN_SIZE + FIRST_SIZE
"""What batches cannot use: the other files at their smallest, and a remainder that is too small for a segment."""
STATE_WEIGHT: Final = 3
"""Each byte of an internal log's state takes its own space, and twice as much in reserve."""


def record_live_bytes(transaction: lmdb.Transaction, position: int) -> None:
    """Record the sum of the ledger, which has counted all batches before a position."""
    live_bytes = sum(int.from_bytes(value) for _, value in index.rows(transaction, ledger.LIVE))
    memo = [position, live_bytes]
    if memo != ledger.memo(transaction, ledger.COUNTED):
        transaction.put(ledger.COUNTED, msgpack.packb(memo))


def refusal(
    transaction: lmdb.Transaction, settings: Mapping[str, Any], operation: Operation, pending_bytes: int
) -> StoreFullError | None:
    """Return an error if an operation would leave less than its `min_free` of a bounded store free; otherwise None.

    `pending_bytes` are those of earlier operations in the same transaction, which the index does not show yet.

    A store is bounded if it has `max_store_bytes`. `min_free` is a fraction of the space that appends could use if
    the store were empty.
    """
    used = _used_bytes(transaction) + pending_bytes
    for append in operation.appends:
        if append.log_id >= FIRST_USER_LOG:
            used += stored_bytes(append)
        else:
            used += STATE_WEIGHT * append.batch.size

    bound = settings["max_store_bytes"]
    empty_store = Usage(bound, settings["segment_bytes"], used=FIXED_BYTES, free=INT64_MAX)
    usable = room(empty_store, Priority.APPEND)
    if usable - used >= operation.min_free * usable:
        return None

    return StoreFullError(
        f"the commit must leave {100 * operation.min_free:g}% of the store free, but {used} of the {usable} bytes that "
        f"max_store_bytes={bound} allows for appends would be in use: nothing was stored; let consumers catch up, "
        "delete records or lower their retention, or raise the limit, then try again"
    )


def _used_bytes(transaction: lmdb.Transaction) -> int:
    """Return the space that the live batches, the index's rows, and the state of the internal logs take."""
    counted_end, journal_bytes = ledger.memo(transaction, ledger.COUNTED) or (0, 0)

    # Everything that was appended after the cleaner's count is assumed to be live.
    tail = index.read_positions(transaction).tail
    # A position in the journal has its segment's number in the high bits, and the byte within it in the low ones.
    first_key = index.SEGMENT_KEY.pack(index.SEGMENT, counted_end >> NUMBER_SHIFT)
    for key, value in index.rows(transaction, index.SEGMENTS, first_key):
        _, number = index.SEGMENT_KEY.unpack(key)
        size, _ = index.SEGMENT_ROW.unpack(value)
        start = number << NUMBER_SHIFT
        journal_bytes += min(tail, start + size) - max(counted_end, start)

    index_bytes = index.live_bytes(transaction)
    state_bytes = STATE_WEIGHT * secondary.total(transaction, secondary.STATE_BYTES)
    return journal_bytes + index_bytes + state_bytes
