"""The internal logs: the index rows that their records set, the same way at the commit and at a rebuild.

    log  topic                  its records                     its rows
      0  __cluster_metadata     facts (`catalog`)               topics, logs, catalog
      1  __consumer_offsets     Kafka's, by group               state: the last value of every key
      2  __transaction_state    Kafka's, by transactional id    state
      3  __share_group_state    Kafka's, by group               state
      4  __delayed_records      by due time (`delayed`)         state

A null value removes the row. `codec.internal_records` knows what the records of logs 1 to 3 mean; here a key is
bytes.

The row of a scheduled record has only its id and the location of its value (`secondary.LOCATION`). No user's value
may enter the index, because it could not be purged: LMDB keeps old bytes in free pages and within pages, and each
process writes them again from its own buffers.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import lmdb

from kafkalite.backend.operation import Append, Prepared
from kafkalite.backend.scheduled import id_of
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import compression, native
from kafkalite.formats.records.checksum import hash64
from kafkalite.formats.records.envelope import HEADER_SIZE, SealedBatch, parse
from kafkalite.storage import batch_reads, catalog
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.index import index
from kafkalite.storage.index.secondary import LOCATION, SCHEDULED_ROWS
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import clock

OFFSETS_LOG: Final = 1
TRANSACTION_LOG: Final = 2
SHARE_LOG: Final = 3
DELAYED_LOG: Final = 4

JOINED_TOPICS_KIND: Final = 1000
"""The kind of record in `OFFSETS_LOG` that Kafka lacks; see `local.groups.joined_topics`."""

STATE_PREFIX_SIZE: Final = 2
"""The key of a state row has the table's byte and the log id, and then the record's key."""

KeyedRecord = tuple[bytes, bytes | None]
"""Key and value of a record of logs 1 to 4."""


def rows(log_id: int, batch: bytes) -> list[tuple[bytes, bytes | None]]:
    """Return the rows of the index that a whole batch of an internal log sets, or removes where the value is None."""
    envelope = parse(batch)
    columns = native.decode(envelope, memoryview(batch)[HEADER_SIZE:])
    if log_id == CATALOG_LOG:
        return catalog.rows(columns)

    records = zip(columns.keys, columns.values, strict=True)
    state_rows = [(state_key(log_id, key), value) for key, value in records if key]
    if log_id != DELAYED_LOG:
        return state_rows

    # Replace each scheduled value by its location. These batches are never compressed, so a search finds its bytes.
    search_start = HEADER_SIZE
    for row_number, (key, value) in enumerate(state_rows):
        if value is not None and key.startswith(SCHEDULED_ROWS):
            value_start = max(0, batch.find(value, search_start))
            search_start = value_start + len(value)
            location = LOCATION.pack(envelope.base_offset, value_start, len(value), hash64(value), id_of(value))
            state_rows[row_number] = (key, location)
    return state_rows


def records_of(
    transaction: lmdb.Transaction, journal: Journal, state_rows: Iterable[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records of logs 1 to 4 that set these rows: the inverse of `rows`. Raises `CorruptRecordError`."""
    batches_by_offset: dict[int, index.BatchRow] = {}
    for key, value in state_rows:
        record_key = key[STATE_PREFIX_SIZE:]
        if not key.startswith(SCHEDULED_ROWS):
            yield record_key, value
            continue

        # The row of a scheduled record only says where the journal has its value.
        offset, value_start, size, digest, _ = LOCATION.unpack(value)
        batch_row = batches_by_offset.get(offset)
        if batch_row is None:
            batch_row = index.batch_at(transaction, DELAYED_LOG, offset)
            if batch_row is None:
                raise CorruptRecordError(
                    f"a scheduled record at offset {offset} of log 4 is missing: run `kafkalite repair`"
                )
            batches_by_offset[offset] = batch_row

        record_value = batch_reads.read_part(journal, DELAYED_LOG, batch_row, value_start, size)
        if hash64(record_value) != digest:
            raise batch_reads.unreadable(DELAYED_LOG, batch_row, "a scheduled record in the batch")
        yield record_key, record_value


def state_key(log_id: int, key: bytes) -> bytes:
    """Return the key of the index's row that has the last value of a record's key."""
    return index.STATE + log_id.to_bytes() + key


def batch_of(records: Sequence[KeyedRecord]) -> SealedBatch:
    """Return records as a batch of one of the logs 1 to 4."""
    if len(records) == 1:
        key, value = records[0]
        # This is a faster way to the same bytes. None and 0 are the record's headers and the batch's attributes.
        return native.encode_one(value, key, clock.now_ms(), None, 0, compression.NONE)

    keys = [key for key, _ in records]
    values = [value for _, value in records]
    return native.encode(values, keys=keys, base_timestamp=clock.now_ms())


def append_of(log_id: int, records: Sequence[KeyedRecord]) -> Append:
    """Return the append of records to one of the logs 1 to 3, with its `rows`, so that the commit decodes nothing."""
    state_rows = [(state_key(log_id, key), value) for key, value in records]
    # Each step of a group gets here, so the empty fields are passed by position, which is faster than keywords.
    prepared = Prepared((), None, (), state_rows)
    return Append(log_id, batch_of(records), None, None, (), prepared)
