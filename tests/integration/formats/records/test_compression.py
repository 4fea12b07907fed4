"""Integration tests that extend `tests/unit/formats/records/test_compression.py`."""

import pytest
import zstandard

from kafkalite.formats.records.compression import ZSTD, decompress
from tests.unit.formats.records.kit import MIB


@pytest.mark.parametrize("level", [1, 19, 22])
def test_densest_valid_frames_are_within_the_ratio(level: int) -> None:
    packed = zstandard.ZstdCompressor(level=level).compress(bytes(64 * MIB))
    assert len(decompress(ZSTD, packed)) == 64 * MIB
