"""Simulated power cuts: every change that a store makes to the disk is recorded, and the power can fail after any.

    with Machine(root) as machine:                      # records the changes below `root`
        use(kafkalite.connect(root / "store.klite"))
    disk = Disk()
    for change in machine.changes:                      # a power cut after each change
        disk.apply(change)
        image = disk.cut(Outcome("torn", sectors=0.5, seed=7))
        with Machine(place, image, boot=1):             # the files as the power cut left them, and another boot id
            verify(kafkalite.connect(place / "store.klite"))

`Machine` replaces the functions of `system.disk`. Files keep their identity (device and inode) when an image is
restored, and every index has the same one, as on a file system that reuses inodes. So only what the store itself has
written can decide whether an index is trusted. The *derived* files are not part of the simulated disk: `run/`, and the
index, which LMDB writes without `system.disk`. A machine only keeps a copy of the index as it was at each change.

`Disk` is the strictest reading of POSIX. A flush of a file makes its bytes and its size durable, not its name; a flush
of a directory makes the names in it durable, not the name of the directory itself. An `Outcome` determines what a power
cut keeps of the unflushed changes, in three independent respects:

    sectors   Each sector has its flushed contents, or those after any one of the later writes to it. So writes are
              dropped, reordered and torn, but the writes to one sector stay in order.
    sizes     A file has any size that it has had since its flush, or one in between. Unwritten bytes are zeros.
    names     Each creation, removal and renaming is either kept or lost. A lost directory takes its contents with it.
"""

import contextlib
import itertools
import os
import random
import re
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from kafkalite.system import disk
from kafkalite.system.access import FileAccess
from kafkalite.system.platform import native

SECTOR: Final = 512
PAGE: Final = 4096
DIRECTORY: Final = -1
"""Takes the place of the inode in the entry of a subdirectory."""
DEVICE: Final = 42
INDEX_INODE: Final = 1
_FIRST_INODE: Final = 100
_DERIVED: Final = re.compile(r"(^|/)(index(-new|-reserve|-seal)?(-lock)?|run|mount-[0-9a-f-]+|\.gitignore)(/|$)")


class Change(NamedTuple):
    """One change to a disk. `inode` is the file's, `name` and `target` are paths below the machine's root.

    A flush is recorded when it ends. Its `size` is the number of changes that were recorded while it ran.
    """

    kind: str
    inode: int = 0
    position: int = 0
    size: int = 0
    data: bytes = b""
    name: str = ""
    target: str = ""


