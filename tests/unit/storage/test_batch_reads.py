"""A batch's header is read without a checksum, so it has to agree with the batch's row in the index."""

import pytest

from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.storage import batch_reads
from kafkalite.storage.journal import frame
from tests.unit.storage.kit import LOG, flip

pytestmark = pytest.mark.store("file", "directory")

LOWEST_BYTES = {"base offset": 7, "length": 11, "last offset delta": 26, "record count": 60}
"""The least significant byte of some fields in the header of a record batch, from Kafka's documentation."""


@pytest.mark.parametrize("field", LOWEST_BYTES)
def test_a_header_that_contradicts_its_row_is_unreadable(store: Store, field: str) -> None:
    store.topic("t").append_many([b"a", b"b"])
    engine = engine_of(store)
    row = engine.read(lambda snapshot: next(snapshot.batches(LOG, 0)))
    position = row.position + frame.HEADER_SIZE + LOWEST_BYTES[field]

    flip(store.path, position, bit=2)
    with pytest.raises(batch_reads.UnreadableBatchError):
        batch_reads.read_summary(engine.journal, LOG, row)

    flip(store.path, position, bit=2)
    base_offset, _, _, record_count = batch_reads.read_summary(engine.journal, LOG, row)
    assert base_offset == 0
    assert record_count == 2
