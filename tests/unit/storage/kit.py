"""Helpers for tests of the engine: simulate a crash or a busy lock, damage or copy the journal, and fail the disk.

A *position* is a byte address in the journal, and a *frame* is one record batch there. A *log* holds the batches of one
partition. A *fault point* is a place before a change of the disk, where the library calls `disk.on_fault_point`.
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
from kafkalite.backend.operation import Append, Operation
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import SealedBatch
from kafkalite.runtime import mutex
from kafkalite.storage import engine as engine_module
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk, locks
from kafkalite.system.locks import ProcessLock

LOG = 16
"""The id of the first log that is not internal."""
PATIENCE_S = 60
HEXDUMP_WIDTH = 16


class Killed(BaseException):
    """Raised by a test where a process would be killed. The library is not meant to catch it."""


class Fault:
    """In this block, the current thread raises `error` at its fault point number `at`, counted from 1.

    With `at=0`, nothing fails, and the fault points are only recorded.
    """

    def __init__(self, at: int, error: Callable[[], BaseException] = Killed) -> None:
        self._failing_number = at
        self._error = error
        self._thread = threading.get_ident()
        self.fault_points: list[str] = []
        """The names of the fault points that the thread has reached."""

    def __enter__(self) -> Self:
        disk.on_fault_point = self._on_fault_point
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        disk.on_fault_point = None

    def _on_fault_point(self, name: str) -> None:
        if threading.get_ident() == self._thread:
            self.fault_points.append(name)
            if len(self.fault_points) == self._failing_number:
                raise self._error()


@contextlib.contextmanager
def held_by_thread(lock: ProcessLock | mutex.RLock) -> Iterator[None]:
    """Hold the lock in another thread of this process for the length of the block."""
    is_held = threading.Event()
    may_release = threading.Event()

    def hold() -> None:
        is_held.set()
        may_release.wait(PATIENCE_S)

    def acquire_and_hold() -> None:
        if isinstance(lock, ProcessLock):
            lock.holding(PATIENCE_S, hold)
        else:
            with lock:
                hold()

    thread = threading.Thread(target=acquire_and_hold)
    thread.start()
    assert is_held.wait(PATIENCE_S)
    try:
        yield
    finally:
        may_release.set()
        thread.join()


@contextlib.contextmanager
def busy(store: kafkalite.Store) -> Iterator[None]:
    """Hold the store's write lock for the length of the block, as another process would."""
    # The lock belongs to this open file, so it excludes our own engine, and is released when the file is closed.
    with engine_of(store).place.file.open("r+b", buffering=0) as file:
        lock_call = disk.lock_call(file.fileno(), locks.FIRST_BYTE + locks.WRITE)
        ProcessLock("store's write", lock_call).take(PATIENCE_S)
        yield


def abandon(store: kafkalite.Store) -> None:
    """Leave a store as a killed process does: release its files and locks, but do not flush it or mark it as closed."""
    abandon_engine(engine_of(store))
    store._handle.is_closed = True


def marked_open(path: Path) -> kafkalite.Store:
    """Open a store, and mark it as open as its first write would."""
    store = kafkalite.connect(path)
    engine_of(store).prepare_to_write()
    return store


def abandon_engine(engine: Engine) -> None:
    """Release an engine's files and locks as a killed process does, even if stores still use it."""
    engine.is_open = False
    engine._is_ready = False
    with engine_module._registry_lock():
        identities = [identity for identity, candidate in engine_module._engines.items() if candidate is engine]
        for identity in identities:
            del engine_module._engines[identity]

    engine.wakeup.close()
    # Drop the open directory, which Windows could not remove otherwise.
    engine.member_files._directory = None

    opened = engine._opened
    # The background thread may be preparing a segment, which a killed process would not continue to do.
    with engine._pause_writers():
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
    """Simulate a reboot: the machine has another boot id from now on."""
    boot_id = os.urandom(16)
    monkeypatch.setattr(disk, "boot_id", lambda: boot_id)


def remount(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate that the file system was unmounted and mounted again, without a reboot."""
    previous_mount_number = disk.mount_number
    monkeypatch.setattr(disk, "mount_number", lambda fd: previous_mount_number(fd) + 1)


def copy(path: Path, target: Path) -> Path:
    """Copy a store's superblock and segments, but not its index, and return `target`. The store may be open."""
    if path.is_dir():
        target.mkdir(parents=True)
        for file in [path / "superblock", *path.glob("*.segment")]:
            shutil.copy(file, target / file.name)
    else:
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target)
    return target


