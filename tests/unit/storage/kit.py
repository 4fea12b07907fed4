"""Helpers for engine tests: simulate a crash, truncate, flip and copy bytes, and fail at a chosen step.

abandon      let a store go as a killed process does: nothing flushed, nothing sealed
reboot       from now on the machine says that it was started anew
copy         the journal alone to another place: superblock and segments, no index
flip, where  one bit of a file; where a position of the journal lies
Fault        an exception at the n-th step that this thread takes on the disk
held_by_thread  another thread holds a lock
busy         another process is writing
"""

import contextlib
import errno
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.common.operation import Append, Operation
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import SealedBatch
from kafkalite.storage import engine as engine_module
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk, locks
from kafkalite.system.locks import ProcessLock

LOG = 16
"""The first log that users get."""


class Killed(BaseException):
    """What a test raises where a process would be killed: nothing is meant to catch it."""


class Fault:
    """While it lasts, the n-th step (from 1) that this thread takes on the disk raises `error`; 0 only counts."""

    def __init__(self, at: int, error: Callable[[], BaseException] = Killed) -> None:
        self._at = at
        self._error = error
        self._thread = threading.get_ident()
        self.steps: list[str] = []

    def __enter__(self) -> Self:
        disk.on_fault_point = self._step
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        disk.on_fault_point = None

    def _step(self, name: str) -> None:
        if threading.get_ident() == self._thread:
            self.steps.append(name)
            if len(self.steps) == self._at:
                raise self._error()


@contextlib.contextmanager
def held_by_thread(lock: "ProcessLock | threading.RLock") -> Iterator[None]:
    """Another thread of this process holds the lock for the length of the block."""
    entered, leave = threading.Event(), threading.Event()

    def hold() -> None:
        entered.set()
        leave.wait(60)

    def run() -> None:
        if isinstance(lock, ProcessLock):
            lock.holding(60, hold)
        else:
            with lock:
                hold()

    thread = threading.Thread(target=run)
    thread.start()
    assert entered.wait(60)
    try:
        yield
    finally:
        leave.set()
        thread.join()


@contextlib.contextmanager
def busy(store: kafkalite.Store) -> Iterator[None]:
    """Another process is writing for the length of the block."""
    with engine_of(store).place.file.open("r+b", buffering=0) as file:
        ProcessLock("store's write", disk.lock_call(file.fileno(), locks.FIRST_BYTE + locks.WRITE)).take(60)
        yield


def abandon(store: kafkalite.Store) -> None:
    """Let a store go as a killed process does; the file descriptors and locks are given back."""
    abandon_engine(engine_of(store))
    store._handle.is_closed = True


def abandon_engine(engine: Engine) -> None:
    """The same for an engine, whoever uses it."""
    engine.is_open = engine._is_ready = False
    with engine_module._registry_lock():
        for key in [key for key, known in engine_module._engines.items() if known is engine]:
            del engine_module._engines[key]
    engine.wakeup.close()
    engine.member_files._directory = None  # Windows keeps an open directory
    opened = engine._opened
    with engine._pause_writers():  # a killed process prepares no segment any more
        opened.locks.close()
        opened.environment.close()
        opened.journal.close()
    opened.page.close()
    opened.locks.open.release()
    disk.close(opened.fd)


def abandon_at(path: Path) -> None:
    """Abandon the engine that a failed `connect` may have left at a path."""
    identity = disk.path_identity(resolve(path).file)
    engine = engine_module._engines.get(identity) if identity else None
    if engine is not None:
        abandon_engine(engine)


