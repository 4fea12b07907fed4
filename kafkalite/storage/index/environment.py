"""An LMDB environment that survives killed processes where LMDB's locks are named semaphores, as on macOS.

LMDB has one lock for writers, and one for claiming a slot in the table of readers. The kernel does not release a
semaphore when its holder dies, and keeps its name until the next boot. So processes do not share these semaphores: each
has its own pair, whose names exist only while it opens the environment. Locks that the kernel does release exclude the
other processes instead: the store's WRITE lock for writers, and a byte of LMDB's lock file for the table of readers.

The header of that file, in LMDB 0.9:

    at  size  field
     8    32  name of the readers' semaphore. The first process chooses both names; the others open what they find here
    40     8  the last committed transaction
    56     4  padding; here, the pid that last locked the table of readers
    64    32  name of the writers' semaphore

A commit writes the meta page, and then the number of the transaction. If the process is killed in between, the next
writer would overwrite pages that the meta page refers to. So each writer first corrects the number, as LMDB does where
it can detect a dead writer.
"""

import contextlib
import functools
import importlib
import operator
import os
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import lmdb

from kafkalite.errors import StoreBusyError, UnsupportedError
from kafkalite.formats.records.checksum import hash64
from kafkalite.runtime.log import rarely
from kafkalite.system import descriptors, disk, forking, processes
from kafkalite.system.locks import FIRST_BYTE, ProcessLock

HEADER_SIZE: Final = 96
NAME_FIELDS: Final = slice(8, 40), slice(64, 96)
TRANSACTION_FIELD: Final = slice(40, 48)
HOLDER_FIELD: Final = slice(56, 60)
LMDB_PREFIX: Final = b"/MDB"
"""The prefix of the names that LMDB chooses for its semaphores."""
WARN_AFTER: Final = 5.0
"""Seconds to wait for the table of readers before a warning names the process that has locked it."""

T = TypeVar("T")


def open_environment(path: str, **options: Any) -> lmdb.Environment:
    """Call `lmdb.open`. With `lock`, the lock file must exist in full."""
    if disk.LMDB_USES_SEMAPHORES and options["lock"]:
        return _Environment(path, options)  # type: ignore[return-value]
    return _open(path, **options)


def abandon_environment(env: lmdb.Environment) -> None:
    """In a forked child: give up the parent's environment, without ever closing it.

    Closing it would free the parent's slots in the table of readers, and another process would then share one of them.
    """
    forking.keep_forever(env)
    wrapper: object = env
    if isinstance(wrapper, _Environment):
        wrapper.close_lock_file()


def _open(path: str, **options: Any) -> lmdb.Environment:
    """Call `lmdb.open`, even if this process has an environment of its parent that it has abandoned.

    py-lmdb refuses to open the same files twice, and has no public way to forget an environment.
    """
    try:
        # LMDB's files must not get descriptors 0 to 2, or output to a closed standard stream would overwrite them.
        return descriptors.above_standard(lambda: lmdb.open(os.fsencode(path), **options))
    except lmdb.Error as error:
        if not forking.forks or "already open" not in str(error):
            raise

    identities = vars(importlib.import_module("lmdb._envid"))
    original = identities["env_keys"]
    identities["env_keys"] = lambda *_: ()  # Without keys, py-lmdb cannot recognize the files.
    try:
        return descriptors.above_standard(lambda: lmdb.open(os.fsencode(path), **options))
    finally:
        identities["env_keys"] = original


