"""Where the replacements of the records that compaction has removed are, for readers that it overtakes (`catch_up`).

A reader at an offset needs to know how far to read so that it gets a replacement for each record that was removed there
or later. The answer only falls as the offset rises, so a log's totals store it as a few *steps*:

    [(40, 900), (700, 750)]     read to 900 from an offset up to 40, and to 750 from an offset up to 700

A step is stored before its records are removed. An answer may be too high, but never too low. So a follower and a
rebuild, which do not know why a record is missing, assume that its replacement is the last record of the log.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import lmdb

from kafkalite.storage.index import index, ledger

MAX_STEPS: Final = 16

Step = tuple[int, int]
"""The offset of a removed record, and the offset after its replacement."""


def of_batch(offsets: Sequence[int], latest_offsets: Sequence[int]) -> list[Step]:
    """Return the steps for a batch's records, given the offset of the latest record with the key of each."""
    steps = []
    max_latest = -1
    for offset, latest in zip(reversed(offsets), reversed(latest_offsets), strict=True):
        if latest > max_latest and latest > offset:
            steps.append((offset, latest + 1))
            max_latest = latest
    return steps


def reduced(steps: Iterable[Step]) -> list[Step]:
    """Return at most `MAX_STEPS` steps that imply all of these, in the order of their offsets."""
    kept: list[Step] = []
    max_end = 0
    for offset, end in sorted(steps, reverse=True):
        if end > max_end:
            kept.append((offset, end))
            max_end = end
    kept.reverse()

    while len(kept) > MAX_STEPS:
        pairs = [kept[start : start + 2] for start in range(0, len(kept), 2)]
        kept = [(pair[-1][0], pair[0][1]) for pair in pairs]
    return kept


def add(transaction: lmdb.Transaction, log_id: int, steps: Iterable[Step]) -> None:
    """Add steps to those of a log."""
    stored = [(offset, end) for offset, end in ledger.totals(transaction, log_id).replacements]
    ledger.set_totals(transaction, log_id, replacements=reduced([*stored, *steps]))


def add_unknown(transaction: lmdb.Transaction, log_id: int) -> None:
    """Record that any of a log's present records may have replaced an earlier one."""
    end, *_ = index.log_end(transaction, log_id)
    if end:
        add(transaction, log_id, [(end - 1, end)])


def rebuild(transaction: lmdb.Transaction) -> None:
    """Replace the steps that were lost with the index. A reader on a connection may outlive its server."""
    topic = None
    for log_id in index.logs_in(transaction, index.BATCHES):
        if topic is None or not topic.has_log(log_id):
            topic = ledger.owner(transaction, log_id)
        if topic is not None and topic.is_compacted:
            add_unknown(transaction, log_id)


def end_from(transaction: lmdb.Transaction, log_id: int, start: int) -> int:
    """Return the offset after the replacements of all records that were removed at `start` or later; 0 for none."""
    steps = ledger.totals(transaction, log_id).replacements
    return max((end for offset, end in steps if offset >= start), default=0)
