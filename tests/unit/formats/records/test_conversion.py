"""After a native batch is converted, a Kafka client sees the same records as an embedded reader."""

import pytest
from hypothesis import given

from kafkalite.formats.records import batch, control, native
from kafkalite.formats.records.conversion import ConvertedBatches, to_v2
from kafkalite.formats.records.envelope import MAGIC_V2, verify
from tests.kit import v2_batches
from tests.unit.formats.records.kit import columns, lists, whole

pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")


@given(given_columns=columns())
def test_converted_batch_has_the_same_records(given_columns: dict[str, object]) -> None:
    raw = whole(native.encode(**given_columns, producer_id=5, producer_epoch=1, base_sequence=9), 100, 3)  # type: ignore[arg-type]
    converted = to_v2(memoryview(raw))
    before = verify(raw)
    after = verify(converted)
    assert lists(batch.decode(converted)[1]) == lists(batch.decode(raw)[1])
    differing = {"magic": 0, "checksum": 0, "batch_length": 0, "attributes": 0}
    assert after._replace(**differing) == before._replace(**differing)
    assert after.magic == MAGIC_V2
    assert after.attributes == before.attributes & ~7


def test_a_marker_stays_a_marker() -> None:
    sealed = control.encode(control.ABORT, producer_id=5, producer_epoch=1, coordinator_epoch=2, timestamp_ms=7)
    envelope = verify(to_v2(whole(sealed)))
    assert envelope.is_control
    assert control.decode(envelope, to_v2(whole(sealed))[61:]) == (control.ABORT, 2)


def test_a_batch_of_a_client_is_not_touched() -> None:
    raw = whole(v2_batches.encode([b"value"], base_timestamp=0))
    assert to_v2(raw) is raw
    assert ConvertedBatches().get(0, raw) is raw


def test_recent_conversions_are_cached() -> None:
    raw = whole(native.encode([bytes(100)], base_timestamp=0))
    kept = ConvertedBatches(max_bytes=2 * len(to_v2(raw)))
    first = kept.get(1, raw)
    second = kept.get(2, raw)
    assert kept.get(1, raw) is first
    kept.get(3, raw)  # takes the place of the one that was not asked for longest
    assert kept.get(1, raw) is first
    assert kept.get(2, raw) is not second
