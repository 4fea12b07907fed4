"""The size of a log's key index, which counts toward its `retention_bytes`.

Appends keep no total, because that would slow them down. Instead the cleaner measures the index now and then. A row
belongs to its last record, since it is deleted after that one. So retention needs to know how much of the index belongs
to the records from any offset on. A measurement answers that in *bands*, which are equal parts of `retention_bytes`.
With bands of 1,000 bytes, the offsets [900, 850, 20] say that the records from 900 on have 1,000 bytes of the index,
those from 850 on 2,000, and those from 20 on 3,000.

A measurement is rounded down, and appends only add to the index. So an old one never makes retention remove too much.
It is discarded when compaction or `delete_key` removes entries (`key_index.remove_dropped`), and by a rebuild.
"""

import contextlib
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import StoreFullError
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, key_index, ledger

BANDS: Final = 64
ROW_OVERHEAD: Final = 10
"""The bytes that LMDB adds to the key and the value of a row."""
PAGE_FACTOR: Final = 2
"""A row takes this many times its size, because LMDB splits a page into two that are half empty."""
MAX_UNMEASURED_RATIO: Final = 0.25
"""The index is measured again once it may have grown by this part of `retention_bytes`."""


class KeyIndexSize(NamedTuple):
    """A measurement. The default is that of an empty index."""

    end: int = 0
    """The offset up to which the log was measured."""
    band_bytes: int = 0
    band_offsets: Sequence[int] = ()

    def from_offset(self, start: int) -> int:
        """Return how many bytes of the index would remain, at least, if the log started at this offset."""
        return sum(self.band_bytes for offset in self.band_offsets if offset >= start)


def known(transaction: lmdb.Transaction, log_id: int, topic: TopicState) -> KeyIndexSize | None:
    """Return the last measurement of a log, or None if it needs a new one."""
    if not topic.has_bounded_key_index:
        return KeyIndexSize()

    fields = ledger.memo(transaction, ledger.key_of(ledger.KEY_INDEX_SIZE, log_id)) or ()
    size = KeyIndexSize(*fields)
    if size.band_bytes != _band_bytes(topic):
        size = KeyIndexSize()  # The measurement was for another retention.

    start, _ = index.log_bounds(transaction, log_id)
    new_records = ledger.totals(transaction, log_id).end - max(start, size.end)
    if new_records * key_index.MAX_BYTES_PER_RECORD > MAX_UNMEASURED_RATIO * topic.settings["retention_bytes"]:
        return None
    return size


def current(engine: Engine, log_id: int, topic: TopicState) -> KeyIndexSize:
    """Return the size of a log's key index, and measure it if necessary. The caller holds CLEANER."""
    size = engine.read_index(known, log_id, topic)
    if size is not None:
        return size

    end = engine.read_index(ledger.totals, log_id).end
    tables = [published.table(engine, ledger.key_of(table, log_id)) for table in key_index.TABLES]
    # Without a limit, a writer of new keys could stay ahead of the scan forever.
    rows = islice(chain(*tables), engine.index.row_count())
    size = measure(rows, end, _band_bytes(topic))

    memo = (ledger.key_of(ledger.KEY_INDEX_SIZE, log_id), msgpack.packb(size))
    # The mark has the log's due time computed again.
    mark = (ledger.key_of(ledger.CHANGED, log_id), b"")
    with contextlib.suppress(StoreFullError):  # Without the row, the next cleaning merely measures again.
        engine.write_index(index.put_rows, [memo, mark])
    return size


def measure(rows: Iterable[tuple[bytes, bytes]], end: int, band_bytes: int) -> KeyIndexSize:
    """Measure rows of the key index. Those of records at or after `end` are attributed to the record before it."""
    # To save memory, the rows are summed over ranges of offsets, each too short to have much more than one band.
    range_length = max(1, band_bytes // key_index.MAX_BYTES_PER_RECORD)
    bytes_by_range: Counter[int] = Counter()
    for key, value in rows:
        offset = min(key_index.last_offset(value), end - 1)
        range_start = offset - offset % range_length
        bytes_by_range[range_start] += PAGE_FACTOR * (ROW_OVERHEAD + len(key) + len(value))

    band_offsets: list[int] = []
    total_bytes = 0
    for range_start in sorted(bytes_by_range, reverse=True):
        total_bytes += bytes_by_range[range_start]
        while len(band_offsets) < min(BANDS, total_bytes // band_bytes):
            band_offsets.append(range_start)
    return KeyIndexSize(end, band_bytes, band_offsets)


def _band_bytes(topic: TopicState) -> int:
    retention_bytes: int = topic.settings["retention_bytes"]
    return max(1, math.ceil(retention_bytes / BANDS))
