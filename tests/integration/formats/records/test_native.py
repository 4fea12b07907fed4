"""Integration tests that extend `tests/unit/formats/records/test_native.py`."""

from pathlib import Path

from kafkalite.formats.records import native
from tests.kit import procs


def resident_mib() -> int:
    """The memory of this process that belongs to no file."""
    (line,) = (line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith("RssAnon"))
    return int(line.split()[1]) >> 10


def encode_large_values() -> None:
    before = resident_mib()
    for _ in range(2):
        native.encode([bytes(100 << 20)], base_timestamp=0)
        native.encode_one(bytes(100 << 20), None, 0, None, 0, 0)
    assert resident_mib() - before < 50


def test_memory_for_a_large_value_is_given_back() -> None:
    """In a new process: the allocator of an old one may put the values into gaps of its heap, which it keeps."""
    with procs.function(f"{__name__}:encode_large_values") as child:
        child.succeed()
