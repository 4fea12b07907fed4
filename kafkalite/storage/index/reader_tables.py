"""The tables of readers: one for each PID namespace, so that containers can share an index.

A writer must not reuse a page that a reader may still see. So LMDB lists the readers in its lock file, by pid. But each
container has its own process 1, and the file's mutexes work only between programs with the same C library. So each
combination of namespace and C library gets its own lock file (`reader_table`). Table 0 is beside the index, and is the
only one unless containers share the store. The others are in `run/`. The shared page has an entry for each.

Readers use LMDB as it is. The writer connects the tables, while it holds the store's WRITE lock:

1. If the previous writer did not finish step 3, it stores the last committed number in every table (`catch_up`).
2. It stores the oldest snapshot of the other tables in its own table's stand-in, so that LMDB spares those pages
   (`protect_readers`). A reader that starts later sees the last commit, whose pages LMDB always spares.
3. After its commit, it stores the new number in every table (`announce`).

**Only the holder of WRITE stores a committed number.** A late store would undo a later commit. So after a writer is
killed or suspended in step 3, some tables are one commit behind until the next process gets WRITE. That commit has not
been acknowledged.

Tables are joined under the store's RECOVER lock, and created and removed under both RECOVER and WRITE. A table that has
once been unused is never joined again, so writers may forget it at any time.

Two words of the shared page belong to this module. Both change only under WRITE:

    state         0 while there has only been table 0, so that none of the steps is needed. Each new table adds
                  `NEW_TABLE`. The bit `UNANNOUNCED` is set from just before a commit until the end of step 3.
    oldest live   No live process has an older snapshot. Step 2 thus skips dead readers without a system call.
"""

import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

import lmdb

from kafkalite.errors import StoreBusyError, StoreFailedError, StoreLocationError
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.index import reader_table
from kafkalite.storage.index.reader_table import IDLE, IN_USE_BYTE, STAND_IN_PID, UNKNOWN_LAYOUT, Layout, Table
from kafkalite.system import disk, processes
from kafkalite.system.locks import FIRST_BYTE
from kafkalite.system.processes import Process
from kafkalite.system.shared_page import MAX_TABLES, TABLE_ENTRY_BYTES, SharedPage

# The indexes in `SharedPage.table_words`.
STATE_WORD: Final = 0
OLDEST_LIVE_WORD: Final = 1

UNANNOUNCED: Final = 1
NEW_TABLE: Final = 2
MAX_SILENCE_MS: Final = 600
"""A reader in another PID namespace counts as stopped when its last heartbeat is older than this."""

_ENTRY: Final = Struct(f"<Q3H{processes.ENCODED_BYTES}s")
"""A table's entry in the shared page: its key, its layout and its creator."""


class _Entry(NamedTuple):
    """What the shared page says about a table."""

    number: int
    inode: int
    key: int
    """Processes with the same key can use the same table; see `_own_key`."""
    layout: Layout
    creator: Process


class ReadTransaction(NamedTuple):
    """A read transaction: its process, the last write transaction that it sees, and the inode of its table."""

    process: Process
    transaction: int
    table_inode: int = 0


