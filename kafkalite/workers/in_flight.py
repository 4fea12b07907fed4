"""The calls of a handler that are in flight, as the supervisor reads them from a worker's seats."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kafkalite.model import TopicPartition
from kafkalite.workers.memory import Seat
from kafkalite.workers.messages import Job, RecordId, RecordPosition, position_text


class Call(NamedTuple):
    """A copy of a seat. Calls sort by their age."""

    began_ms: int
    log_id: int
    offset: int
    record_count: int
    attempt: int
    seat_index: int
    partition: TopicPartition
    deadline_ms: float
    limit_ms: int
    """The length of the `time_limit` that sets the deadline, or 0 if `job_timeout` does."""
    encoded_name: bytes
    block_id: int = 0
    block_began_ms: int = 0
    is_canceled: bool = False

    @property
    def record(self) -> RecordId:
        """The call's first record."""
        return self.log_id, self.offset

    @property
    def position(self) -> RecordPosition:
        """Where that record is."""
        return *self.partition, self.offset

    @property
    def name(self) -> str:
        """What the log calls the job."""
        if self.record_count > 1:
            return f"a batch of {self.record_count} records from {position_text(self.position)}"
        return self.encoded_name.decode(errors="ignore") or position_text(self.position)

    def limit_text(self, job: Job) -> str:
        """Name the limit that sets the deadline."""
        if self.limit_ms:
            return f"its time limit of {self.limit_ms / 1000:g} s"
        return f"job_timeout={job.handling.timeout or 0:g} s"


def read_calls(seats: Sequence[Seat], partitions: Mapping[int, TopicPartition], max_call_seconds: float) -> list[Call]:
    """Return a worker's calls, oldest first. Those that wait for their thread or task count only if none has begun."""
    held_indexes = [index for index, seat in enumerate(seats) if seat.is_held]
    begun_indexes = [index for index in held_indexes if seats[index].is_claimed]

    calls = []
    for index in begun_indexes or held_indexes:
        seat = Seat.from_buffer_copy(seats[index])  # The worker may be changing the original.
        if seat.log_id not in partitions:
            continue  # The message that names the partition has not arrived yet.

        deadline_ms = seat.deadline_ms(max_call_seconds)
        if seat.is_canceled():
            deadline_ms = min(deadline_ms, seat.canceled_ms + seat.cancel_grace_ms)

        call = Call(
            began_ms=seat.began_ms,
            log_id=seat.log_id,
            offset=seat.offset,
            record_count=seat.record_count,
            attempt=seat.attempt,
            seat_index=index,
            partition=partitions[seat.log_id],
            deadline_ms=deadline_ms,
            limit_ms=seat.limit_ms if deadline_ms == seat.limit_end_ms else 0,
            encoded_name=seat.name,
            block_id=seat.block_id,
            block_began_ms=seat.block_began_ms,
            is_canceled=seat.is_canceled(),
        )
        calls.append(call)
    return sorted(calls)