class _Environment:
    """An `lmdb.Environment` with private semaphores."""

    def __init__(self, path: str, options: dict[str, Any]) -> None:
        # Closing any descriptor of the lock file releases LMDB's POSIX locks on it. So the file and its map are closed
        # right after the environment: not before it, and not by the garbage collector, when another one may be open.
        self._file: disk.OpenFile | None = disk.OpenFile(disk.open_file(Path(path + "-lock"), write=True))
        fd = self._file.fd
        self._resources = contextlib.ExitStack()
        self._last_read: weakref.ref[lmdb.Transaction] | None = None
        """Once this transaction is destroyed, py-lmdb has a slot for the next one. None if it may have no slot."""
        try:
            self._header = self._resources.enter_context(disk.map_shared(fd, HEADER_SIZE))
            self._committed = self._resources.enter_context(memoryview(self._header)[TRANSACTION_FIELD].cast("Q"))
            holder = self._resources.enter_context(memoryview(self._header)[HOLDER_FIELD].cast("I"))

            # `FIRST_BYTE` (2^61) lies far beyond the bytes that LMDB locks itself.
            acquire = disk.lock_call(fd, FIRST_BYTE)
            release = disk.unlock_call(fd, FIRST_BYTE)
            record_holder = functools.partial(operator.setitem, holder, 0, disk.process_id())
            self._readers_lock = ProcessLock(
                "index's reader",
                take=acquire,
                release=release,
                record_holder=record_holder,
                holder=lambda: processes.with_pid(holder[0]),
            )

            file_id = hash64(repr(disk.identity(fd)).encode())
            self._locked(self._open, path, file_id, options)
        except BaseException:
            if "_env" in vars(self):
                self._env.close()
            self.close_lock_file()
            raise

    def __getattr__(self, name: str) -> Any:
        return getattr(self._env, name)

    def _open(self, path: str, file_id: int, options: dict[str, Any]) -> None:
        """Open the environment with new semaphores, then remove their names. The table of readers must be locked."""
        from kafkalite.system import semaphores  # noqa: PLC0415  (it imports ctypes, which is slow)

        private_names = [b"/klite-%s%016x" % (kind, file_id) for kind in (b"r", b"w")]
        try:
            for name, field in zip(private_names, NAME_FIELDS, strict=True):
                self._header[field] = name.ljust(field.stop - field.start, b"\0")
                with disk.translated(f"cannot create a semaphore for {path}"):
                    semaphores.create(name)
            self._env = _open(path, lib_version=0, **options)
        finally:
            # In the first process to open the environment, LMDB replaces the names with its own.
            stored_names = [self._header[field].partition(b"\0")[0] for field in NAME_FIELDS]
            lmdb_names = [name for name in stored_names if name.startswith(LMDB_PREFIX)]
            for name in private_names + lmdb_names:
                semaphores.remove(name)

        if stored_names not in (private_names, lmdb_names):
            raise UnsupportedError(
                f"this build of LMDB {lmdb.version()} does not use POSIX semaphores, so kafkalite cannot recover its "
                "locks from a killed process: install the wheel from PyPI (pip install --force-reinstall lmdb)"
            )

    def _locked(self, call: Callable[..., T], *arguments: Any) -> T:
        """Lock the table of readers, and call a function that uses it. As in LMDB, the wait has no timeout."""
        try:
            return self._readers_lock.holding(WARN_AFTER, call, *arguments)
        except StoreBusyError as error:
            rarely.warning("%s", str(error))
        return self._readers_lock.holding(None, call, *arguments)

    def begin(self, db: None = None, parent: None = None, write: bool = False) -> lmdb.Transaction:
        """Begin a transaction. A writer holds WRITE, or is the only user of the index."""
        if not write:
            return self._begin_read()

        # The previous writer may have been killed after it wrote the meta page, but before it updated the lock file.
        self._committed[0] = self._env.info()["last_txnid"]
        return self._env.begin(db, parent, write)

    def _begin_read(self) -> lmdb.Transaction:
        """Begin a read transaction. Lock the table of readers only if it may have to claim a slot."""
        with self._readers_lock.threads:
            has_slot = self._last_read is not None and self._last_read() is None
            self._last_read = None  # If the transaction cannot begin, the slot is lost.
            try:
                owned: Any = self._env.begin() if has_slot else self._locked(self._env.begin)
                self._last_read = weakref.ref(owned)
                return owned  # type: ignore[no-any-return]
            finally:
                # After Ctrl-C, the traceback would keep the transaction open.
                owned = None

    def set_mapsize(self, size: int) -> None:
        """Resize the map, which frees this process's slots. No other thread may be reading."""
        self._last_read = None
        self._env.set_mapsize(size)

    def reader_check(self) -> int:
        """Remove the readers of dead processes from the table, and return their number."""
        return self._locked(self._env.reader_check)

    def close(self) -> None:
        """Close the environment. Later calls raise `lmdb.Error`."""
        self._env.close()
        self.close_lock_file()

    def close_lock_file(self) -> None:
        """Close the lock file without unlocking anything: a forked child shares its parent's lock."""
        # The new lock excludes only threads, so later calls never use the closed descriptor.
        self._readers_lock = ProcessLock("closed")
        self._resources.close()
        self._file = None
