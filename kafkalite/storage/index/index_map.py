"""The index's map: it starts small, and at least doubles whenever the index outgrows it.

LMDB maps a fixed range of its file. A write that needs more fails with `MapFullError`, and a transaction in a process
whose map has become too small fails with `MapResizedError`. Nothing is committed then. `Index` enlarges the map and
repeats the transaction.

Other writers wait during each repetition, and the size of a transaction is not known in advance. So where a longer map
costs nothing but address space, a map that grows also gets headroom, and one repetition is enough. A store whose
journal grows gets it in advance (`Index.prepare_for_growth`), which usually saves that one too.

On Windows, LMDB sets the file's length to that of the map. A shorter map than another process's would fail, or cut off
that process's pages. So a map is never shorter than the file, and processes measure and map the file under a lock on
it. Opening maps exactly the file's length, so it does not lengthen the file. The same code runs on all platforms.

With `max_store_bytes`, the map enforces the index's share of it: in every process it is exactly as long as the file,
which is extended first (`fit`).

LMDB unmaps before it maps again, and cannot continue if that fails. So the address space is tested first.
"""

import contextlib
import sys
from pathlib import Path
from struct import Struct, calcsize
from typing import Final

import lmdb

from kafkalite.config import MIB
from kafkalite.errors import StoreFailedError, StoreFullError
from kafkalite.storage.index.environment import abandon_environment, open_environment
from kafkalite.storage.index.reader_table import MAX_READERS
from kafkalite.storage.index.reader_tables import ReaderTables
from kafkalite.system import disk, forking
from kafkalite.system.locks import FIRST_BYTE, ProcessLock

MIN_SIZE: Final = MIB
"""The size of a new index's map."""
GROWTH_HEADROOM: Final = 1024 * MIB
"""The address space that a map gets in addition when it grows."""
COPY_HEADROOM: Final = 64 * 1024 * MIB
"""The address space that a map gets in addition during a copy, when it cannot be resized."""
LOCK_TIMEOUT: Final = 60.0
_TRANSACTION_NUMBER: Final = Struct("N")
_TRANSACTION_NUMBER_AT: Final = calcsize("N4H 2IPN I2H5N I2H5N N")
"""Where LMDB's meta page has the transaction number: after its header, four fields, two trees and the last page."""


