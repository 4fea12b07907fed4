"""The size of a record, and the format's limits on what a compressed batch may expand to."""

import tracemalloc
from typing import Any

import pytest

from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch, compression, envelope, kafka_v2, native, runs
from kafkalite.formats.records.compression import ZSTD
from kafkalite.formats.records.limits import record_size, total_size

LIMIT = 10_000


def array(count: int, item: bytes = b"") -> bytes:
    return b"\xdd" + count.to_bytes(4) + item * count


@pytest.fixture(autouse=True)
def lower_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (native, kafka_v2):
        monkeypatch.setattr(module, "MAX_COMPRESSED_ENTRIES", LIMIT)
    monkeypatch.setattr(native, "MAX_STORED_HEADERS", 8 * LIMIT)
    monkeypatch.setattr(native, "MAX_KEPT_BYTES", 2 * LIMIT)


def test_a_header_counts_what_it_takes_in_kafkas_format() -> None:
    empty = len(kafka_v2.pack([b""], [b""]))
    for headers in ((), (("", None),) * 9, (("größe", b"12"), ("\U0001f600", b""))):
        assert record_size(b"k", b"tea", headers) == len(kafka_v2.pack([b"tea"], [b"k"], headers=[headers])) - empty


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(array(200_000, b"\x80"), id="maps"),
        pytest.param(array(20, array(LIMIT, b"\x80")), id="nested maps"),
        pytest.param(array(10, array(LIMIT, b"\x91\xc0")), id="nested arrays"),
        pytest.param(array(100, array(LIMIT, b"\xc0")), id="nulls"),
        pytest.param(array(8, array(LIMIT, b"\xc7\x00\x01")), id="extension types"),
        pytest.param(array(LIMIT) * 500 + bytes(LIMIT), id="items that are only announced"),
    ],
)
def test_a_forged_payload_is_damage_and_takes_little_memory(value: bytes) -> None:
    payload = compression.compress(ZSTD, b"\x95\x91" + value + b"\x91\xc0" + b"\xc0" * 3)
    forged = memoryview(envelope.to_bytes(envelope.seal(payload, 1, 1, 1, ZSTD), 1))
    first = batch.opened(native.encode([b"tea"], base_timestamp=1))
    tracemalloc.start()
    try:
        for with_headers in (True, False):
            with pytest.raises(CorruptRecordError):
                batch.decode(forged, with_headers)
        with pytest.raises(CorruptRecordError):
            batch.records_at(forged, [1])
        assert runs.extend(*first, [forged])[2] == 0
        assert tracemalloc.get_traced_memory()[1] < 4_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("count", "each"), [(LIMIT, 0), (LIMIT + 1, 0), (LIMIT // 2, 1), (1, LIMIT - 1), (1, 2 * LIMIT)]
)
def test_whatever_a_producer_writes_is_readable(count: int, each: int) -> None:
    headers = [(("", b""),) * each] * count
    numbers = list(range(count))
    fields: Any = {"keys": [b""] * count, "timestamp_deltas": numbers, "offset_deltas": numbers, "headers": headers}
    sealed = native.encode([b""] * count, base_timestamp=1, codec=ZSTD, **fields)
    assert bool(envelope.codec_of(sealed)) == (count * (1 + each) <= LIMIT)
    assert batch.opened(sealed)[1].headers == headers
    assert batch.opened(sealed, with_headers=False)[1][:4] == batch.opened(sealed)[1][:4]
    assert batch.opened(native.encode_one(b"", None, 1, headers[0], 0, ZSTD))[1].headers == headers[:1]


@pytest.mark.parametrize(("count", "each"), [(LIMIT + 1, 0), (2, LIMIT // 2)])
def test_the_limit_applies_to_kafkas_format(count: int, each: int) -> None:
    payload = kafka_v2.pack([b"v"] * count, headers=[(("", b""),) * each] * count)
    plain = envelope.parse(envelope.to_bytes(envelope.seal(payload, count, 1, 1), 0, 0))
    assert kafka_v2.decode(plain, payload, with_headers=False)[:4] == kafka_v2.decode(plain, payload)[:4]
    with pytest.raises(CorruptRecordError, match="records and headers"):
        kafka_v2.stored_columns(plain._replace(attributes=ZSTD, batch_length=0), payload)


def test_more_headers_than_a_producer_now_compresses_stay_readable() -> None:
    def stored(each: int) -> envelope.SealedBatch:
        plain = native.encode([b""] * 100, headers=[(("name", b"value"),) * each] * 100, base_timestamp=1)
        return envelope.seal(compression.compress(ZSTD, bytes(plain.payload)), 100, 1, 1, ZSTD)

    headers = batch.opened(stored(800))[1].headers
    assert headers == [(("name", b"value"),) * 800] * 100
    assert headers[0][0] is headers[-1][-1]
    with pytest.raises(CorruptRecordError, match="records and headers"):
        batch.opened(stored(801))


def test_the_size_of_columns_counts_keys_values_and_headers_in_utf_8() -> None:
    keys = [b"key", None, b""]
    values = [None, b"value", b""]
    headers = [(), (("größe", b"12"), ("", None)), (("\U0001f600", b""),)]

    assert total_size(keys, values, headers, 10) == 3 + 5 + (7 + 2) + 4 + 3 * 10
    assert total_size(keys, values, headers) == sum(map(record_size, keys, values, headers, strict=True))
