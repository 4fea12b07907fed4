"""Moves a consumer group's positions: by confirming records, by commits, by seeks, and by rewinding.

`progress` decides which records of a list or batch are confirmed. This module turns that into offsets for the member.

After a transaction that failed, or a commit whose outcome is unknown, the positions in memory mean nothing. The member
must rewind to the committed offsets. Until that has succeeded, it delivers nothing, commits nothing and applies no
change of the group.
"""

from collections.abc import Hashable, Mapping
from functools import partial
from typing import Any, Final, Literal

from kafkalite.api.groups.in_flight import InFlight, InFlightBatch
from kafkalite.api.groups.loops import Loops
from kafkalite.api.groups.progress import END, MAX_REPEATS, Repeats
from kafkalite.api.groups.session import Session
from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.backend import calls
from kafkalite.backend.offsets import check_offsets
from kafkalite.errors import (
    KafkaTimeoutError,
    NotEnoughReplicasError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
    StoreBusyError,
    TransactionStateError,
    UsageError,
)
from kafkalite.model import TopicPartition
from kafkalite.runtime.log import Outage
from kafkalite.system import lifecycle
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline

REWIND_TIMEOUTS: Final = Backoff(initial=1, factor=2, maximum=15, jitter=0)
"""The timeout of each attempt to rewind. A poll's own timeout may be too short for a slow disk."""
REWIND_BACKOFF_SECONDS: Final = 0.1
UNAVAILABLE_ERRORS: Final = KafkaTimeoutError, NotEnoughReplicasError, OutcomeUnknownError, StoreBusyError


