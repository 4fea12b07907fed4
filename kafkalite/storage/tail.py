"""What a process remembers from one of its commits to the next: where the journal and its logs end, and the settings.

LMDB numbers its transactions. If another one came between two commits of this process, the numbers show that, and the
tail is read from the index again.
"""

from typing import Any, Final

import lmdb

from kafkalite import config
from kafkalite.errors import (
    StoreFailedError,
)
from kafkalite.storage.index import checkpoint, index
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.segment import BYTE_MASK
from kafkalite.system.shared_page import SharedPage

CACHED_LOGS: Final = 100_000
"""The ends of logs are forgotten when there are this many."""
FAILED_PERMANENTLY: Final = 2
"""The value of `Positions.flush_failed` when a failed flush cannot be repaired."""
NO_TRANSACTION: Final = -1
"""An id that no LMDB transaction has."""

_pack_positions = index.POSITIONS_ROW.pack


class Tail:
    """The end of the journal and of its logs. It moves as operations are added, ahead of their commit. Under WRITE.

    It has the fields of `Positions`, whose `tail` is `position` here.
    """

    def __init__(self, environment: Index, page: SharedPage) -> None:
        self._index = environment
        self._page = page

        self.next_transaction_id = NO_TRANSACTION
        """The only transaction that may continue without `read`: the one after this process's last commit."""
        self.logs: dict[int, tuple[int, int]] = {}
        """The next offset and the maximum timestamp of the logs that were appended to, by log id."""

        self.settings_version = -1
        """The value of `Positions.catalog` when `settings` were read, or -1 before the first commit."""
        self.settings: dict[str, Any] = config.defaults("store")
        self.publishes_at_once = False
        """Whether readers see a commit before it is flushed."""
        self.is_never_flushed = False
        self.flush_end = 0
        """The journal must be flushed up to here before a commit returns, whatever the store's durability."""

    def read(self, transaction: lmdb.Transaction) -> None:
        """Catch up with what other transactions have changed. Raises `StoreFailedError` after a failed flush."""
        positions = index.read_positions(transaction)
        (
            self.position,
            self.chain,
            self.durable,
            self.published,
            has_flush_failed,
            self.era,
            self.catalog,
            segment_size,
            spare_size,
            self.commits,
            self.batches,
            self.records,
            self.bytes,
            self.flushes,
            self.flush_us,
            self.work,
        ) = positions
        if has_flush_failed:
            raise flush_failed(positions)

        self.set_segment(segment_size, spare_size)
        self.checkpoint_at = checkpoint.next_check(self.work)
        """The `work` at which a checkpoint may be due."""
        # A log is marked as changed only when it enters `logs`, and the cleaner may have removed these marks.
        self.logs = {}

        self._page.catalog_version[0] = self.catalog
        if self.catalog != self.settings_version:
            self._read_settings(transaction)

    def _read_settings(self, transaction: lmdb.Transaction) -> None:
        self.settings = config.defaults("store") | (index.fact(transaction, "store") or {})
        self.publishes_at_once = self.settings["durability"] != "commit"
        self.is_never_flushed = self.settings["durability"] == "none"
        self.settings_version = self.catalog

        bound = max(0, self.settings["max_store_bytes"])
        if bound != self._index.bound:
            # The map cannot be resized within a transaction. The committer does that when it gets this error.
            self._index.bound = bound
            raise lmdb.MapResizedError("the map may be larger than the bound allows")

    def set_segment(self, size: int, spare_size: int) -> None:
        """Set the sizes of the segment that `position` is in, and of the prepared one, or 0."""
        self.segment_size = size
        self.spare_size = spare_size
        start = self.position & ~BYTE_MASK
        self.room_end = start + size
        # The next segment is prepared once this one is half full. A small store grows only when it must.
        self.prepare_at = self.room_end if spare_size or segment.is_small(size) else start + size // 2

    def merge_flushed(self) -> None:
        """Copy the flushed position from the shared page, unless it is beyond the tail."""
        end, self.flushes, self.flush_us = self._page.flushed()
        if self.durable < end <= self.position:
            self.durable = end
            self.published = max(self.published, end)

    def row(self) -> bytes:
        """Return the index's row of positions."""
        return _pack_positions(
            self.position,
            self.chain,
            self.durable,
            self.published,
            False,  # `flush_failed`: no commit follows a failed flush.
            self.era,
            self.catalog,
            self.segment_size,
            self.spare_size,
            self.commits,
            self.batches,
            self.records,
            self.bytes,
            self.flushes,
            self.flush_us,
            self.work,
        )


def flush_failed(positions: Positions) -> StoreFailedError:
    """Return the error to raise while `positions.flush_failed` is set."""
    if positions.flush_failed == FAILED_PERMANENTLY:
        return StoreFailedError(
            "the store failed: its unflushed frames no longer verify after a failed flush; close it in all processes "
            "and reopen it, which recovers all acknowledged records"
        )
    return StoreFailedError(
        "the store's last flush failed, and appends are rejected until one succeeds: check the disk and try again"
    )