class ReaderTables:
    """One process's view of the tables. Call `reset` or `join`, and then `open`, all under RECOVER."""

    def __init__(self, index_path: Path, run: Path, page: SharedPage) -> None:
        self._index_path = index_path
        self._run = run
        self._page = page
        self.words = page.table_words
        self._key = _own_key()

        self._joined: _Entry | None = None
        self._lock_file: disk.OpenFile | None = None
        """The descriptor through which this process locks bytes of its table."""
        self._run_directory: disk.OpenFile | None = None
        """Later tables are opened through this descriptor, because the store may have been moved by then."""

        self._own: Table | None = None
        self._tables: dict[int, Table] = {}
        """The tables by inode, starting with this process's own. Empty if the store cannot have several."""
        self._others: list[Table] = []
        self.views: tuple[tuple[memoryview, int, int, int], ...] = ()
        """For C: the words and the layout of each of `_tables`."""
        self.known_state = 0
        """The shared state when `catch_up` last read the entries."""

    # Opening and closing

    def reset(self, index_path: Path, run: Path) -> None:
        """Forget all tables. No other process has the store open, which is now at these paths."""
        self._index_path = index_path
        self._run = run
        self._joined = None
        for entry in self._entries():
            self._remove(entry)
        self.words[OLDEST_LIVE_WORD] = 0

    def join(self) -> bool:
        """Find this process's table, and keep it in use. Return False if `open` has to create one, under WRITE."""
        for entry in self._entries():
            if entry.key != self._key:
                continue

            file = self._open_file(entry)
            if disk.HAS_PID_NAMESPACES and not reader_table.keep_in_use(file):
                continue

            self._joined = entry
            self._lock_file = file
            return True
        return False

    def is_any_in_use(self) -> bool:
        return any(reader_table.is_in_use(self._open_file(entry)) for entry in self._entries())

    def open(self, open_at: Callable[[Path], lmdb.Environment]) -> lmdb.Environment:
        """Open the index with this process's table. `open_at` calls `lmdb.open` with a path."""
        entry = self._joined or self._create()
        self._env = self._open_through_link(entry.number, open_at) if entry.number else open_at(self._index_path)
        try:
            if disk.LMDB_USES_POSIX_LOCKS:
                self._replace_posix_locks(entry.number)
            if disk.HAS_PID_NAMESPACES:
                entry = self._map_tables(entry)
            if not self._joined:
                self._register(entry)
                self.catch_up()
            # The slots of dead processes are freed here, at the latest.
            self._env.reader_check()
        except BaseException:
            self._env.close()
            raise
        return self._env

    def _create(self) -> _Entry:
        """Remove the unused tables, and create the file of a new one."""
        numbers_in_use = set()
        for entry in self._entries():
            if not reader_table.is_in_use(self._open_file(entry)):
                self._remove(entry)
            elif entry.layout == UNKNOWN_LAYOUT:
                raise self._unknown_layout_error(entry.creator)
            else:
                numbers_in_use.add(entry.number)

        # Processes that are already running can open only the tables in `run/`.
        first_number = 1
        if not numbers_in_use:
            first_number = 0
            self.words[STATE_WORD] = self.known_state = 0
        number = next((free for free in range(first_number, MAX_TABLES) if free not in numbers_in_use), None)
        if number is None:
            raise StoreBusyError(
                f"{self._index_path} is open in {len(numbers_in_use)} containers, which is the limit: close the store "
                "in some of them, and mount /proc where it is missing, because each process without it counts as one"
            )

        path = self._path(number)
        file = reader_table.create_file(path, self._index_path)
        if disk.HAS_PID_NAMESPACES and reader_table.is_in_use(file):
            # A killed process has not finished exiting. LMDB would not reset the file that it has left.
            disk.unlink(path)
            file = reader_table.create_file(path, self._index_path)

        if numbers_in_use:
            self._check_is_accessible(path, numbers_in_use)

        self._lock_file = file
        _, inode = disk.identity(file.fd)
        return _Entry(number, inode, self._key, UNKNOWN_LAYOUT, processes.current())

    def _check_is_accessible(self, path: Path, numbers_in_use: set[int]) -> None:
        """Remove a new table, and raise, if the running processes may be unable to open it, and thus to write."""
        access = disk.access_of(path)
        store_access = disk.access_of(self._index_path)
        is_shared = access.mode & stat.S_IWOTH or (access.mode & stat.S_IWGRP and access.gid == store_access.gid)
        owners = {disk.access_of(self._path(number)).uid for number in numbers_in_use}
        if is_shared or owners == {access.uid}:
            return

        disk.unlink(path)
        raise StoreLocationError(
            f"{self._index_path} is in use by another user, and this process cannot give its new files to the store's "
            f"group {store_access.gid}: add that group to the container, or set the set-group-ID bit of the store's "
            "directories (chmod g+s)"
        )

    def _open_through_link(self, number: int, open_at: Callable[[Path], lmdb.Environment]) -> lmdb.Environment:
        """Open the index through a temporary link, because LMDB names its lock file after the path that it opens."""
        link = self._run / f"readers-{number}"
        disk.unlink(link)  # An existing link may be a stranger's.
        try:
            disk.make_link(link, Path("..", self._index_path.name))
            return open_at(link)
        finally:
            disk.unlink(link)

    def _replace_posix_locks(self, number: int) -> None:
        """Hold LMDB's locks through an open file description instead. This process must not have a slot yet.

        A process loses its POSIX locks when it closes any descriptor of the file, as `shutil.copytree` does. Without
        byte 0, the next process resets the table while it is in use. Without the byte at its pid, the process counts as
        dead, and writers reuse the pages that it reads.
        """
        assert self._lock_file is not None
        fd = self._lock_file.fd
        path = self._path(number)
        with disk.translated(f"cannot lock {path}"):
            disk.lock_call(fd, IN_USE_BYTE, exclusive=False)()
            disk.lock_call(fd, STAND_IN_PID, exclusive=False)()

            # The lock on the pid is exclusive, so closing a descriptor must first release LMDB's POSIX locks.
            disk.close(disk.open_file(path, write=False))
            disk.lock_call(fd, disk.process_id())()

    def _map_tables(self, entry: _Entry) -> _Entry:
        """Map this process's table and the others. Return its entry, with the layout if that was not known yet."""
        own = Table(self._open_file(entry), entry.layout, entry.creator)
        if not self._joined:
            own.measure(self._env)

        if own.layout != UNKNOWN_LAYOUT:
            self._run_directory = disk.OpenFile(disk.open_directory(self._run))
            self._own = own
            self._tables = {entry.inode: own}
            self._map_new_tables()
        elif entry.number:
            raise self._unknown_layout_error(entry.creator)
        return entry._replace(layout=own.layout)

    def _unknown_layout_error(self, process: Process) -> StoreLocationError:
        return StoreLocationError(
            f"{self._index_path} cannot be shared with another PID namespace, because the LMDB of process {process} "
            "has an unknown layout: install the wheel from PyPI (pip install --force-reinstall lmdb), or use a server"
        )

    def close(self, *, is_inherited: bool) -> None:
        """Close the environment, and release the files. A forked child must not release its parent's locks."""
        if hasattr(self, "_env") and not is_inherited:
            self._env.close()
        if self._lock_file and disk.LMDB_USES_POSIX_LOCKS and not is_inherited:
            disk.unlock_call(self._lock_file.fd, 0, count=FIRST_BYTE)()

        self._lock_file = None
        self._run_directory = None
        self._own = None
        self._set_tables({})

    # The entries in the shared page

    def _entries(self) -> list[_Entry]:
        entries = []
        for number, inode in enumerate(self._page.table_inodes):
            if inode:
                key, *layout, creator = _ENTRY.unpack_from(self._page.table_entries, number * TABLE_ENTRY_BYTES)
                entries.append(_Entry(number, inode, key, Layout(*layout), processes.decode(creator)))
        return entries

    def _register(self, entry: _Entry) -> None:
        """Make a new table known to the other processes. The inode comes last, because it makes the entry valid."""
        if entry.number:
            self.words[STATE_WORD] += NEW_TABLE
        start = entry.number * TABLE_ENTRY_BYTES
        _ENTRY.pack_into(self._page.table_entries, start, entry.key, *entry.layout, entry.creator.encode())
        self._page.table_inodes[entry.number] = entry.inode

    def _remove(self, entry: _Entry) -> None:
        """Remove an unused table. The file of table 0 stays until the store is closed."""
        self._page.table_inodes[entry.number] = 0
        if entry.number:
            disk.unlink(self._path(entry.number))

    def _path(self, number: int) -> Path:
        if number:
            return self._run / f"readers-{number}-lock"
        return Path(f"{self._index_path}-lock")

    def _open_file(self, entry: _Entry) -> disk.OpenFile:
        """Open a table, and make sure that it is the file that its other users have."""
        path = self._path(entry.number)
        directory = self._run_directory.fd if self._run_directory and entry.number else None
        with suppress(FileNotFoundError):
            file = disk.OpenFile(disk.open_file(path, write=True, directory=directory))
            _, inode = disk.identity(file.fd)
            if inode == entry.inode and disk.file_size(file.fd) >= reader_table.LOCK_FILE_SIZE:
                return file
        raise index_replaced_error(path)

    def _map_new_tables(self) -> None:
        """Add the tables that other processes have created, and forget those that are unused."""
        is_first_call = not self.views
        tables = dict(self._tables)
        for entry in self._entries():
            # Table 0 is older than all others. So a later call can only lack it because it is unused.
            if entry.inode not in tables and (entry.number or is_first_call):
                tables[entry.inode] = Table(self._open_file(entry), entry.layout, entry.creator)
        self._set_tables(tables)

    def _set_tables(self, tables: dict[int, Table]) -> None:
        """Keep those of these tables that are in use."""
        tables_in_use = {inode: table for inode, table in tables.items() if table is self._own or table.is_in_use()}
        others = [table for table in tables_in_use.values() if table is not self._own]
        views = tuple((table.words, *table.layout) for table in tables_in_use.values())

        self._tables = tables_in_use
        self._others = others
        self.views = views

    # The writer's steps, under WRITE

    def catch_up(self) -> None:
        """Step 1: unless nothing has happened, find new tables, and store the last committed number in all."""
        if self.words[STATE_WORD] == self.known_state or self._own is None:
            return

        self._map_new_tables()
        # LMDB takes this number from the index itself.
        self.announce(self._env.info()["last_txnid"])
        self.known_state = self.words[STATE_WORD]

    def protect_readers(self) -> None:
        """Step 2: make the stand-in as old as the oldest reader of the other tables. Only writers look at it."""
        oldest_live = self.words[OLDEST_LIVE_WORD]
        oldest = IDLE
        for table in self._others:
            for number in table.snapshots():
                if oldest_live <= number < oldest:
                    oldest = number

        if own := self._own:
            own.words[own.layout.first_slot] = oldest

    def commit(self, transaction: lmdb.Transaction) -> None:
        """Commit a write transaction, and do step 3."""
        own = self._own
        assert own is not None
        self.words[STATE_WORD] |= UNANNOUNCED
        transaction.commit()
        # This is not always the transaction's own number, because LMDB skips a commit that changes nothing.
        self.announce(own.words[own.layout.committed])

    def announce(self, number: int) -> None:
        """Step 3: store the number of the last commit in every table."""
        for words, committed, _, _ in self.views:
            words[committed] = number
        self.words[STATE_WORD] &= ~UNANNOUNCED

    def release_dead_readers(self, last_transaction: int) -> bool:
        """Let LMDB reuse the pages that only dead processes were reading, and forget unused tables.

        Return whether the oldest snapshot is newer than at the last call, so that pages may have become free.
        """
        if self.words[STATE_WORD]:
            self.catch_up()
            self._set_tables(self._tables)

        # A reader that is starting may not show its number yet, which can be that of the commit before the last.
        numbers = [reader.transaction for reader in self.readers()]
        oldest_live = min([last_transaction - 1, *numbers])
        has_advanced = oldest_live > self.words[OLDEST_LIVE_WORD]
        if has_advanced:
            self.words[OLDEST_LIVE_WORD] = oldest_live
        return has_advanced

    # Readers

    def readers(self) -> list[ReadTransaction]:
        """Return the read transactions of all live processes. Clear the slots of dead ones in this process's table."""
        if self._own is None:
            return self._readers_from_lmdb()

        readers = []
        for inode, table in self._tables.items():
            for pid, number in table.readers():
                if table.is_alive(pid):
                    readers.append(ReadTransaction(table.creator._replace(pid=pid), number, inode))
                elif table is self._own:
                    self._env.reader_check()
        return readers

    def _readers_from_lmdb(self) -> list[ReadTransaction]:
        """Do the work of `readers` for a table that is not mapped. This also tests every idle process."""
        self._env.reader_check()
        # LMDB prints a heading, and then the pid, thread and transaction of each slot. An idle slot has "-".
        rows = [line.split() for line in self._env.readers().splitlines()[1:]]
        return [ReadTransaction(processes.with_pid(int(pid)), int(number)) for pid, _, number in rows if number != "-"]

    def is_stopped(self, reader: ReadTransaction) -> bool:
        """Return whether a reader's process is suspended, or seems to be because it writes no heartbeats."""
        table = self._tables.get(reader.table_inode)
        if table is None or table is self._own:
            return reader.process.is_stopped()
        return table.silence_ms(reader.process.pid) > MAX_SILENCE_MS

    def write_heartbeat(self) -> None:
        """Show the users of the other tables that this process is running. Any thread may call this."""
        if own := self._own:
            own.write_heartbeat(disk.process_id())


def _own_key() -> int:
    """Return a number that is equal in two processes if they can use the same table."""
    if not disk.HAS_PID_NAMESPACES:
        return 0
    # Without /proc, a process cannot identify its namespace, and shares its table with no other.
    namespace = disk.pid_namespace() or disk.random_bytes(16)
    major, minor, *_ = lmdb.version()
    return hash64(repr((namespace, disk.binary_interface(), major, minor)).encode())


def index_replaced_error(path: Path) -> StoreFailedError:
    return StoreFailedError(
        f"{path}, a part of the index, was removed or replaced while the store is open: close the store in all "
        "processes, then reopen it to rebuild the index. Containers must all mount the directory that contains it"
    )
