"""Whether records were deleted since a transaction has scanned them.

`delete_records` and retention raise the log start offset. `delete_key` leaves only gaps, which look like those of
compaction. So a log's totals have deletion hints, each with the last offset that a deletion has removed, and a position
in the journal after the start of that deletion's commit:

    [(40, 9000), (700, 5000)]     a scan from an offset up to 40 is outdated if it began before position 9000, and one
                                  from an offset up to 700 if it began before 5000

They have the form of replacement hints, and are limited in the same way. A hint may cause a needless conflict, but none
is missed. So a follower and a rebuild, which do not know why a copy lacks a record, assume that it was deleted.
Positions are the same on all replicas, so a scan stays checked when the leader changes.
"""

from collections.abc import Iterable, Mapping

import lmdb

from kafkalite.storage.index import index, ledger, replacements
from kafkalite.storage.index.replacements import Hint


def hints_of(transaction: lmdb.Transaction, log_id: int) -> list[Hint]:
    """Return a log's deletion hints."""
    return [(offset, position) for offset, position in ledger.totals(transaction, log_id).deletions]


def add(transaction: lmdb.Transaction, log_id: int, hints: Iterable[Hint]) -> None:
    """Add deletion hints to those of a log."""
    ledger.set_totals(transaction, log_id, deletions=replacements.reduced([*hints_of(transaction, log_id), *hints]))


def assumed_hint(copy: index.BatchRow) -> Hint:
    """Return the hint for a copy that lacks records for an unknown reason."""
    return copy.last_offset, copy.position + copy.length


def rebuild(transaction: lmdb.Transaction, hints_by_log: Mapping[int, Iterable[Hint]]) -> None:
    """Store the hints that a rebuild has gathered. A transaction on a connection may outlive its server."""
    for log_id, hints in hints_by_log.items():
        if ledger.owner(transaction, log_id) is not None:
            add(transaction, log_id, hints)


def has_any(transaction: lmdb.Transaction, log_id: int, start: int, position: int) -> bool:
    """Return whether a record at or after the offset `start` may have been deleted since a position in the journal."""
    log_start, _ = index.log_bounds(transaction, log_id)
    if log_start > start:
        return True
    return any(offset >= start and deleted_at > position for offset, deleted_at in hints_of(transaction, log_id))
