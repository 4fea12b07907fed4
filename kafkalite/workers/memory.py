"""The memory that a supervisor shares with its workers. `messages` describes its words.

On Linux it is a file without a name, so it needs no /dev/shm, and nothing remains after a kill. Elsewhere,
`multiprocessing` chooses where it is.
"""

import ctypes
import weakref
from multiprocessing import heap
from typing import Any, Final

from kafkalite.system import descriptors, disk

WORD_BYTES: Final = 8


class PoolMemory:
    """The words of all workers, initially zero. It can be passed to a new process, as an argument of its target."""

    def __init__(self, workers: int, words_per_worker: int) -> None:
        self._words_per_worker = words_per_worker
        size = workers * words_per_worker * WORD_BYTES

        # An arena is the map beneath `multiprocessing.RawArray`. Its constructor differs by platform.
        create_arena: Any = heap.Arena
        descriptors.fill_standard()
        fd = disk.memory_file()
        if fd is None:
            self._arena = create_arena(size)
        else:
            weakref.finalize(self, disk.close, fd)
            disk.truncate(fd, size)
            self._arena = create_arena(size, fd)

    def words_of(self, number: int) -> Any:
        """Return the array of a worker. Workers are numbered from 1."""
        array_type = ctypes.c_int64 * self._words_per_worker
        return array_type.from_buffer(self._arena.buffer, (number - 1) * ctypes.sizeof(array_type))
