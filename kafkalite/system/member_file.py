"""Member files: `run/members/NAME`, one for each member of a group, mapped by the member and read by all processes.

The name is a random number of 60 bits in hex; the member's id ends with it. A Kafka client chooses its own id, and the
name is a digest of that. The member locks the byte of that number, beyond `FIRST_MEMBER`, of the journal's file, and
holds it for its lifetime; the server does so for a Kafka client. So a process that tests the lock, without taking it,
learns whether the member is alive. A pid is never trusted. The file, in words of eight bytes:

    0  heartbeat        ms of the awake clock; 0: the member is away or was removed, and no longer writes here
    1  session timeout  how long the member may be away, or its process stopped, in ms
    2  deadline         of the member in its group, ms of the awake clock; 0: none
    3  is passive       1: partitions can be taken from this member without calling it first
    4  in flight        log id of the partition whose records are being delivered; 0: none
    5  scratch          written for a partition that has no cell
    6  is limited       1: the member's process has sends that are not stored, so the limits in the cells apply
    7  cells            three words for each partition:
                        its log id
                        the confirmed position: the member has processed all records before that offset
                        the limit: the sends for all records before it are stored (`api.writing.unstored_sends`)

Each word is written atomically, so SIGKILL leaves it old or new. The member keeps a cell for each partition that it
has ever owned. A reader of a cell checks in the group which member owns the partition now. The file grows and never
shrinks, so a map of it stays valid.

The limits exist because processing a record may send others. If its offset were committed before those are stored, a
crash would lose them.

Groups change only under WRITE.

Member files are volatile. They survive if all processes are killed, but not a clean close or a power failure.
"""

from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Final

from kafkalite.errors import ClosedError, StoreFailedError, StorePermissionError
from kafkalite.runtime import interrupts
from kafkalite.system import clock, disk
from kafkalite.system.locks import FIRST_BYTE, FIRST_MEMBER, ProcessLock

DIRECTORY: Final = "members"
WORD_BYTES: Final = 8
HEARTBEAT, TIMEOUT, DEADLINE, PASSIVE, IN_FLIGHT, SCRATCH, LIMITED, CELLS = range(8)
CELL_WORDS: Final = 3
LOG_ID, POSITION, LIMIT = range(CELL_WORDS)
NO_POSITIONS: Final = b""
"""A limit that lets nothing be committed."""
PAGE: Final = 4096
MAX_TIMEOUT_MS: Final = 2**40
LOCK_TIMEOUT: Final = 10.0
"""The seconds that a new member waits for its lock. On Windows, a process that tests the lock holds it for a moment."""
_NAME_LENGTH: Final = 15
"""The hexadecimal digits of a name, which has 60 bits."""
_POOL_ID_LENGTH: Final = 6


