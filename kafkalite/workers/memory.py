"""The memory that a worker shares with its supervisor: counters, and a seat for each attempt that may be in flight.

The supervisor can read it while a handler holds the GIL, and after the worker has died. The fields are written one at a
time, so after SIGKILL each has either its old or its new value. Times are in milliseconds of the awake clock.

On Linux the memory is a file without a name, so it needs no /dev/shm, and nothing remains after a kill. Elsewhere,
`multiprocessing` chooses where it is.
"""

import ctypes
import weakref
from multiprocessing import heap
from typing import Any, Final

from kafkalite.system import descriptors, disk

MAX_NAME_BYTES: Final = 250
MAX_EXEMPT: Final = 8192
"""There is room for the finished records of one acquisition, and of all seats."""


class Header(ctypes.Structure):
    """The fields that concern the whole worker."""

    _fields_ = (
        ("started", ctypes.c_int64),  # attempts
        ("handled", ctypes.c_int64),  # records
        ("retried", ctypes.c_int64),
        ("letters", ctypes.c_int64),
        ("running_at_save", ctypes.c_int64),  # attempts, when a stopping worker last stored its progress
        # `recall` describes the other fields.
        ("fetch_ms", ctypes.c_int64),
        ("recalls", ctypes.c_int64),
        ("exempt_count", ctypes.c_int64),
        ("exempt_log_ids", ctypes.c_int64 * MAX_EXEMPT),
        ("exempt_offsets", ctypes.c_int64 * MAX_EXEMPT),
    )


class Seat(ctypes.Structure):
    """An attempt's current call of the handler."""

    _fields_ = (
        ("is_held", ctypes.c_int64),  # from when the attempt is handed to a thread or a task, until it ends
        ("is_claimed", ctypes.c_int64),  # from the call of the handler, until the outcome is applied
        ("log_id", ctypes.c_int64),
        ("offset", ctypes.c_int64),  # of the call's first record
        ("record_count", ctypes.c_int64),  # more than 1 only for a handler of batches
        ("attempt", ctypes.c_int64),  # counted from 1
        ("began_ms", ctypes.c_int64),
        ("limit_end_ms", ctypes.c_int64),  # when the earliest `time_limit` ends, or 0
        ("limit_ms", ctypes.c_int64),  # the length of that limit, or 0 if it stands for `job_timeout`
        ("thread_id", ctypes.c_uint64),  # of the thread that runs the user's code
        ("name", ctypes.c_char * MAX_NAME_BYTES),  # of the job, in UTF-8; empty without a framework
        # `control` describes the other fields.
        ("block_id", ctypes.c_int64),  # of the `cancelable` block that the call is in, or 0
        ("block_began_ms", ctypes.c_int64),
        ("cancel_grace_ms", ctypes.c_int64),  # how long that block may continue once it is canceled
        ("canceled_block_id", ctypes.c_int64),  # the supervisor writes this field and the next
        ("canceled_ms", ctypes.c_int64),
    )

    def is_canceled(self) -> bool:
        """Return whether the call is in a block that has been canceled."""
        block_id: int = self.block_id
        return block_id != 0 and block_id == self.canceled_block_id

    def deadline_ms(self, max_call_seconds: float) -> float:
        """Return when the call is overdue, by the pool's limit or by its own."""
        pool_deadline_ms: float = self.began_ms + 1000 * max_call_seconds
        own_deadline_ms: int = self.limit_end_ms
        if own_deadline_ms:
            return min(own_deadline_ms, pool_deadline_ms)
        return pool_deadline_ms


class WorkerMemory:
    """A header and seats, initially zero. It can be passed to a new process, as an argument of its target."""

    def __init__(self, seat_count: int, arena: Any = None) -> None:
        seats_start = ctypes.sizeof(Header)
        seats_type = Seat * seat_count
        if arena is None:
            arena = _new_arena(seats_start + ctypes.sizeof(seats_type))

        self._arena = arena
        self.header = Header.from_buffer(arena.buffer)
        self.seats: list[Seat] = list(seats_type.from_buffer(arena.buffer, seats_start))

    def __reduce__(self) -> tuple[Any, ...]:
        return WorkerMemory, (len(self.seats), self._arena)


def _new_arena(size: int) -> Any:
    """Create an arena, which is the map beneath `multiprocessing.RawArray`."""
    create_arena: Any = heap.Arena  # Its constructor differs by platform.
    descriptors.fill_standard()
    fd = disk.memory_file()
    if fd is None:
        return create_arena(size)

    try:
        disk.truncate(fd, size)
        arena = create_arena(size, fd)
    except BaseException:
        disk.close(fd)
        raise
    weakref.finalize(arena, disk.close, fd)
    return arena