class Image(NamedTuple):
    """The contents of a disk: its directories, and the (inode, bytes) of each file by name."""

    directories: Sequence[str]
    files: Mapping[str, tuple[int, bytes]]

    def digest(self) -> bytes:
        """Return a hash that only equal images share."""
        inodes = [(name, inode) for name, (inode, _) in self.files.items()]
        hasher = blake2b(repr((self.directories, inodes)).encode())
        for _, data in self.files.values():
            hasher.update(blake2b(data).digest())
        return hasher.digest()


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a power cut keeps of the unflushed changes. The random choices are drawn from `seed`."""

    name: str
    sectors: float = 0.0
    """The probability that a piece of a write is kept."""
    names: float = 0.0
    """The probability that a change of a directory is kept."""
    sizes: float = 0.0
    """The probability that a file keeps its newest size. Otherwise it has its flushed size, or one in between."""
    unit: int = SECTOR
    """The number of bytes that the disk writes in one piece. With 0, each write is one piece."""
    seed: int = 0


LOST: Final = Outcome("all lost")
KEPT: Final = Outcome("all kept", sectors=1.0, names=1.0, sizes=1.0)
WITHOUT_NAMES: Final = Outcome("names lost", sectors=1.0, sizes=1.0)
WITHOUT_BYTES: Final = Outcome("bytes lost", names=1.0, sizes=1.0)
WITHOUT_SIZES: Final = Outcome("sizes lost", sectors=1.0, names=1.0)


def torn(seed: int) -> Outcome:
    """Return a random outcome: writes are torn at 512 bytes or at 4 KiB, or are dropped and reordered whole."""
    chance = random.Random(seed)
    unit = chance.choice((SECTOR, PAGE, 0))
    sectors = chance.choice((0.2, 0.5, 0.8, 0.95))
    names = chance.choice((0.0, 0.5, 1.0))
    sizes = chance.choice((0.0, 0.7, 1.0))
    kind = f"torn at {unit}" if unit else "reordered"
    return Outcome(f"{kind}, seed {seed}", sectors, names, sizes, unit, seed)


# The disk


class _File:
    """A file's flushed bytes, its current bytes in the page cache, and the numbered changes between the two."""

    def __init__(self, data: bytes = b"") -> None:
        self.durable = data
        self.cache = bytearray(data)
        self.pending: list[tuple[int, Change]] = []

    def apply(self, number: int, change: Change) -> None:
        _apply_change(self.cache, change)
        self.pending.append((number, change))

    def flush(self, end_number: int) -> None:
        """Make the changes before number `end_number` durable. The later ones were made while the flush ran."""
        late_changes = [(number, change) for number, change in self.pending if number >= end_number]
        if late_changes:
            flushed = bytearray(self.durable)
            for _, change in self.pending[: -len(late_changes)]:
                _apply_change(flushed, change)
            self.durable = bytes(flushed)
        elif self.pending:
            self.durable = bytes(self.cache)
        self.pending = late_changes

    def cut(self, outcome: Outcome, chance: random.Random) -> bytes:
        """Return the bytes that a power cut leaves."""
        if not self.pending:
            return self.durable
        if outcome.sectors == outcome.sizes == 1:
            return bytes(self.cache)

        # Replay the changes in a page cache. After each one, some of the pieces that it has touched reach the disk.
        cache = bytearray(self.durable)
        on_disk = bytearray(self.durable)
        sizes = [len(self.durable)]
        for _, change in self.pending:
            start, end = _apply_change(cache, change, len(self.durable))
            _pad(on_disk, len(cache))
            sizes.append(len(cache))
            if not outcome.sectors:
                continue
            for piece in _pieces(start, end, outcome.unit):
                if chance.random() < outcome.sectors:
                    on_disk[piece] = cache[piece].ljust(len(on_disk[piece]), b"\0")

        size = _size_after_cut(sizes, outcome, chance)
        return bytes(on_disk[:size]).ljust(size, b"\0")


def _pad(data: bytearray, size: int) -> None:
    """Append zeros until the data has at least `size` bytes."""
    if len(data) < size:
        data.extend(bytes(size - len(data)))


def _apply_change(data: bytearray, change: Change, durable_size: int = 0) -> tuple[int, int]:
    """Apply a change to a file's bytes. Return the (start, end) of what may now differ from the flushed bytes."""
    if change.kind == "truncate":
        old_size = len(data)
        del data[change.size :]
        _pad(data, change.size)
        return change.size, max(old_size, change.size)

    start = change.position
    end = start + change.size
    _pad(data, end)
    if change.kind == "write":
        data[start:end] = change.data
        return start, end
    if change.kind == "preallocate":
        return start, start

    # The change writes zeros. Over zeros beyond the flushed size, as in most of a new segment, that changes nothing.
    if start >= durable_size and data.count(0, start, end) == change.size:
        return start, start
    data[start:end] = bytes(change.size)
    return start, end


def _pieces(start: int, end: int, unit: int) -> Iterator[slice]:
    """Yield the aligned pieces of `unit` bytes that cover a range. With unit 0, yield one piece of whole sectors."""
    if unit:
        for position in range(start - start % unit, end, unit):
            yield slice(position, position + unit)
    elif start < end:
        padding = -end % SECTOR
        yield slice(start - start % SECTOR, end + padding)


def _size_after_cut(sizes: Sequence[int], outcome: Outcome, chance: random.Random) -> int:
    """Choose a file's size, given all that it has had, from the flushed size to the newest."""
    if not outcome.sizes:
        return sizes[0]
    if chance.random() < outcome.sizes:
        return sizes[-1]
    if chance.random() < 0.5:
        return sizes[0]

    sector_boundary = chance.randint(min(sizes), max(sizes)) // SECTOR * SECTOR
    size_in_between = max(sector_boundary, min(sizes))
    former_size = chance.choice(sizes)
    return chance.choice((former_size, size_in_between))