class Positions:
    """The positions of one member. Unless a method says otherwise, its caller holds the session's lock."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.taking_from: Hashable = None
        """The partition whose records are being taken. If that is interrupted, its reader is ahead of its position."""
        self.batch: InFlightBatch | None = None
        """The list or batch of the last request. The program still has it after a rewind or a seek."""
        self.earlier_loops = Loops()
        """The loops over earlier lists and batches, as after `records += group.poll()`."""
        self._repeats = Repeats()
        self.has_cut_batch = False
        """Whether a request has confirmed only a part of a batch. Each transaction resets this when it begins."""
        self.has_withdrawn_records = False
        """Whether a failed transaction has taken back the records of the last request, which the program still has."""

        self.offsets_in_doubt: Mapping[Any, int] | None = None
        """None unless the member has to rewind. Then these are the offsets that its last commit may have stored."""
        self._rewind_attempt = 1
        self._resolve_call = calls.Resumable()
        """Continues a rewind's wait for a commit in a thread if its caller times out, for the next attempt to use."""
        self._rewind_outage = Outage("rewinding a member of a consumer group")

    def reset(self) -> None:
        """Forget the last membership, before a new one."""
        self.offsets_in_doubt = None
        self.has_withdrawn_records = False
        self._repeats = Repeats()

    def begin_request(self, *, confirms: bool) -> None:
        """End the last delivery. Raises `UsageError` if loops keep being left at the same record."""
        batch = self.batch
        self.has_withdrawn_records = False
        error = None
        if batch is not None and self._count_repeat(batch):
            error = self._repeats_error(batch)

        self.store_position(confirms=confirms and error is None)
        self._retire_batch()
        if error is not None:
            raise error

    def _count_repeat(self, batch: InFlightBatch) -> bool:
        """Count a batch whose loops were left early, and return whether that has happened too often."""
        position = batch.position(confirms=True)
        if position == batch.end_offset():
            self._repeats.reset(batch.partition)
            return False

        if batch is self._session.in_flight:
            self.has_cut_batch = True
        return self._repeats.reaches_limit(batch.partition, position)

    def _repeats_error(self, batch: InFlightBatch) -> UsageError:
        return UsageError(
            f"group {self._session.group_id!r} keeps delivering {batch.origin()}, offset "
            f"{batch.position(confirms=True)}, because the loop over its list or batch was left at that record "
            f"{MAX_REPEATS} times in a row. Either the record keeps failing: to retry it without a limit, use `for "
            "record in group.records():`. Or the loop is only a peek, such as any(…), next(iter(batch)) or "
            "zip(range(n), batch): then apply it to batch[:], or to list(batch) if no other loop follows. This "
            "request has confirmed nothing"
        )

    def _retire_batch(self) -> None:
        if self.batch is not None:
            self.batch.loops.move_to(self.earlier_loops)
            self.batch = None

    def begin_leaving(self, *, confirms_passed: bool) -> None:
        """End the last delivery. With `confirms_passed`, confirm the records of a batch that a loop has passed."""
        self._session.interrupt()
        in_flight = self._session.in_flight
        if confirms_passed and isinstance(in_flight, InFlightBatch):
            self._end_delivery(in_flight, in_flight.position_at_exit())
        else:
            self.store_position(confirms=False)
        self._retire_batch()

    def store_position(self, *, confirms: bool) -> None:
        """End the delivery. With `confirms`, the position is after the records that a request for more confirms."""
        in_flight = self._session.in_flight
        if in_flight is not None:
            self._end_delivery(in_flight, in_flight.position(confirms=confirms))
            return

        member = self._session.member
        partition = self.taking_from
        if member is not None and partition in member.positions:
            # Taking records was interrupted before any was delivered. Return the reader to the position.
            member.confirm_up_to(partition, member.positions[partition], is_consumed=False)
        self.taking_from = None

    def _end_delivery(self, in_flight: InFlight | InFlightBatch, position: int) -> None:
        member = self._session.member
        if member is not None and in_flight.partition in member.positions:
            # Unless all records that were taken are consumed, the member reads again from `position`.
            member.confirm_up_to(in_flight.partition, position, is_consumed=position > in_flight.offsets[-1])

        # These are cleared last, so that the next call repeats the work if Ctrl-C interrupts this one.
        self._session.in_flight = self.taking_from = None

    def current(self) -> dict[TopicPartition, int]:
        """Return the offset of the next record in each partition. An in-flight record still counts as the next one."""
        session = self._session
        self.rewind(DEFAULT_TIMEOUT)
        positions = dict(session.checked_member().positions)
        in_flight = session.in_flight
        if in_flight is not None:
            positions[in_flight.partition] = in_flight.position(confirms=False)
        return {partition: positions[key] for key, partition in session.partitions().items()}

    def commit_limits(self, offsets: Mapping[TopicPartition, int] | None) -> dict[InFlightBatch, int]:
        """Return the in-flight batch, if any, with the offset that a commit may store now. This needs no lock."""
        if offsets is not None:
            return {}
        if any(reach is not END for reach in self.earlier_loops.running()):
            raise TransactionStateError(
                f"commit() covers all records that group {self._session.group_id!r} has delivered, but a loop or an "
                "iterator over those of an earlier poll is unfinished: commit after its end, or pass the offsets to "
                "commit"
            )

        batch = self._session.in_flight
        if not isinstance(batch, InFlightBatch):
            return {}
        return {batch: batch.offset_to_commit()}

    def commit(
        self,
        offsets: Mapping[TopicPartition, int] | None,
        metadata: Mapping[TopicPartition, str] | None,
        limits: Mapping[Any, int],
    ) -> None:
        """Commit, given the `commit_limits` at the time of the program's call."""
        session = self._session
        member = session.checked_member()
        self.rewind(DEFAULT_TIMEOUT)
        session.sends.flush()

        if offsets is not None:
            checked_offsets, checked_metadata = check_offsets(offsets, metadata)
            offsets_by_key = {session.key_of(partition): offset for partition, offset in checked_offsets.items()}
            metadata_by_key = {session.key_of(partition): text for partition, text in checked_metadata.items()}
            member.commit(offsets_by_key, metadata_by_key, is_explicit=True)
            return

        in_flight = session.in_flight
        confirmed_offsets = member.uncommitted(member.positions)
        if in_flight is not None:
            offset = limits[in_flight] if in_flight in limits else in_flight.position(confirms=True)
            # Another task's commit may have stored more since the limit was taken.
            confirmed_offsets[in_flight.partition] = max(offset, in_flight.position(confirms=False))
        member.commit(confirmed_offsets, {}, is_explicit=False)
        if in_flight is not None:
            in_flight.record_commit(confirmed_offsets[in_flight.partition])

        # The member sets this flag when it loses a partition with uncommitted records. If it stayed set, the next
        # transaction would fail.
        member.has_forfeited = False

    def seek(self, partition: TopicPartition, offset: int | Literal["earliest", "latest"]) -> None:
        """Move the position in a partition, and commit it if the group commits automatically."""
        session = self._session
        member = session.checked_member()
        self.rewind(DEFAULT_TIMEOUT)

        key = session.key_of(partition)
        first, end = member.bounds(key)
        if offset == "latest" and session.settings["isolation_level"] == "read_committed":
            # `end` is the high watermark. This member may read only up to the last stable offset.
            topic, number = member.owned[key]
            _, end = session.backend.topics.stable_bounds(topic, [number])[number]

        target: Any = offset
        if isinstance(offset, str):
            target = {"earliest": first, "latest": end}.get(offset, offset)
        if type(target) is not int or not first <= target <= end:
            topic_name, number = partition
            raise OffsetOutOfRangeError(
                f"offset {offset!r} is outside of {topic_name!r}, partition {number}, which has offsets "
                f"{first} to {end}"
            )

        if session.settings["enable_auto_commit"]:
            # The seek commits the new position, which must not pass a send that is not stored.
            session.sends.flush()
        if session.in_flight is not None and session.in_flight.partition == key:
            session.in_flight.interrupt()
            self.store_position(confirms=False)
        member.seek(key, target)

        # The program has chosen where to continue, so no record comes again by mistake.
        self.has_withdrawn_records = False
        self._repeats.reset(key)
        if self.batch is not None:
            self.batch.progress.record_seek()

    def begin_rewind(self, offsets: Mapping[Any, int]) -> None:
        """Drop the in-flight records, and deliver no more until `rewind`. `offsets` may have been committed."""
        # One statement assigns all three, so that Ctrl-C cannot pair these offsets with an earlier rewind's call.
        self.offsets_in_doubt, self._rewind_attempt, self._resolve_call = offsets, 1, calls.Resumable()
        self._session.interrupt()
        self._session.in_flight = self.taking_from = None

    def rewind(self, timeout: float) -> None:
        """Return to the committed offsets, if `begin_rewind` has asked for that. Raises `KafkaTimeoutError`."""
        session = self._session
        offsets = self.offsets_in_doubt
        if offsets is None:
            return

        member = session.checked_member()
        try:
            if offsets:
                # The committed offsets are reliable only once the last commit is visible, or can no longer be stored.
                wait_for_outcome = partial(session.store._handle.writer.resolve_in_doubt, timeout)
                self._resolve_call.run(wait_for_outcome, is_repeatable=True)

                # `member.rewind` returns to the target of a seek, unless it knows of a later commit in that partition.
                seek_keys = offsets.keys() & member.seek_offsets.keys()
                stored_offsets = {key: offsets[key] for key in seek_keys if member.committed(key) == offsets[key]}
                member.record_commit(stored_offsets)
            member.rewind(timeout)
        except UNAVAILABLE_ERRORS as error:
            raise KafkaTimeoutError(
                f"group {session.group_id!r} cannot tell where to continue after its last transaction ({error}): "
                "try again"
            ) from error
        self.offsets_in_doubt = None

    def wait_for_rewind(self, deadline: Deadline) -> bool:
        """Try to rewind until that succeeds. Return False at the deadline, or after `stop`."""
        session = self._session
        while not session.stop_requested:
            lifecycle.before_waiting()
            try:
                self.rewind(REWIND_TIMEOUTS.delay(self._rewind_attempt))
            except KafkaTimeoutError as error:
                self._rewind_outage.fail(error)
                self._rewind_attempt += 1
            else:
                self._rewind_outage.end()
                return True

            if deadline.passed():
                break
            session.sleep(min(REWIND_BACKOFF_SECONDS, deadline.left()))

        session.stop_requested = False
        return False
