"""The XXH3 and CRC-32C checksums: known values, and the `wire` extra that CRC-32C requires."""

import sys

import pytest
import xxhash

from kafkalite.errors import UnsupportedError
from kafkalite.formats.records import checksum
from tests.kit import v2_batches


def test_the_digest_is_xxh3_of_the_payload_seeded_with_the_fields() -> None:
    seed = xxhash.xxh3_64_intdigest(b"fields")
    expected = xxhash.xxh3_64_intdigest(b"payload", seed)
    assert checksum.batch_digest(b"fields", b"payload") == expected
    assert checksum.batch_digest(b"fields", memoryview(b"payload")) == expected


def test_digest_detects_bytes_moved_between_fields_and_payload() -> None:
    assert checksum.batch_digest(b"ab", b"c") != checksum.batch_digest(b"a", b"bc")


def test_crc32c_has_the_published_check_value() -> None:
    pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")
    assert checksum.crc32c(b"1234", b"56789") == 0xE3069283
    assert checksum.crc32c(b"", memoryview(b"123456789")) == 0xE3069283


def test_without_the_wire_extra_a_v2_batch_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "crc32c", None)
    with pytest.raises(UnsupportedError, match=r"pip install '\.\[wire\]'"):
        v2_batches.encode([b"value"], base_timestamp=0)


def test_parts_have_the_hash_of_their_concatenation() -> None:
    assert checksum.hash_parts([b"a" * 1000, b"", b"b"]) == checksum.hash64(b"a" * 1000 + b"b")