class MemberFile:
    """One member's file. Its owner writes the cells; the deadline is written under WRITE."""

    __slots__ = ("_files", "_position_indexes", "in_flight_index", "name", "words")

    def __init__(self, files: "MemberFiles", name: str, words: memoryview) -> None:
        self._files = files
        self.name = name
        self.words = words
        self._position_indexes: dict[int, int] = {}
        """The index in `words` of each partition's confirmed position, by log id. Only the owner fills this."""
        self.in_flight_index = SCRATCH
        """The index in `words` of the confirmed position of the partition whose records are being delivered."""

    def keep(self, positions: Mapping[int, int]) -> None:
        """Write the confirmed positions of these partitions, by log id. Add a cell for each one that has none."""
        new_log_ids = positions.keys() - self._position_indexes.keys()
        for log_id in new_log_ids:
            cell = CELLS + CELL_WORDS * len(self._position_indexes)
            if cell + CELL_WORDS > len(self.words):
                # Make room for all the partitions, so that the file grows only once in this call.
                word_count = cell + CELL_WORDS * len(positions)
                self.words = self._files.map(self.name, WORD_BYTES * word_count)

            # The log id is written last, because it makes the cell visible to other processes.
            self.words[cell + POSITION] = positions[log_id]
            self.words[cell + LOG_ID] = log_id
            self._position_indexes[log_id] = cell + POSITION

        for log_id, position in positions.items():
            self.words[self._position_indexes[log_id]] = position

    def move(self, log_id: int, position: int) -> None:
        """Confirm all records of a partition before this offset; does nothing if the partition has no cell."""
        index = self._position_indexes.get(log_id, SCRATCH)
        self.words[index] = position

    def advance(self, positions: Mapping[int, int]) -> None:
        """Confirm all records before these offsets, even if the member has not delivered them yet."""
        for log_id, position in positions.items():
            index = self._position_indexes.get(log_id, SCRATCH)
            self.words[index] = max(self.words[index], position)

    def clear(self, logs: Container[int]) -> None:
        """Reset the positions of these partitions to 0, which confirms nothing. Any process may do so, under WRITE."""
        for cell in range(CELLS, len(self.words) - POSITION, CELL_WORDS):
            if self.words[cell + LOG_ID] in logs:
                self.words[cell + POSITION] = 0

    def begin(self, log_id: int, offset: int) -> None:
        """Record that this partition's records are being delivered, starting at this offset."""
        self.words[IN_FLIGHT] = log_id
        self.in_flight_index = self._position_indexes.get(log_id, SCRATCH)
        self.words[self.in_flight_index] = offset

    def end(self) -> None:
        """Record that no records are in flight."""
        self.words[IN_FLIGHT] = 0

    def progress(self) -> tuple[int, int]:
        """Return the index and the value of the current position. The pair changes with every requested record."""
        return self.in_flight_index, self.words[self.in_flight_index]

    def confirmed(self) -> dict[int, int]:
        """Return the confirmed positions by log id, including partitions that other members now own."""
        return self._by_log_id(POSITION)

    def committable(self) -> dict[int, int]:
        """Return the confirmed positions as far as their sends are stored."""
        # A limit is set before the positions pass it, so the positions must be read first.
        positions = self.confirmed()
        if not self.is_limited():
            return positions

        # A partition whose limit is 0 has nothing to commit.
        limits = self._by_log_id(LIMIT)
        return {log_id: min(position, limits[log_id]) for log_id, position in positions.items() if limits.get(log_id)}

    def _by_log_id(self, field: int) -> dict[int, int]:
        """Return one word of each used cell, `POSITION` or `LIMIT`, by log id."""
        words = self.words.tolist()  # The copy is atomic with respect to this process's other threads.
        log_ids = words[CELLS + LOG_ID :: CELL_WORDS]
        values = words[CELLS + field :: CELL_WORDS]
        values_by_log_id = dict(zip(log_ids, values, strict=False))
        values_by_log_id.pop(0, None)  # Unused cells have the log id 0.
        return values_by_log_id

    def copy_positions(self) -> bytes:
        """Return the confirmed positions in the form that `set_limit` takes. This runs for each batch of a producer."""
        return self._column(POSITION).tobytes()

    def set_limit(self, positions: bytes) -> None:
        """Let no commit from this file pass these `copy_positions`. Cells added after the copy commit nothing."""
        limits = self._column(LIMIT)
        if limits:
            padded_positions = positions.ljust(limits.nbytes, b"\0")
            limits[:] = memoryview(padded_positions).cast("Q")
        # The flag is set last, so that a process which sees it also sees the limits.
        self.words[LIMITED] = 1

    def remove_limit(self) -> None:
        self.words[LIMITED] = 0

    def is_limited(self) -> bool:
        return bool(self.words[LIMITED])

    def _column(self, field: int) -> memoryview:
        """Return a view of one word of each cell. Only the owner knows how many cells there are."""
        end = CELLS + CELL_WORDS * len(self._position_indexes)
        return self.words[CELLS + field : end : CELL_WORDS]