def reboot(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another boot id from now on."""
    boot_id = os.urandom(16)
    monkeypatch.setattr(disk, "boot_id", lambda: boot_id)


def remount(monkeypatch: pytest.MonkeyPatch) -> None:
    """The file system was unmounted and mounted again, without a reboot."""
    before = disk.mount_number
    monkeypatch.setattr(disk, "mount_number", lambda fd: before(fd) + 1)


def copy(path: Path, target: Path) -> Path:
    """The journal of the store at `path`, without its index, at `target`; as it is now, open or not."""
    if path.is_dir():
        target.mkdir(parents=True)
        for file in [path / "superblock", *path.glob("*.segment")]:
            shutil.copy(file, target / file.name)
    else:
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target)
    return target


def copied(path: Path, tmp_path: Path, name: str) -> Path:
    """`copy` under another name in the same layout."""
    return copy(path, tmp_path / (name if path.is_dir() else f"{name}.klite"))


def journal_of(path: Path) -> Journal:
    """The journal of the store at a path, to be closed by the caller."""
    place = resolve(path)
    fd = disk.open_file(place.file, write=False)
    try:
        found = superblock.read(fd, str(path))
    finally:
        disk.close(fd)
    assert found is not None
    return Journal(place.segments(found.store_id), found.store_id)


def extents_of(path: Path) -> list[segment.Extent]:
    """Where the segments of the store at a path are, those without a valid header left out."""
    return [extent for extent in journal_of(path).segments.extents() if extent.header]


def frames_of(path: Path, log_id: int | None = None) -> list[Frame]:
    """Every frame that verifies in any segment, in the order of positions."""
    journal = journal_of(path)
    try:
        return [
            found
            for extent in journal.segments.extents()
            if extent.header
            for found in journal.search(extent.header.start)
            if log_id is None or (found.log_id == log_id and found.length)
        ]
    finally:
        journal.close()


def where(path: Path, position: int) -> tuple[Path, int]:
    """The file that holds a position of the journal, and the byte in it."""
    number, byte = segment.number_of(position), segment.byte_of(position)
    if path.is_dir():
        return path / f"{number:020d}.segment", byte
    (extent,) = [extent for extent in extents_of(path) if extent.number == number]
    return path, extent.start + byte


def patch(path: Path, position: int, data: bytes) -> None:
    """Write over the journal's bytes at a position."""
    file, byte = where(path, position)
    with file.open("r+b") as stream:
        stream.seek(byte)
        stream.write(data)


def flip(path: Path, position: int, bit: int = 0) -> None:
    """Turn one bit of the journal's byte at a position."""
    file, byte = where(path, position)
    with file.open("r+b") as stream:
        stream.seek(byte)
        old = stream.read(1)[0]
        stream.seek(byte)
        stream.write(bytes([old ^ 1 << bit]))


def state_of(path: Path) -> superblock.Superblock:
    """What the superblock of a store says."""
    fd = disk.open_file(resolve(path).file, write=False)
    try:
        found = superblock.read(fd, str(path))
    finally:
        disk.close(fd)
    assert found is not None
    return found


def values(store: kafkalite.Store, name: str = "t") -> list[bytes | None]:
    """The values of a topic, partition after partition."""
    topic = store.topic(name, create=False)
    return [record.value for number in range(topic.partition_count) for record in topic.read(number)]


def batch(*data: bytes, **fields: Any) -> SealedBatch:
    """A batch of these values."""
    fields.setdefault("base_timestamp", 1_000)
    return native.encode(list(data), **fields)


def sized(size: int) -> SealedBatch:
    """A batch of one record that takes `size` bytes, envelope included; more than 64 KiB of it."""
    base = batch(bytes(70_000)).size - 70_000
    found = batch(bytes(size - base))
    assert found.size == size
    return found


def append(*data: bytes, log_id: int = LOG, **fields: Any) -> Operation:
    """An operation of one batch, unconditional."""
    return Operation([Append(log_id, batch(*data, **fields))])


def hexdump(data: bytes) -> str:
    """Bytes as text, 16 a line, runs of zero lines left out."""
    lines = []
    for at in range(0, len(data), 16):
        line = data[at : at + 16]
        if line.strip(b"\0") or at + 16 >= len(data):
            lines.append(f"{at:04x}  {line.hex(' ')}")
        elif not lines or lines[-1] != "*":
            lines.append("*")
    return "\n".join(lines) + "\n"


class BadDisk:
    """Flushes that fail with EIO while `broken`; counts them. `file` limits it to one file's flushes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.broken = False
        self.times = -1
        self.good = self.bad = 0
        self._flush: Callable[[int], None] = disk.flush
        monkeypatch.setattr(disk, "flush", self)

    def __call__(self, fd: int) -> None:
        if self.broken and self.times:
            self.times -= 1
            self.bad += 1
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._flush(fd)
        self.good += 1