class IndexMap:
    """An LMDB environment, and the size of its map. Opening raises `lmdb.Error`.

    Without `tables`, LMDB takes no locks. Then no other transaction, in any process, may overlap one that writes.
    """

    def __init__(self, path: Path, *, read_only: bool, create: bool, tables: ReaderTables | None = None) -> None:
        self._path = path
        self._tables = tables
        self._file: disk.OpenFile | None = None
        self._forks = forking.forks
        """This number differs from `forking.forks` in a forked child."""
        # This lock excludes only threads. If other processes may resize the file, a file lock replaces it below.
        self._lock = ProcessLock("index's resize")
        self._size_without_headroom = 0
        """The map's size without its headroom, or 0 if it has none."""
        self.failure = ""
        """Why the environment had to be closed; empty while it works."""

        if read_only or (create and disk.path_identity(path)):
            # Let `open_file` refuse an unsuitable file. LMDB itself would open whatever has this name.
            disk.close(disk.open_file(path, write=not read_only))
        elif create and disk.file_system_type(path.parent) == "btrfs":
            # With copies on write, old versions of pages would take space that `max_store_bytes` cannot see.
            with disk.opened(path, write=True, create=True) as fd:
                disk.disable_copy_on_write(fd)
        if not (read_only or create):
            # `is_known` accepts a file with several hard links, which is otherwise refused for writing.
            self._file = disk.OpenFile(disk.open_file(path, write=True, is_known=True))
            fd = self._file.fd
            self._lock = ProcessLock(self._lock.name, disk.lock_call(fd, FIRST_BYTE), disk.unlock_call(fd, FIRST_BYTE))

        def open_at(name: Path) -> lmdb.Environment:
            return self._lock.holding(LOCK_TIMEOUT, self._open, name, read_only, create)

        try:
            self.env = tables.open(open_at) if tables else open_at(path)
        except BaseException:
            self.close()
            raise

    def _open(self, name: Path, read_only: bool, create: bool) -> lmdb.Environment:
        """Open the environment by a name of its file, and retry if the file grows meanwhile.

        LMDB maps the file, and then begins a transaction. Another process may commit more pages in between.
        """
        while True:
            length = disk.path_size(self._path)
            try:
                return self._map(name, length, read_only, create)
            except lmdb.MapResizedError:
                if disk.path_size(self._path) <= length:
                    raise

    def _map(self, name: Path, length: int, read_only: bool, create: bool) -> lmdb.Environment:
        """Open the LMDB environment for a file of `length` bytes. Commits do not flush: the journal can rebuild it."""
        # Windows cannot map a read-only file beyond its end.
        map_size = length if read_only else max(length, MIN_SIZE)
        return open_environment(
            str(name),
            subdir=False,
            map_size=map_size,
            max_readers=MAX_READERS,
            sync=False,
            metasync=False,
            writemap=False,
            max_dbs=0,
            mode=0o600,
            max_spare_txns=1,  # The process keeps its slot in the table of readers.
            create=create,
            readonly=read_only,
            lock=self._tables is not None,
            readahead=False,
        )

    def used_bytes(self) -> int:
        """Return the size of the index's pages, including free ones. The file may be longer."""
        pages: int = self.env.info()["last_pgno"] + 1
        page_size: int = self.env.stat()["psize"]
        return pages * page_size

    def size(self) -> int:
        """Return the size of this process's map."""
        size: int = self.env.info()["map_size"]
        return size

    def is_outgrown(self) -> bool:
        """Return whether another process has committed pages beyond the end of this process's map."""
        return self.used_bytes() > self.size()

    def enlarge(self) -> None:
        """At least double the map. No transaction of this process may be open.

        Raises `StoreFullError` if the map stays as it is, and `StoreFailedError` if the environment is closed.
        """
        self._lock.holding(LOCK_TIMEOUT, self._enlarge)

    def length(self) -> int:
        """Return the size of a map of the whole file."""
        file_size = disk.file_size(self._file.fd) if self._file else 0
        return max(MIN_SIZE, file_size)

    def fit(self, increment: int) -> None:
        """Extend the file by `increment` allocated bytes, and map exactly all of it.

        No transaction of this process may be open. Raises the same errors as `enlarge`.
        """
        if increment and self._file is not None:
            with disk.translated(f"cannot extend {self._path}"):
                disk.preallocate(self._file.fd, disk.file_size(self._file.fd), self.length() + increment)
        self._lock.holding(LOCK_TIMEOUT, lambda: self._resize(self.length()))

    def add_headroom(self, headroom: int = COPY_HEADROOM) -> None:
        """Make the map at least `headroom` bytes longer than the file, if that costs only unlimited address space.

        No transaction of this process may be open, as for `remove_headroom`.
        """
        # A map that already has more headroom keeps it: a copy may be about to begin.
        if self.size() < self.length() + headroom and _is_free(headroom):
            size = self._size_without_headroom or self.size()
            self._resize(max(size, self.length()) + headroom)
            self._size_without_headroom = size

    def remove_headroom(self) -> None:
        if self._size_without_headroom:
            self._resize(max(self._size_without_headroom, self.length()))

    def _enlarge(self) -> None:
        # There is only one resize, because a write transaction may begin as soon as the map is large enough.
        size = max(2 * self.size(), self.length())
        if _is_free(size + GROWTH_HEADROOM):
            self._resize(size + GROWTH_HEADROOM)
            self._size_without_headroom = size
        else:
            self._resize(size)

    def _resize(self, size: int) -> None:
        """Set the size of the map. Where that sets the length of the file, the caller holds the resize lock."""
        self._size_without_headroom = 0
        old_size = self.size()
        problem = f"the map of the index {self._path} cannot grow from {old_size} to {size} bytes"
        if size > old_size and not disk.can_map(size - old_size):
            raise StoreFullError(
                f"{problem}, because this process has no address space left: raise the limit (ulimit -v), or free "
                "memory, then try again"
            )

        try:
            self.env.set_mapsize(size)
        except lmdb.Error as error:
            # LMDB has already unmapped the file, so the environment is unusable.
            self.failure = (
                f"{problem} ({str(error).strip()}), and this process cannot use the store anymore; nothing "
                "acknowledged is lost, and a write in flight may have taken effect: free disk space or raise the "
                "memory limit (ulimit -v), then close the store and open it again"
            )
            self.env.close()
            raise StoreFailedError(self.failure) from error

    def close(self) -> None:
        """Close the environment, and release the files and their locks."""
        is_inherited = self._forks != forking.forks
        if is_inherited:
            abandon_environment(self.env)
        elif hasattr(self, "env"):
            self.env.close()

        if self._tables:
            self._tables.close(is_inherited=is_inherited)
        # An `OpenFile` closes its descriptor when the last reference to it is dropped.
        self._file = None


def _is_free(size: int) -> bool:
    """Return whether mapping `size` more bytes takes no disk space, and no address space that may be needed."""
    is_64_bit = sys.maxsize > 2**32
    if disk.MAP_EXTENDS_FILE or disk.address_space_limit() or not is_64_bit:
        return False
    return disk.can_map(2 * size)


def copy_compactly(env: lmdb.Environment, source: Path, target: Path) -> bool:
    """Copy an index without its free pages; return False if the copy is unusable. No transaction may begin meanwhile.

    LMDB gives such a copy the transaction number 1. Groups rely on these numbers to grow, so the number in its second
    meta page is replaced.
    """
    number = (env.info()["last_txnid"] + 1) | 1  # LMDB expects an odd number in the second meta page.
    disk.unlink(target)
    file = disk.OpenFile(disk.open_file(target, write=True, create=disk.access_of(source)))
    disk.disable_copy_on_write(file.fd)
    disk.fault_point("copy index")
    env.copyfd(file.fd, compact=True)

    with disk.translated(f"cannot write {target}"):
        second_page_start = env.stat()["psize"]
        field = _TRANSACTION_NUMBER.pack(number)
        disk.write(file.fd, [field], second_page_start + _TRANSACTION_NUMBER_AT, len(field))

    # The layout of the meta page is internal to LMDB, so verify the result.
    with contextlib.closing(IndexMap(target, read_only=True, create=False)) as copy:
        if copy.env.info()["last_txnid"] != number:
            return False
        return bool(copy.env.stat()["entries"] == env.stat()["entries"])