def copied(path: Path, tmp_path: Path, name: str) -> Path:
    """Copy a store without its index to `name` in `tmp_path`, and return the path. A single file gets its suffix."""
    target_name = name if path.is_dir() else f"{name}.klite"
    return copy(path, tmp_path / target_name)


def journal_of(path: Path) -> Journal:
    """Return the journal of the store at `path`. The caller has to close it."""
    store_id = state_of(path).store_id
    return Journal(resolve(path).segments(store_id), store_id)


def regions_of(path: Path) -> list[segment.Region]:
    """Return the locations of a store's segments that have a valid header."""
    return [region for region in journal_of(path).segments.regions() if region.header]


def frames_of(path: Path, log_id: int | None = None) -> list[Frame]:
    """Return the valid frames of all segments by position. With `log_id`, return only that log's nonempty frames."""
    frames: list[Frame] = []
    with contextlib.closing(journal_of(path)) as journal:
        for region in journal.segments.regions():
            if region.header:
                frames.extend(journal.search(region.header.start))

    if log_id is None:
        return frames
    return [frame for frame in frames if frame.log_id == log_id and frame.length]


def where(path: Path, position: int) -> tuple[Path, int]:
    """Return the file that contains a position of the journal, and the byte offset in that file."""
    number = segment.number_of(position)
    byte = segment.byte_of(position)
    if path.is_dir():
        return path / f"{number:020d}.segment", byte
    (region,) = [region for region in regions_of(path) if region.number == number]
    return path, region.start + byte


def patch(path: Path, position: int, data: bytes) -> None:
    """Overwrite the journal's bytes at a position."""
    file, byte = where(path, position)
    with file.open("r+b") as stream:
        stream.seek(byte)
        stream.write(data)


def flip(path: Path, position: int, bit: int = 0) -> None:
    """Invert one bit of the journal's byte at a position."""
    file, byte = where(path, position)
    with file.open("r+b") as stream:
        stream.seek(byte)
        old_value = stream.read(1)[0]
        stream.seek(byte)
        stream.write(bytes([old_value ^ (1 << bit)]))


def state_of(path: Path) -> superblock.Superblock:
    """Read the superblock of the store at `path`."""
    fd = disk.open_file(resolve(path).file, write=False)
    try:
        block = superblock.read(fd, str(path))
    finally:
        disk.close(fd)
    assert block is not None
    return block


def values(store: kafkalite.Store, name: str = "t") -> list[bytes | None]:
    """Return the values of a topic, one partition after another."""
    topic = store.topic(name, create=False)
    topic_values: list[bytes | None] = []
    for partition in range(topic.partition_count):
        topic_values.extend(record.value for record in topic.read(partition))
    return topic_values


def batch(*data: bytes, **fields: Any) -> SealedBatch:
    """Return a native batch with a record for each value in `data`."""
    fields.setdefault("base_timestamp", 1_000)
    return native.encode(list(data), **fields)


def sized(size: int) -> SealedBatch:
    """Return a batch of one record that has exactly `size` bytes, including its header."""
    # The length of a value is encoded in fewer bytes if it is short, so the sample has about the same length.
    sample_value = bytes(size)
    overhead = batch(sample_value).size - len(sample_value)
    sized_batch = batch(bytes(size - overhead))
    assert sized_batch.size == size
    return sized_batch


def append(*data: bytes, log_id: int = LOG, **fields: Any) -> Operation:
    """Return an operation that appends one batch, without preconditions."""
    return Operation([Append(log_id, batch(*data, **fields))])


def hexdump(data: bytes) -> str:
    """Format bytes in hexadecimal. Consecutive lines of zeros become one `*`, but the last line is always shown."""
    lines = []
    for start in range(0, len(data), HEXDUMP_WIDTH):
        end = start + HEXDUMP_WIDTH
        row = data[start:end]
        if any(row) or end >= len(data):
            lines.append(f"{start:04x}  {row.hex(' ')}")
        elif not lines or lines[-1] != "*":
            lines.append("*")
    return "\n".join(lines) + "\n"


class BadDisk:
    """Makes flushes fail with EIO while `broken` is set. `good` and `bad` count those that succeeded and failed."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.broken = False
        self.times = -1
        """How many more flushes may fail. A negative number means no limit."""
        self.good = 0
        self.bad = 0
        self._flush: Callable[[int], None] = disk.flush
        monkeypatch.setattr(disk, "flush", self)

    def __call__(self, fd: int) -> None:
        if self.broken and self.times:
            self.times -= 1
            self.bad += 1
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._flush(fd)
        self.good += 1
