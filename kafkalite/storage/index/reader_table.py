"""One table of readers: an LMDB lock file, as kafkalite reads and writes it. `reader_tables` says why it has to.

The file has a header, and then a slot for each read transaction. The fields are machine words:

    header   LMDB's own fields and mutexes, and among them:
             committed   the number of the last committed transaction, at which new read transactions start
             count       how many slots have ever been claimed (4 bytes)
    slot     snapshot    the number of the transaction that the reader sees, or `IDLE`
             pid         its process (4 bytes), or 0 if the slot is free
             thread
             heartbeat   padding for LMDB; here, when the process last showed that it runs, by the awake clock

The size of a mutex depends on the C library and the processor. So whoever creates a table measures its `Layout`.

Bytes of the file are locked to show who is alive: byte 0 by all users of the table, and the byte at its pid by each.

The first slot is the stand-in. It has a pid that no process can have, and all users of the table lock that byte, so
LMDB neither hands out the slot nor clears it.
"""

from collections.abc import Iterator
from pathlib import Path
from struct import calcsize
from typing import Final, NamedTuple

import lmdb

from kafkalite.system import clock, disk
from kafkalite.system.processes import Process

MAX_READERS: Final = 1024
LOCK_FILE_SIZE: Final = 128 + 64 * MAX_READERS
"""LMDB's header, and a cache line for each reader."""
WORD_BYTES: Final = calcsize("N")
IDLE: Final = (1 << 8 * WORD_BYTES) - 1
IN_USE_BYTE: Final = 0
STAND_IN_PID: Final = 2**31 - 1
PID_WORD: Final = 1
HEARTBEAT_WORD: Final = 3
COUNT_WORD: Final = 1
"""Where the count of slots is, relative to the committed number."""
_MEASURED_WORDS: Final = 1024 // WORD_BYTES
"""The header and the first two slots lie within so many words."""
_INTEGERS_PER_WORD: Final = WORD_BYTES // calcsize("I")
_TIME_MODULUS: Final = 1 << 32
"""A heartbeat is in milliseconds, modulo this, so that it fits into a word of any processor."""


class Layout(NamedTuple):
    """Where a table has its fields, in words."""

    committed: int
    first_slot: int
    slot_size: int


UNKNOWN_LAYOUT: Final = Layout(0, 0, 0)


class Table:
    """A mapped table of readers. The file and the map are closed when the last reference is dropped."""

    def __init__(self, file: disk.OpenFile, layout: Layout, creator: Process) -> None:
        self._file = file
        self.layout = layout
        self.creator = creator
        """The process that created the table. All its users are in that process's PID namespace."""
        self._memory = memoryview(disk.map_shared(file.fd, LOCK_FILE_SIZE))
        self.words = self._memory.cast("L")  # On Linux, a `long` is a word.
        self._integers = self._memory.cast("I")

    def measure(self, env: lmdb.Environment) -> None:
        """Find the layout of a new table by watching two transactions, and claim the stand-in.

        No other thread or process may use the table yet. If it looks different than expected, the layout stays unknown.
        """
        with env.begin() as first, env.begin() as second:
            number = first.id()
            words_while_reading = self.words[:_MEASURED_WORDS].tolist()
        # py-lmdb keeps the slot of the transaction that is destroyed first, and frees the other one.
        del second
        del first

        candidates = [index for index, word in enumerate(words_while_reading) if word == number]
        slots = [index for index in candidates if self.words[index] == IDLE]
        if [self.pid(slot) for slot in slots] != [0, disk.process_id()]:
            return
        first_slot, second_slot = slots

        header_fields = [index for index in candidates if index < first_slot]
        committed_fields = [index for index in header_fields if self._integer(index + COUNT_WORD) == len(slots)]
        slot_size = second_slot - first_slot
        if len(committed_fields) == 1 and slot_size > HEARTBEAT_WORD:
            self.layout = Layout(committed_fields[0], first_slot, slot_size)
            self._integers[(first_slot + PID_WORD) * _INTEGERS_PER_WORD] = STAND_IN_PID

    def _integer(self, word_index: int) -> int:
        """Return the 4-byte field at the start of a word."""
        return self._integers[word_index * _INTEGERS_PER_WORD]

    def _slots(self) -> range:
        """Return the index of each slot's first word, without the stand-in."""
        committed, first_slot, slot_size = self.layout
        end = first_slot + slot_size * self._integer(committed + COUNT_WORD)
        return range(first_slot + slot_size, min(end, len(self.words)), slot_size)

    def pid(self, slot: int) -> int:
        return self._integer(slot + PID_WORD)

    def snapshots(self) -> list[int]:
        """Return the snapshot number of each slot, including idle slots and those of dead processes."""
        slots = self._slots()
        return self.words[slots.start : slots.stop : slots.step].tolist()

    def readers(self) -> Iterator[tuple[int, int]]:
        """Yield the pid and the snapshot number of each read transaction, including those of dead processes."""
        for slot in self._slots():
            number = self.words[slot]
            if number != IDLE and (pid := self.pid(slot)):
                yield pid, number

    def is_in_use(self) -> bool:
        return is_in_use(self._file)

    def is_alive(self, pid: int) -> bool:
        return disk.is_locked(self._file.fd, pid)

    def write_heartbeat(self, pid: int) -> None:
        """Record in a process's slots that it is running."""
        for slot in self._slots():
            if self.pid(slot) == pid:
                self.words[slot + HEARTBEAT_WORD] = _now_ms()

    def silence_ms(self, pid: int) -> int:
        """Return the time since a process's last heartbeat, or 0 if it has no slot."""
        # The clock is read last, so that no heartbeat is later than it.
        heartbeats = [self.words[slot + HEARTBEAT_WORD] for slot in self._slots() if self.pid(slot) == pid]
        now_ms = _now_ms()
        return min(((now_ms - heartbeat) % _TIME_MODULUS for heartbeat in heartbeats), default=0)


def _now_ms() -> int:
    return clock.awake_ns() // 1_000_000 % _TIME_MODULUS


def is_in_use(file: disk.OpenFile) -> bool:
    """Return whether any process uses a table, other than through this descriptor."""
    return disk.is_locked(file.fd, IN_USE_BYTE, also_shared=True)


def keep_in_use(file: disk.OpenFile) -> bool:
    """Become a user of a table, unless it is unused. LMDB would reset an unused one, and writers may ignore it."""
    if not is_in_use(file):
        return False

    disk.lock_call(file.fd, IN_USE_BYTE, exclusive=False)()
    if not is_in_use(file):
        # The last user has left, perhaps before the lock was taken.
        disk.unlock_call(file.fd, IN_USE_BYTE)()
        return False
    return True


def create_file(path: Path, index_path: Path) -> disk.OpenFile:
    """Create a lock file with the index's permissions, unless it exists, and write it in full.

    LMDB would make it sparse and write it through a map, which kills the process when the disk is full. So does a
    copy on write.
    """
    file = disk.OpenFile(disk.open_file(path, write=True, create=disk.access_of(index_path)))
    with disk.translated(f"cannot write {path}"):
        if disk.is_btrfs(file.fd) and not is_in_use(file):
            # An old file may be a copy, which has lost the attribute, or share its blocks with a snapshot.
            disk.truncate(file.fd, 0)
            disk.disable_copy_on_write(file.fd)
        if disk.file_size(file.fd) > LOCK_FILE_SIZE:
            # LMDB would use the rest for slots that no `Table` maps.
            disk.truncate(file.fd, LOCK_FILE_SIZE)
        disk.fill_with_zeros(file.fd, disk.file_size(file.fd), LOCK_FILE_SIZE)
    return file
