"""What a request may cost, and where it runs: the limits that each API declares, and the budget of descriptors.

Four rules bound the work of a request:

- Its size is limited, in bytes and in items: array entries and tagged fields, counted while decoding. A request above a
  limit closes the connection, as one above `socket.request.max.bytes` does in Kafka.
- A resource that is named twice is handled once (`without_repeats`). So a response is no larger than the request and
  the description of the store together.
- It has a budget for the records that it decodes (`formats.records.budget`).
- It runs in the thread pool of its kind (`system.loop.threads`). Reads never queue behind writes, and small requests
  never queue behind large ones. A connection has one request in a pool at a time, so connections take turns.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from kafkalite.config import GIB, KIB, MIB
from kafkalite.formats.codec.fields import Array, Struct, fields_of
from kafkalite.formats.records.budget import Budget
from kafkalite.formats.records.limits import BASE_ENTRIES, ENTRIES_PER_BYTE
from kafkalite.storage.journal.journal import MAX_MAPS
from kafkalite.system import disk, gil
from kafkalite.system.loop.threads import COMMITS, MAINTENANCE, READS, SCANS

MAX_REQUEST_ITEMS: Final = 1 << 17
"""Items of a request that lists topics and partitions."""
MAX_PRODUCE_ITEMS: Final = 1 << 15
"""Topics and batches of a Produce request. A request of the clients' default size, 1 MiB, has at most 15,000."""
MAX_ENTRIES: Final = 10_000
"""Items of a request in which each takes a commit, or describes a whole group."""
MAX_FILTERS: Final = 1000
"""Items of a request in which each is compared with everything that is listed."""
MAX_REQUEST_BYTES: Final = 16 * MIB
"""Size of a request other than Produce."""
MAX_JOIN_BYTES: Final = 2 * MIB
"""Size of a request with a member's subscription, which the server keeps. Kafka stores a whole group in 1 MiB."""
LARGE_ITEMS: Final = 1000
LARGE_BYTES: Final = 2 * MIB
"""A request with more items or bytes than this runs in the pool for large requests."""
LARGE_REQUEST_POOLS: Final = {READS: SCANS, COMMITS: MAINTENANCE}
MAX_WRITTEN_ENTRIES: Final = 8_000_000
"""The most records and headers that a request may write. Below that, `produce_budget` grows with the request's size."""
BASE_DECOMPRESSED_BYTES: Final = 64 * MIB
DECOMPRESSED_PER_BYTE: Final = 100
MAX_DECOMPRESSED_BYTES: Final = GIB
"""What a request's batches may decompress to: a base, more for each of their bytes, and a ceiling."""
SMALL_COMMIT_BYTES: Final = 128 * KIB
"""A smaller Commit request gets only a share of the base budget. kafkalite's client then sends it uncompressed."""
READ_ENTRIES: Final = 100_000
READ_BYTES: Final = 32 * MIB
"""A read decodes no further batch after this many records and headers, or decompressed bytes."""
QUICK_ENTRIES: Final = 5000
QUICK_BYTES: Final = 256 * KIB
"""What the event loop may decode itself, in a few milliseconds."""


def produce_budget(size: int, share: float = 1) -> Budget:
    """Return the work allowed for validating batches of `size` bytes, with this `share` of the base budget."""
    entries = int(share * BASE_ENTRIES) + ENTRIES_PER_BYTE * size
    decompressed_bytes = int(share * BASE_DECOMPRESSED_BYTES) + DECOMPRESSED_PER_BYTE * size
    return Budget(min(entries, MAX_WRITTEN_ENTRIES), min(decompressed_bytes, MAX_DECOMPRESSED_BYTES))


def commit_budget(size: int) -> Budget:
    """Like `produce_budget`, for native batches, in which a record can take no compressed bytes at all."""
    return produce_budget(size, min(1, max(size, KIB) / SMALL_COMMIT_BYTES))


def run_limited(work: Callable[[], Any]) -> Any:
    """Run the work of a server's thread, with the budget of a read."""
    return Budget(READ_ENTRIES, READ_BYTES).run(gil.sharing, work)


_IDENTIFYING_FIELDS: Final = {
    *("name", "topic", "topic_name", "topic_id", "partition", "partition_index"),
    *("group_id", "resource_type", "resource_name"),
}
"""The fields that identify the resource of an array entry."""


def without_repeats(message: Struct) -> None:
    """Make the arrays of a request name each resource once. The first entry gets the arrays of later ones."""
    for name in _fields(type(message)).arrays:
        items = getattr(message, name)
        if not items:
            continue
        if not isinstance(items[0], Struct):
            setattr(message, name, tuple(dict.fromkeys(items)))
            continue
        if len(items) > 1:
            items = _merged(items)
            setattr(message, name, items)
        if _fields(type(items[0])).arrays:
            for item in items:
                without_repeats(item)


def _merged(items: Sequence[Struct]) -> list[Struct]:
    """Return the first entry of each resource, with the arrays of all its entries concatenated."""
    identifying, arrays = _fields(type(items[0]))
    by_resource: dict[tuple[Any, ...], list[Struct]] = {}
    for item in items:
        resource = tuple([getattr(item, name) for name in identifying])
        by_resource.setdefault(resource, []).append(item)

    for repeats in by_resource.values():
        if len(repeats) == 1:
            continue
        for name in arrays:
            parts = [getattr(item, name) for item in repeats]
            if None in parts:  # A null array means "all".
                setattr(repeats[0], name, None)
            else:
                setattr(repeats[0], name, [element for part in parts for element in part])
    return [repeats[0] for repeats in by_resource.values()]


class _FieldNames(NamedTuple):
    identifying: list[str]
    arrays: list[str]


_FIELDS: Final[dict[type[Struct], _FieldNames]] = {}


def _fields(struct: type[Struct]) -> _FieldNames:
    """Return the names of a struct's identifying fields, and of its arrays."""
    if struct not in _FIELDS:
        identifying = [field.name for field in fields_of(struct) if field.name in _IDENTIFYING_FIELDS]
        arrays = [field.name for field in fields_of(struct) if type(field.type) is Array]
        _FIELDS[struct] = _FieldNames(identifying, arrays)
    return _FIELDS[struct]


STORE_DESCRIPTORS: Final = MAX_MAPS + 64
"""Descriptors that peers cannot use up: for mapped segments, the store's other files, and the application."""
MACOS_OPEN_FILES: Final = 256
"""The default limit on macOS. It would leave room for only 24 connections."""


class Descriptors(NamedTuple):
    """How many descriptors peers may occupy, by purpose."""

    connections: int
    members: int
    """Each member of a consumer group or share group has a mapped file."""
    http: int


def descriptors() -> Descriptors:
    """Divide the process's limit of open files (`ulimit -n`), after raising macOS's default if that is allowed."""
    if disk.open_file_limit() == MACOS_OPEN_FILES:
        disk.raise_open_file_limit()
    eighth = max(4, (disk.open_file_limit() - STORE_DESCRIPTORS) // 8)
    return Descriptors(connections=5 * eighth, members=2 * eighth, http=eighth)
