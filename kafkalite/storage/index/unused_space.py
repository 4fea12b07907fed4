"""The unused space of the index's file, which LMDB never clears. It may hold the values of scheduled records.

Unused are: free pages, pages that a killed writer left after the last one, the gap in the middle of each page, and the
rest of a large value's last page. LMDB has no call that lists them, so this module walks its trees. In LMDB 0.9, in the
machine's byte order:

    page      number, padding, flags, start and end of the gap; then the position of each node (2 bytes each).
              The first page of a large value has the number of its pages instead of the gap, and then the value
    node      a child's page number or a value's size (4), flags or the number's high part (2), the key's size (2), key,
              and in a leaf the value. A large value is on pages of its own, and the node has the first one's number
    meta      pages 0 and 1, in turn: the counts and the root of the tree of free pages, and of the main tree

Nothing is written unless the pages that were found are exactly as many as the meta page counts.
"""

from collections.abc import Iterator
from itertools import pairwise
from struct import Struct
from typing import Final

import lmdb

from kafkalite.errors import StoreBusyError, UnsupportedError
from kafkalite.storage.index.index import READER_PAUSE, READER_SECONDS, Index
from kafkalite.system import clock, disk
from kafkalite.system.clock import Deadline

_PAGE: Final = Struct("N4H")
_LARGE_PAGE: Final = Struct("N2HI")
_NODE: Final = Struct("=IHH")
_NUMBER: Final = Struct("N")
_META: Final = Struct("N4H 2IPN I2H5N I2H5N NN")
_FORMAT: Final = 0xBEEFC0DE, 1
"""The magic and the version in a meta page."""
_BRANCH: Final = 1


def erase(transaction: lmdb.Transaction, environment: Index) -> None:
    """Zero the unused space, in a write transaction that changes nothing.

    Raises `StoreBusyError` if a reader still uses an earlier state of the index, whose pages are free by now.
    """
    last, deadline = transaction.id() - 1, Deadline(READER_SECONDS)
    while old := [reader.pid for reader in environment.readers() if reader.transaction < last]:
        if deadline.passed():
            raise StoreBusyError(f"process {old[0]} is in the middle of reading the index: try again")
        clock.sleep(READER_PAUSE)
        environment.env.reader_check()
    file, size = environment.map.file(), environment.env.stat()["psize"]
    meta = _META.unpack(disk.read(file.fd, _META.size, last % 2 * size))
    trees = meta[9:17], meta[17:25]
    is_known = meta[5:7] == _FORMAT and meta[-1] == last
    used = sorted(part for tree in trees if is_known and tree[2] for part in _used(file.fd, size, tree[-1]))
    if not is_known or sum(pages for _, _, pages in used) != sum(sum(tree[3:6]) for tree in trees):
        raise UnsupportedError(f"the index is damaged, or LMDB {lmdb.version()} has an unknown format: vacuum instead")
    with disk.translated(f"cannot write {environment.path}"):
        for before, after in pairwise([(0, 2 * size), *used, (disk.file_size(file.fd),)]):
            disk.erase(file.fd, before[1], after[0])


def _used(fd: int, size: int, number: int) -> Iterator[tuple[int, int, int]]:
    """Yield the ranges of the file that a page and those below it use: start, end, and the pages that they count as."""
    start = number * size
    page = disk.read(fd, size, start)
    _, _, kind, lower, upper = _PAGE.unpack_from(page)
    yield from ((start, start + lower, 1), (start + upper, start + size, 0))
    nodes = memoryview(page)[_PAGE.size : lower].cast("H")
    for at in nodes if kind & _BRANCH else [at for at in nodes if page[at + 4] or page[at + 5]]:
        low, high, key_size = _NODE.unpack_from(page, at)
        if kind & _BRANCH:
            yield from _used(fd, size, high << 32 | low)
        else:
            first = _NUMBER.unpack_from(page, at + _NODE.size + key_size)[0] * size
            yield first, first + _PAGE.size + low, _LARGE_PAGE.unpack(disk.read(fd, _PAGE.size, first))[-1]
