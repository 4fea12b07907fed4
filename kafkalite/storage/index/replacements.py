"""Where the replacements of the records that compaction has removed are, for readers that it overtakes (`catch_up`).

A reader at an offset needs to know how far to read so that it gets a replacement for each record that was removed there
or later. The answer only falls as the offset rises, so a log's totals store it as a few replacement hints:

    [(40, 900), (700, 750)]     read to 900 from an offset up to 40, and to 750 from an offset up to 700

A hint is stored before its records are removed. An answer may be too high, but never too low. So a follower and a
rebuild, which do not know why a record is missing, assume that its replacement is the last record of the log.

A record is replaced by a later record with the same key.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import lmdb

from kafkalite.formats.records.envelope import Envelope
from kafkalite.storage.index import index, ledger

MAX_HINTS: Final = 16

Hint = tuple[int, int]
"""The offset of a removed record, and the offset after its replacement."""


def of_batch(offsets: Sequence[int], latest_offsets: Sequence[int]) -> list[Hint]:
    """Return the hints for a batch's records, given the offset of the latest record with the key of each."""
    hints = []
    max_latest = -1
    # A replaced record needs a hint only if its replacement lies after those of all later records.
    for offset, latest in zip(reversed(offsets), reversed(latest_offsets), strict=True):
        if latest > max_latest and latest > offset:
            hints.append((offset, latest + 1))
            max_latest = latest
    return hints


def reduced(hints: Iterable[Hint]) -> list[Hint]:
    """Return at most `MAX_HINTS` hints that imply all of these, in the order of their offsets."""
    # A hint is redundant if one with a later offset ends at least as late.
    needed_hints: list[Hint] = []
    max_end = 0
    for offset, end in sorted(hints, reverse=True):
        if end > max_end:
            needed_hints.append((offset, end))
            max_end = end
    needed_hints.reverse()

    while len(needed_hints) > MAX_HINTS:
        needed_hints = [_joined(needed_hints[start : start + 2]) for start in range(0, len(needed_hints), 2)]
    return needed_hints


def _joined(neighbors: Sequence[Hint]) -> Hint:
    """Return one hint that implies all of these, whose offsets rise and whose ends fall."""
    max_offset, _ = neighbors[-1]
    _, max_end = neighbors[0]
    return max_offset, max_end


def add(transaction: lmdb.Transaction, log_id: int, hints: Iterable[Hint]) -> None:
    """Add hints to those of a log."""
    stored_hints = [(offset, end) for offset, end in ledger.totals(transaction, log_id).replacements]
    ledger.set_totals(transaction, log_id, replacements=reduced([*stored_hints, *hints]))


def may_be_compacted(copy: Envelope) -> bool:
    """Return whether the cleaner's copy of a batch has offsets without a record."""
    return copy.count < copy.last_offset_delta + 1


def add_unknown(transaction: lmdb.Transaction, log_id: int) -> None:
    """Record that any of a log's present records may have replaced an earlier one."""
    end, *_ = index.log_end(transaction, log_id)
    if end:
        add(transaction, log_id, [(end - 1, end)])


def rebuild(transaction: lmdb.Transaction, log_ids: Iterable[int]) -> None:
    """Replace these logs' hints, which were lost with the index. A reader on a connection may outlive its server."""
    for log_id in log_ids:
        if ledger.owner(transaction, log_id) is not None:
            add_unknown(transaction, log_id)


def end_from(transaction: lmdb.Transaction, log_id: int, start: int) -> int:
    """Return the offset after the replacements of all records that were removed at `start` or later; 0 for none."""
    hints = ledger.totals(transaction, log_id).replacements
    return max((end for offset, end in hints if offset >= start), default=0)