class _Directory:
    """A directory's flushed entries, and its later updates. An update maps names to inodes, or to None if removed."""

    def __init__(self, names: Mapping[str, int] | None = None) -> None:
        self.durable: dict[str, int] = dict(names or {})
        self.pending: list[dict[str, int | None]] = []

    def flush(self) -> None:
        self.durable = self.cut(KEPT, random.Random(0))
        self.pending.clear()

    def cut(self, outcome: Outcome, chance: random.Random) -> dict[str, int]:
        """Return the entries that a power cut leaves."""
        names: dict[str, int | None] = dict(self.durable)
        for update in self.pending:
            if outcome.names and chance.random() < outcome.names:
                names |= update
        return {name: inode for name, inode in names.items() if inode is not None}


class Disk:
    """A disk to which recorded changes are applied one by one. `cut` returns what a power cut would leave.

    The disk ignores each flush for which `lies(change)` is true, like a drive that only pretends to flush.
    """

    def __init__(self, image: Image | None = None, lies: Callable[[Change], bool] | None = None) -> None:
        self._lies = lies
        self._change_count = 0
        self._files: dict[int, _File] = {}
        self._directories: dict[str, _Directory] = {"": _Directory()}

        if image is not None:
            self._directories |= {name: _Directory() for name in image.directories}
            for name in image.directories:
                self._set_entry(name, DIRECTORY)
            for name, (inode, data) in image.files.items():
                self._files[inode] = _File(data)
                self._set_entry(name, inode)
            for directory in self._directories.values():
                directory.flush()

    def apply(self, change: Change) -> None:
        """Apply the next change."""
        number = self._change_count
        self._change_count += 1
        is_flush = change.kind in ("flush", "flush directory")
        if is_flush and self._lies is not None and self._lies(change):
            return

        match change.kind:
            case "flush":
                self._files[change.inode].flush(number - change.size)
            case "flush directory":
                self._directories[change.name].flush()
            case "create":
                self._files[change.inode] = _File()
                self._set_entry(change.name, change.inode)
            case "mkdir":
                self._directories[change.name] = _Directory()
                self._set_entry(change.name, DIRECTORY)
            case "unlink":
                self._set_entry(change.name, None)
            case "rename":
                self._rename(change)
            case _:
                self._files[change.inode].apply(number, change)

    def _set_entry(self, name: str, inode: int | None) -> None:
        parent, _, entry = name.rpartition("/")
        self._directories[parent].pending.append({entry: inode})

    def _rename(self, change: Change) -> None:
        parent, _, old_entry = change.name.rpartition("/")
        target_parent, _, new_entry = change.target.rpartition("/")
        assert parent == target_parent, "an engine renames within a directory"
        # Both entries are in one update, because a rename is atomic.
        self._directories[parent].pending.append({old_entry: None, new_entry: change.inode})

    def cut(self, outcome: Outcome) -> Image:
        """Return what is on the disk when the power comes back."""
        chance = random.Random(outcome.seed)
        directories = []
        files = {}
        for name in sorted(self._directories):  # A parent sorts before its subdirectories.
            if name:
                # Except for the root, a directory survives only if its parent and its entry there do.
                parent, _, own_entry = name.rpartition("/")
                if parent and parent not in directories:
                    continue
                if self._entries_after_cut(parent, outcome).get(own_entry) != DIRECTORY:
                    continue
                directories.append(name)

            for entry, inode in self._entries_after_cut(name, outcome).items():
                if inode != DIRECTORY:
                    file_name = f"{name}/{entry}".lstrip("/")
                    files[file_name] = (inode, self._files[inode].cut(outcome, chance))
        return Image(directories, files)

    def _entries_after_cut(self, directory: str, outcome: Outcome) -> dict[str, int]:
        # Each directory has a seed of its own, so that repeated calls for it agree.
        chance = random.Random(f"{outcome.seed} {directory}")
        return self._directories[directory].cut(outcome, chance)


# The machine