class MemberFiles:
    """The member files of a store, as one process sees them; `own` has those of its own members."""

    def __init__(self, fd: int, run_directory: Path | None) -> None:
        """`fd` is the file that has the members' locks. `run_directory` is None if this process may only read."""
        self._fd = fd
        self._directory: disk.OpenFile | None = None
        """Read this only once per call, because another thread may close the store."""
        if run_directory is not None:
            self._directory = disk.OpenFile(disk.open_directory(run_directory / DIRECTORY))
        self._run_directory = run_directory
        self.own: dict[str, MemberFile] = {}
        self._joining: set[str] = set()
        """The names whose files this process is creating, and which are not in `own` yet."""
        self.is_swept = False
        """Whether this process has removed what killed members had left (`local.groups.leftovers`)."""

    def _require_open(self) -> disk.OpenFile:
        """Return the directory of the member files. Raises `ClosedError` if the store is closed."""
        directory = self._directory
        if directory is None:
            raise ClosedError("the store was closed during the call: open it again")
        return directory

    def create(self, name: str, session_timeout_ms: int = 0, *, is_passive: bool = False) -> MemberFile:
        """Take the lock of a new member of this process, and create its file. The name is a `new_name`."""
        if self._run_directory is None:
            raise StorePermissionError("the store was opened for reading only: this user cannot be a member of a group")
        self._require_open()

        try:
            self._joining.add(name)
            # The lock comes first, so that a process which finds the new file also finds its member alive.
            if name not in self.own:
                lock = ProcessLock("member's", disk.lock_call(self._fd, _lock_byte(name)))
                lock.take(LOCK_TIMEOUT)
            file = self._create_file(name, session_timeout_ms)
            self.own[name] = file
        except BaseException:
            # Leave neither the lock nor a partial file, for example on a full disk. But if the store was closed
            # meanwhile, do not use its descriptor, which may have been reused.
            self._require_open()
            unlock = disk.unlock_call(self._fd, _lock_byte(name))
            unlock()
            self.remove(name)
            raise
        finally:
            self._joining.discard(name)

        file.words[PASSIVE] = is_passive
        file.words[HEARTBEAT] = clock.awake_ms()
        return file

    def _create_file(self, name: str, session_timeout_ms: int) -> MemberFile:
        file = MemberFile(self, name, self.map(name, PAGE))
        file.words[TIMEOUT] = min(session_timeout_ms, MAX_TIMEOUT_MS)
        return file

    def map(self, name: str, size: int) -> memoryview:
        """Map a file of at least `size` bytes, and return its words.

        The file is created or extended as needed, and filled with zeros: on a full disk, a hole would kill the process.
        So would a copy on write.
        """
        directory = self._require_open()
        try:
            fd = disk.open_file(Path(name), write=True, create=disk.access_of(directory.fd), directory=directory.fd)
        except FileNotFoundError as error:
            raise run_directory_removed(self._run_directory) from error

        try:
            with disk.translated("cannot write a member's file"):
                page_count = (size + PAGE - 1) // PAGE
                end = page_count * PAGE
                disk.disable_copy_on_write(fd)
                disk.fill_with_zeros(fd, disk.file_size(fd), end)
            return memoryview(disk.map_shared(fd, end)).cast("Q")
        finally:
            disk.close(fd)

    def find(self, member_id: str) -> MemberFile | None:
        """Return a member's file, or None if it has none."""
        name = file_name(member_id)
        own_file = self.own.get(name)
        if own_file is not None:
            return own_file

        directory = self._directory
        if directory is None:
            return None
        try:
            fd = disk.open_file(Path(name), write=True, directory=directory.fd)
        except FileNotFoundError, StorePermissionError:
            # A file that another user is still creating does not have its final permissions yet.
            return None

        try:
            size = disk.file_size(fd)
            if not size:  # The file's creator has not filled it yet.
                return None
            return MemberFile(self, name, memoryview(disk.map_shared(fd, size)).cast("Q"))
        finally:
            disk.close(fd)

    def find_or_create(self, member_id: str, session_timeout_ms: int) -> MemberFile:
        """Like `find`, but recreate the file of an absent static member if closing the store deleted it."""
        file = self.find(member_id)
        if file is None:
            file = self._create_file(file_name(member_id), session_timeout_ms)
        return file

    def names(self) -> set[str]:
        """Return the names of all files."""
        directory = self._directory
        if directory is None:
            return set()
        return set(disk.names_in(directory.fd))

    def is_alive(self, member_id: str) -> bool:
        """Return whether a member's process is running and has not closed the member."""
        name = file_name(member_id)
        # Testing a lock finds only other processes' locks, so this process's members are looked up instead.
        return name in self.own or disk.is_locked(self._fd, _lock_byte(name))

    def unlocked(self) -> set[str]:
        """Return the names of the files that no process holds, including incomplete ones and those of away members."""
        return {name for name in self.names() if name not in self._joining and not self.is_alive(name)}

    def dead(self, among: Iterable[str] | None = None) -> set[str]:
        """Return the names of members whose processes have exited, and that are neither removed nor away.

        `among` has the names to check. By default, all files are checked.
        """
        names = self.names() if among is None else among
        exited_names = [name for name in names if not self.is_alive(name)]

        dead_names = set()
        for name in exited_names:
            file = self.find(name)
            if file is not None and file.words[HEARTBEAT]:
                dead_names.add(name)
        return dead_names

    def beat(self) -> None:
        """Record a heartbeat for each member of this process, unless it is away or was removed."""
        now = clock.awake_ms()
        for file in list(self.own.values()):
            if file.words[HEARTBEAT]:
                file.words[HEARTBEAT] = now

    def remove(self, name: str) -> None:
        """Delete the file of a member that the group has removed. Its later writes are never read."""
        directory = self._directory
        if directory is not None:
            disk.unlink(Path(name), directory.fd)

    def release(self, file: MemberFile) -> None:
        """Unlock a closed member of this process. Its file was removed, or is kept for a static member."""
        if self.own.pop(file.name, None) is None:
            return

        with interrupts.suppress(OSError):  # The store's descriptor may be closed already.
            unlock = disk.unlock_call(self._fd, _lock_byte(file.name))
            unlock()
        # Replace the map with a private copy. On Windows, a map would keep the directory from being removed.
        file.words = memoryview(bytearray(file.words)).cast("Q")

    def end(self, file: MemberFile) -> None:
        """Remove a member of this process permanently."""
        self.remove(file.name)
        self.release(file)

    def close(self) -> None:
        """Forget all files. The locks are released when the journal's descriptor is closed."""
        self._directory = None
        self.own.clear()


