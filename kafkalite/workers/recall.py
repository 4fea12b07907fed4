"""Recalling the records that a worker of a share group has acquired and cannot start, because a job holds the GIL.

The supervisor asks the group which records the worker has locked, and returns those that it has not started. That
counts no delivery. The two processes agree through shared memory, without a lock:

    FETCH_MS    when the worker's last acquisition began, or 0 if it could not leave a record waiting
    FINISHED    the log ids and offsets of `FINISHED_COUNT` records whose acknowledgements may not be written yet
    RECALLS     incremented before and after a recall. The worker acquires nothing while it is odd

The worker sets `CLAIMED` in a seat, and then starts the record only if `RECALLS` has not changed since before it was
acquired. The supervisor increments `RECALLS`, and then reads the seats. Each calls `memory_barrier` in between, so at
least one of them sees the other.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kafkalite.system.barrier import memory_barrier
from kafkalite.workers.messages import CLAIMED, FINISHED, FINISHED_COUNT, LOG, OFFSET, RECALLS


def claim(words: Any, seat: int, recalls: int) -> bool:
    """Return whether the worker may start the record in a seat."""
    words[seat + CLAIMED] = 1
    memory_barrier()
    return bool(words[RECALLS] == recalls)


def add_finished(words: Any, log_id: int, offset: int) -> None:
    """Publish an acknowledged record, before its seat's claim ends."""
    at = FINISHED + 2 * words[FINISHED_COUNT]
    words[at], words[at + 1] = log_id, offset
    words[FINISHED_COUNT] += 1
    memory_barrier()


def started(words: Any, seats: range) -> set[tuple[int, int]]:
    """Return the log ids and offsets of the records that must not be recalled."""
    claimed = {(words[at + LOG], words[at + OFFSET]) for at in seats if words[at + CLAIMED]}
    memory_barrier()  # A record whose claim has ended must be among the finished ones.
    finished = words[FINISHED : FINISHED + 2 * words[FINISHED_COUNT]]
    return claimed.union(zip(finished[::2], finished[1::2], strict=True))


@contextmanager
def recalling(words: Any) -> Iterator[None]:
    """Keep the worker from starting the records that it has acquired, and in this block from acquiring more."""
    words[RECALLS] += 1
    try:
        memory_barrier()
        yield
    finally:
        words[RECALLS] += 1