class Machine:
    """A context in which this process runs on a simulated machine, whose disk is everything below `root`.

    `changes` lists the changes to that disk. `indexes[n]` has the bytes of the file `index` at the time of
    `changes[n]`, or None if there was none. With an image, entering the context replaces the contents of `root`.
    """

    def __init__(self, root: Path, image: Image | None = None, *, boot: int = 0, index: Path | None = None) -> None:
        self.root = root
        self.changes: list[Change] = []
        self.indexes: list[bytes | None] = []
        self._boot = blake2b(f"boot {boot}".encode(), digest_size=16).digest()
        self._index = index
        self._inodes: dict[tuple[int, int], int] = {}
        """The simulated inodes, by real device and inode."""
        self._lock = threading.RLock()
        """Held while a change is made and recorded, so that `changes` has the real order."""
        self._real: dict[str, Any] = {}
        """The original functions of `disk`, by name."""
        self._image = image

        used_inodes = [inode for inode, _ in image.files.values()] if image else []
        self._unused_inodes = itertools.count(max(used_inodes, default=_FIRST_INODE) + 1)

    def __enter__(self) -> Self:
        if self._image is not None:
            self._restore(self._image)
        for name in _REPLACED_FUNCTIONS:
            self._real[name] = getattr(disk, name)
            setattr(disk, name, getattr(self, f"_{name}"))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for name, function in self._real.items():
            setattr(disk, name, function)

    def _restore(self, image: Image) -> None:
        shutil.rmtree(self.root, ignore_errors=True)
        self.root.mkdir(parents=True)
        for name in image.directories:
            (self.root / name).mkdir()
        for name, (inode, data) in image.files.items():
            path = self.root / name
            path.write_bytes(data)
            status = path.stat()
            self._inodes[status.st_dev, status.st_ino] = inode

    def image(self) -> Image:
        """Return the current contents of the root, flushed or not, without the derived files."""
        directories = []
        files = {}
        for path in sorted(self.root.rglob("*")):
            if self._name(path) is None:
                continue

            name = str(path.relative_to(self.root))
            if path.is_dir():
                directories.append(name)
            elif path.is_file():
                files[name] = (self._inode(path.stat()), path.read_bytes())
        return Image(directories, files)

    # What is recorded

    def _record(self, change: Change) -> None:
        self.indexes.append(self._read_index())
        self.changes.append(change)

    def _read_index(self) -> bytes | None:
        if self._index is None:
            return None
        try:
            data = self._index.read_bytes()
        except FileNotFoundError:
            return None

        if self.indexes and self.indexes[-1] == data:
            return self.indexes[-1]  # Equal copies share their memory.
        return data

    def _name(self, path: Path) -> str | None:
        """Return a path relative to the root, or None if it is outside the root or derived."""
        text = str(path)
        root = str(self.root)
        if text == root:
            return ""
        if not text.startswith(f"{root}/"):
            return None
        name = text.removeprefix(f"{root}/")
        return None if _DERIVED.search(name) else name

    def _inode(self, status: os.stat_result) -> int:
        """Return the simulated inode of a file, and assign one if it has none."""
        key = (status.st_dev, status.st_ino)
        if key not in self._inodes:
            self._inodes[key] = next(self._unused_inodes)
        return self._inodes[key]

    def _inode_of(self, fd: int) -> int | None:
        """Return the simulated inode of an open file, or None if the file is not on this disk."""
        status = os.fstat(fd)
        return self._inodes.get((status.st_dev, status.st_ino))

    # Replacements for the functions of `disk`, which `__enter__` finds by their names

    def _boot_id(self) -> bytes:
        return self._boot

    def _identity(self, fd: int) -> tuple[int, int]:
        with self._lock:
            return DEVICE, self._inode(os.fstat(fd))

    def _path_identity(self, path: Path) -> tuple[int, int] | None:
        try:
            status = path.stat()
        except FileNotFoundError, NotADirectoryError:
            return None
        with self._lock:
            inode = INDEX_INODE if _DERIVED.search(path.name) else self._inode(status)
            return DEVICE, inode

    def _entry_identity(self, directory: int, name: str) -> tuple[int, int] | None:
        try:
            status = native.stat_entry(directory, name)
        except FileNotFoundError:
            return None
        with self._lock:
            return DEVICE, self._inode(status)

    def _open_file(self, path: Path, *, create: bool | FileAccess = False, **options: Any) -> int:
        with self._lock:
            name = self._name(path)
            is_new = create and not path.exists()
            fd: int = self._real["open_file"](path, create=create, **options)
            if is_new:
                status = os.fstat(fd)
                # The file system may have reused the inode of a removed file, also for a derived one.
                self._inodes.pop((status.st_dev, status.st_ino), None)
                if name is not None:
                    self._record(Change("create", self._inode(status), name=name))
            return fd

    def _write(self, fd: int, buffers: Sequence[bytes | memoryview], position: int, size: int) -> None:
        with self._lock:
            self._real["write"](fd, buffers, position, size)
            self._record_for_file(fd, Change("write", position=position, size=size, data=b"".join(buffers)))

    def _fill_with_zeros(self, fd: int, start: int, end: int) -> None:
        with self._lock:
            self._real["fill_with_zeros"](fd, start, end)
            self._record_for_file(fd, Change("zeros", position=start, size=end - start))

    def _punch_hole(self, fd: int, start: int, end: int) -> bool:
        with self._lock:
            is_punched: bool = self._real["punch_hole"](fd, start, end)
            self._record_for_file(fd, Change("zeros", position=start, size=end - start))
            return is_punched

    def _preallocate(self, fd: int, start: int, end: int) -> None:
        with self._lock:
            self._real["preallocate"](fd, start, end)
            self._record_for_file(fd, Change("preallocate", position=start, size=end - start))

    def _truncate(self, fd: int, size: int) -> None:
        with self._lock:
            self._real["truncate"](fd, size)
            self._record_for_file(fd, Change("truncate", size=size))

    def _flush(self, fd: int) -> None:
        count_before = len(self.changes)
        # The lock is not held here, so that other threads can write during the flush, as on a real disk.
        self._real["flush"](fd)
        with self._lock:
            self._record_for_file(fd, Change("flush", size=len(self.changes) - count_before))

    def _record_for_file(self, fd: int, change: Change) -> None:
        inode = self._inode_of(fd)
        if inode is not None:
            self._record(change._replace(inode=inode))

    def _flush_directory(self, path: Path, directory: int | None = None) -> None:
        with self._lock:
            self._real["flush_directory"](path, directory)
            name = self._name(path)
            if name is not None:
                self._record(Change("flush directory", name=name))

    def _rename(self, source: Path, target: Path) -> None:
        with self._lock:
            inode = self._inode(source.stat())
            self._real["rename"](source, target)
            source_name = self._name(source)
            target_name = self._name(target)
            if target_name is None:
                return

            if source_name is not None:
                self._record(Change("rename", inode, name=source_name, target=target_name))
            else:
                # The file comes from `run/`, which is not on this disk. So it counts as written only now.
                data = target.read_bytes()
                self._record(Change("create", inode, name=target_name))
                self._record(Change("write", inode, position=0, size=len(data), data=data))

    def _unlink(self, path: Path, directory: int | None = None) -> None:
        with self._lock:
            was_there = path.exists()
            self._real["unlink"](path, directory)
            name = self._name(path)
            if was_there and name is not None:
                self._record(Change("unlink", name=name))

    def _make_directory(self, path: Path, mode: int = 0o755) -> None:
        with self._lock:
            new_folders = [folder for folder in (path, *path.parents) if self._name(folder) and not folder.exists()]
            self._real["make_directory"](path, mode)
            for folder in reversed(new_folders):
                name = self._name(folder)
                if name is not None:
                    self._record(Change("mkdir", name=name))


_REPLACED_FUNCTIONS: Final = (
    "identity",
    "path_identity",
    "entry_identity",
    "boot_id",
    "open_file",
    "write",
    "fill_with_zeros",
    "punch_hole",
    "preallocate",
    "truncate",
    "flush",
    "flush_directory",
    "rename",
    "unlink",
    "make_directory",
)


# The index, and a place for images


def mixed(versions: Sequence[bytes], chance: random.Random) -> bytes:
    """Return an index with each page from a random version, as a power cut may leave an index that was not flushed."""
    index = bytearray(versions[-1])
    for position in range(0, len(index), PAGE):
        page = chance.choice(versions)[position : position + PAGE]
        index[position : position + len(page)] = page
    return bytes(index)


@contextlib.contextmanager
def scratch(parent: Path | None = None) -> Iterator[Path]:
    """Yield a temporary directory for images. Without a `parent`, it is in memory if the system has /dev/shm."""
    memory = Path("/dev/shm")
    if parent is None and memory.is_dir() and os.access(memory, os.W_OK):
        parent = memory

    path = Path(tempfile.mkdtemp(prefix="kafkalite-power-", dir=parent))
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)