def run_directory_removed(run_directory: Path | None) -> StoreFailedError:
    """Create the error for a store whose processes can no longer find each other."""
    return StoreFailedError(
        f"{run_directory}, or a part of it, was removed while the store is open: close the store in all processes, "
        "then reopen it. No records are lost, because that directory holds none"
    )


def new_name(prefix: str = "") -> str:
    """Return a unique member name. Those of a pool's workers have the same prefix, from `new_pool_id`."""
    random_name = _name_from(disk.random_bytes(8))
    return prefix + random_name[len(prefix) :]


def new_pool_id() -> str:
    """Return a random prefix for names."""
    return new_name()[:_POOL_ID_LENGTH]


def file_name(member_id: str) -> str:
    """Return the name of a member's file: the suffix of its id if that is a name, or else a digest of the id."""
    _, _, suffix = member_id.rpartition("-")
    is_hexadecimal = not suffix.strip("0123456789abcdef")
    if len(suffix) == _NAME_LENGTH and is_hexadecimal:
        return suffix

    from hashlib import blake2b  # noqa: PLC0415  (it loads OpenSSL)

    return _name_from(blake2b(member_id.encode(), digest_size=8).digest())


def _name_from(eight_bytes: bytes) -> str:
    """Return the first 60 of these 64 bits in hexadecimal."""
    number = int.from_bytes(eight_bytes) >> 4
    return f"{number:0{_NAME_LENGTH}x}"


def _lock_byte(name: str) -> int:
    """Return the byte that the member with this name keeps locked while it is alive."""
    return FIRST_BYTE + FIRST_MEMBER + int(name, 16)
