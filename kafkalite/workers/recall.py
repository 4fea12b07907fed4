"""Recalling the records that a worker of a share group has acquired and cannot start, because a job holds the GIL.

The supervisor asks the group which records the worker has locked, and returns those that it has not started. That
counts no delivery. The two processes agree through the header of their shared memory, without a lock:

    fetch_ms      when the worker's last acquisition began, or 0 if it could not leave a record waiting
    exempt_*      the records whose acknowledgements may not be written yet, or that wait to run alone
    recalls       incremented before and after a recall. The worker acquires nothing while it is odd

The worker claims a seat, and then starts the record only if `recalls` has not changed since before it was acquired. The
supervisor increments `recalls`, and then reads the seats. Each calls `memory_barrier` in between, so at least one of
them sees the other.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from kafkalite.system.barrier import memory_barrier
from kafkalite.workers.memory import Header, Seat, WorkerMemory
from kafkalite.workers.messages import RecordId


def claim(header: Header, seat: Seat, recalls: int) -> bool:
    """Return whether the worker may start the record in a seat, which it acquired after this many `recalls`."""
    seat.is_claimed = True
    memory_barrier()
    return bool(header.recalls == recalls)


def exempt(header: Header, log_id: int, offset: int) -> None:
    """Keep a record from being recalled. For one that has run, call this before its seat's claim ends."""
    index = header.exempt_count
    header.exempt_log_ids[index] = log_id
    header.exempt_offsets[index] = offset
    header.exempt_count = index + 1
    memory_barrier()


def started(memory: WorkerMemory) -> set[RecordId]:
    """Return the records that must not be recalled."""
    claimed = {(seat.log_id, seat.offset) for seat in memory.seats if seat.is_claimed}
    memory_barrier()  # A record whose claim has ended must be among the exempt ones.

    header = memory.header
    count = header.exempt_count
    exempted = zip(header.exempt_log_ids[:count], header.exempt_offsets[:count], strict=True)
    return claimed.union(exempted)


@contextmanager
def recalling(header: Header) -> Iterator[None]:
    """Keep the worker from starting the records that it has acquired, and in this block from acquiring more."""
    header.recalls += 1
    try:
        memory_barrier()
        yield
    finally:
        header.recalls += 1
