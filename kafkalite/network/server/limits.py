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
"""Topics and batches of a Produce request. One of the clients' default size, 1 MiB, holds 15,000 batches at most."""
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
"""Records and headers of a request that writes: a base, more for each byte of its batches, and a ceiling."""
BASE_DECOMPRESSED_BYTES: Final = 64 * MIB
DECOMPRESSED_PER_BYTE: Final = 100
MAX_DECOMPRESSED_BYTES: Final = GIB
"""The same for its decompressed bytes."""
SMALL_COMMIT_BYTES: Final = 128 * KIB
"""A smaller Commit request gets only its share of the bases. kafkalite's client then sends the batches uncompressed."""
READ_ENTRIES: Final = 100_000
READ_BYTES: Final = 32 * MIB
"""A read decodes no further batch after this many records and headers, or decompressed bytes."""
QUICK_ENTRIES: Final = 5000
QUICK_BYTES: Final = 256 * KIB
"""What the event loop may decode itself, in a few milliseconds."""


def produce_budget(size: int, share: float = 1) -> Budget:
    """Return the work allowed for validating a request whose batches have `size` bytes."""
    return Budget(
        min(int(share * BASE_ENTRIES) + ENTRIES_PER_BYTE * size, MAX_WRITTEN_ENTRIES),
        min(int(share * BASE_DECOMPRESSED_BYTES) + DECOMPRESSED_PER_BYTE * size, MAX_DECOMPRESSED_BYTES),
    )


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
    for name in _fields(type(message))[1]:
        items = getattr(message, name)
        if not items:
            continue
        if not isinstance(items[0], Struct):
            setattr(message, name, tuple(dict.fromkeys(items)))
            continue
        if len(items) > 1:
            items = _merged(items)
            setattr(message, name, items)
        if _fields(type(items[0]))[1]:
            for item in items:
                without_repeats(item)


def _merged(items: Sequence[Struct]) -> list[Struct]:
    naming, arrays = _fields(type(items[0]))
    by_resource: dict[tuple[Any, ...], list[Struct]] = {}
    for item in items:
        by_resource.setdefault(tuple([getattr(item, name) for name in naming]), []).append(item)
    for same in by_resource.values():
        for name in arrays if len(same) > 1 else ():
            parts = [getattr(item, name) for item in same]
            setattr(same[0], name, None if None in parts else [one for part in parts for one in part])  # null is "all"
    return [same[0] for same in by_resource.values()]


_FIELDS: Final[dict[type[Struct], tuple[list[str], list[str]]]] = {}


def _fields(kind: type[Struct]) -> tuple[list[str], list[str]]:
    """Return the names of a struct's identifying fields, and of its arrays."""
    if kind not in _FIELDS:
        naming = [one.name for one in fields_of(kind) if one.name in _IDENTIFYING_FIELDS]
        _FIELDS[kind] = naming, [one.name for one in fields_of(kind) if type(one.type) is Array]
    return _FIELDS[kind]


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
    return Descriptors(5 * eighth, 2 * eighth, eighth)
