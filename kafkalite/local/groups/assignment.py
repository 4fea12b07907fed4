"""The partitions that a member reads, its consumer position in each, and their order.

Partitions take turns. A turn lasts for one lookup of the partition's batches (about a thousand batches or 1 MiB, see
`LogReader`), because switching partitions discards the rest of the lookup. The reader keeps its batch until all its
records are delivered (`has_rest`). A partition that was read to its end has no turn until it changes (`PendingLogs`),
unless it is the only one. For `ConsumerGroup.batches(max_records=)`, a turn is only one batch (`end_turn`). A turn
also ends when it has lasted for its share of a round (`backend.turns`).

The member file shows the confirmed positions to other processes. Any of them may step the group, and the member applies
the change in its next `sync`.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from kafkalite.backend.partition_order import initial_order
from kafkalite.backend.protocols import Backlog, Fetched, Subscription
from kafkalite.backend.read_limits import (
    MAX_CACHED_BYTES,
    MAX_TAKEN_BYTES,
    count_to_take,
    prefix,
    prefix_within,
)
from kafkalite.backend.skips import reset_offset
from kafkalite.backend.topic_state import TopicState
from kafkalite.backend.turns import TurnTimer
from kafkalite.errors import KafkaliteError, OffsetOutOfRangeError, UnknownTopicError
from kafkalite.formats.records.native import Columns
from kafkalite.formats.records.runs import concatenate, size_of
from kafkalite.local.groups.group_log import Owner
from kafkalite.local.groups.member import Membership
from kafkalite.local.read import log_reader
from kafkalite.local.read.reader import PartitionReader
from kafkalite.model import TopicPartition
from kafkalite.storage.changes import PendingLogs
from kafkalite.storage.engine import Engine
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import Interest

UPDATE_SECONDS: Final = 1.0
"""How long partitions with records at hand may take turns before those that have changed get one too."""
PART_RECORDS: Final = 1000
"""The maximum number of records in one part of a batch that is delivered in parts. Each part is a copy."""


class OwnedPartitions:
    """A member's partitions, by log id. `positions` are the offsets of the next records to deliver."""

    def __init__(
        self, engine: Engine, subscription: Subscription, settings: Mapping[str, Any], *, is_worker: bool
    ) -> None:
        self._is_worker = is_worker
        self._record_bytes: dict[int, int] = {}
        """The average size of the records that a worker last took from each partition with `fill_batch`."""
        self._settings = settings
        self._engine = engine
        self._subscription = subscription
        self.readers: dict[int, PartitionReader] = {}
        self.positions: dict[int, int] = {}
        self.paused: set[int] = set()
        self._pending = PendingLogs(engine)
        self._turns = self._pending.turns
        self._turn_timer = TurnTimer()
        self._next_update = Deadline(UPDATE_SECONDS)
        self._is_turn_over = False
        """Whether `ready` must look for changed partitions first, even if the next one has records at hand."""
        self._interest: tuple[set[int], Interest] | None = None
        """The cache of `interest`: the partitions that it last excluded, and its result."""

    def _add(self, log_id: int, owner: Owner) -> None:
        """Add a partition; the caller sets its position."""
        topic, number = owner
        self.release_interest()
        reader = PartitionReader(self._engine, self._subscription.source(topic), number, start=0)
        self.readers[log_id] = reader
        reader.log.reads_committed = self._settings["isolation_level"] == "read_committed"

    def begin(self, member: Membership, owners: Sequence[Owner]) -> None:
        """Start reading partitions at the group's committed offsets.

        Without a committed offset, a partition starts according to `auto_offset_reset`. But if it was added to its
        topic after the group first subscribed (`member.is_new`), it starts at its log start offset, so that none of its
        records is skipped. A start that is chosen here is committed immediately.

        Raises `OffsetOutOfRangeError`, or `FencedMemberError` if another member has owned one of them in the meantime.
        In both cases none is started.
        """
        policy = self._settings["auto_offset_reset"]
        logs = frozenset(topic.log_ids[number] for topic, number in owners)
        chosen_starts: dict[int, int] = {}

        try:
            committed = member.committed_offsets(owners)
            bounds = self._bounds_of(owners)
            for topic, number in owners:
                log_id = topic.log_ids[number]
                self._add(log_id, (topic, number))
                offset = committed.get(log_id)
                log_start, end = bounds[log_id]
                is_added = offset is None and member.is_new(topic, number)
                if is_added:
                    offset = min(log_start, topic.added_start_offset)
                if offset is None:
                    offset = self._visible_bounds_of(log_id)[1] if policy == "latest" else log_start
                # With "error", only reading raises for removed records, so that the user can seek past them.
                elif offset > end or (offset < log_start and policy != "error"):
                    offset = self._reset_offset(member, log_id, offset, "earliest" if is_added else policy)
                if offset != committed.get(log_id):
                    chosen_starts[log_id] = offset
                self.go_to(log_id, offset)

            # These partitions go first in the queue. `initial_order` shuffles them, because in a fixed order a job
            # that takes only a few records each time would never get past the first one. Its seed is the committed
            # offsets, so the order is reproducible, and varies as the group makes progress.
            progress = {log_id: committed.get(log_id, 0) for log_id in sorted(logs)}
            for log_id in initial_order(progress):
                self._turns.move_to_end(log_id, last=False)

            # A chosen start counts as a seek, because it may be lower than the last commit.
            for log_id, offset in chosen_starts.items():
                member.record_seek(log_id, offset)
            if chosen_starts:
                # This fails if the group's offsets are no longer those in `committed`.
                member.commit_starts(chosen_starts, committed)
        except KafkaliteError:
            self.drop(logs)
            member.release(logs)
            raise

    def reset(self, member: Membership, log_id: int) -> None:
        """Reset a partition according to `auto_offset_reset`, and commit the new offset immediately."""
        first_unread = self.readers[log_id].log.offset
        offset = self._reset_offset(member, log_id, first_unread, self._settings["auto_offset_reset"])
        self.go_to(log_id, offset)
        # `record_seek` moves the position in the member's file too, and lets later commits be below the last one.
        member.record_seek(log_id, offset)
        member.commit({log_id: offset})

    def drop(self, logs: Collection[int]) -> None:
        """Remove partitions that this member no longer owns."""
        self.release_interest()
        for log_id in logs:
            self._pending.remove(log_id)
            self.readers.pop(log_id, None)
            self.positions.pop(log_id, None)
            self._record_bytes.pop(log_id, None)
        self.paused.difference_update(logs)

    def go_to(self, log_id: int, offset: int) -> None:
        """Move a partition's position and its reader to an offset."""
        self.positions[log_id] = offset
        reader = self.readers[log_id]
        self._pending.add((log_id,))
        reader.has_rest = False
        if offset > reader.log.offset:
            # An open transaction may begin in the skipped offsets.
            reader.log.wait_for_stable_offset()
        reader.log.seek(offset)

    def bounds(self, log_id: int) -> tuple[int, int]:
        """Return a partition's start and end offsets."""
        reader = self.readers[log_id]
        return self._bounds_of([(reader.source.topic, reader.log.partition)])[log_id]

    def _bounds_of(self, owners: Iterable[Owner]) -> dict[int, tuple[int, int]]:
        """Return each partition's log start offset and high watermark, by log id."""
        numbers_by_topic: dict[TopicState, list[int]] = {}
        for topic, number in owners:
            numbers_by_topic.setdefault(topic, []).append(number)

        bounds_by_log = {}
        for topic, numbers in numbers_by_topic.items():
            for number, bounds in log_reader.bounds(self._engine, topic, numbers).items():
                bounds_by_log[topic.log_ids[number]] = bounds
        return bounds_by_log

    def _reset_offset(self, member: Membership, log_id: int, offset: int, policy: str) -> int:
        """Warn of an offset that is out of range, and return its replacement. May raise `OffsetOutOfRangeError`."""
        reader = self.readers[log_id]
        partition = TopicPartition(reader.source.topic.name, reader.log.partition)
        return reset_offset(member.group_id, partition, offset, self._visible_bounds_of(log_id), policy)

    def _visible_bounds_of(self, log_id: int) -> tuple[int, int]:
        reader = self.readers[log_id]
        number = reader.log.partition
        return self.visible_bounds(reader.source.topic, [number])[number]

    def visible_bounds(self, topic: TopicState, numbers: Sequence[int]) -> dict[int, tuple[int, int]]:
        """Return each partition's log start offset, and its end according to `isolation_level`."""
        if self._settings["isolation_level"] == "read_committed":
            return log_reader.stable_bounds(self._engine, topic, numbers)
        return log_reader.bounds(self._engine, topic, numbers)

    def catch_up(self, member: Membership, log_ids: Iterable[int]) -> None:
        """Move to the committed offsets in partitions that other members have owned since the last sync.

        The step of the group that returned such a partition reset its position in the member's file to 0. Then the
        committed offset applies even if it is lower, because the other member may have rewound the partition.
        """
        owners = [member.owned[log_id] for log_id in log_ids if log_id in self.positions]
        confirmed = member.file.confirmed()
        for log_id, offset in member.committed_offsets(owners).items():
            was_cleared = confirmed.get(log_id) == 0
            if offset > self.positions[log_id] or was_cleared:
                self.go_to(log_id, offset)

    def has_reached(self, ends: Mapping[int, int]) -> bool:
        """Return whether all records before these ends were read.

        Call this only when `ready` finds nothing: it checks just the paused partitions.
        """
        return all(self._is_at_end(log_id, ends) for log_id in self.paused)

    @property
    def catalog(self) -> int:
        """The version of the catalog when `ready` last checked for changes, or -1 before the first check."""
        since = self._pending.changes.since
        return -1 if since is None else since.catalog

    def interest(self, ends: Mapping[int, int] | None, epoch_cell: int) -> Interest:
        """Return what to wait for: the group, and the partitions that are neither paused nor at their end in `ends`.

        `epoch_cell` is the number by which other processes wake the members of this group.
        """
        excluded = self.paused.copy()
        if ends is not None:
            excluded.update(log_id for log_id in self.positions if self._is_at_end(log_id, ends))

        if self._interest is not None:
            last_excluded, interest = self._interest
            if last_excluded == excluded:
                return interest

        self.release_interest()
        interest = Interest(self.positions.keys() - excluded, epoch_cell)
        self._interest = excluded, interest
        return interest

    def release_interest(self) -> None:
        """Remove the named pipe that the last wait has kept."""
        if self._interest is not None:
            _, interest = self._interest
            self._engine.wakeup.release(interest)
            self._interest = None

    def _may_read(self, log_id: int, ends: Mapping[int, int] | None) -> bool:
        """Return whether a partition is neither paused nor at its end."""
        return log_id not in self.paused and (ends is None or not self._is_at_end(log_id, ends))

    def _is_at_end(self, log_id: int, ends: Mapping[int, int]) -> bool:
        return self.positions[log_id] >= ends.get(log_id, 0)

    def has_next(self, log_id: int) -> bool:
        """Return whether a partition has more to read. Raises `OffsetOutOfRangeError` for a removed position."""
        reader = self.readers[log_id]
        try:
            if reader.has_rest or reader.log.has_next():
                return True
        except UnknownTopicError:
            # The topic was deleted just now. The member's next sync drops the partition.
            return False

        # The last offsets of the log may have lost their records. `next_columns` moves the position past them.
        return self.positions[log_id] < reader.log.offset

    def ready(self, ends: Mapping[int, int] | None) -> int | None:
        """Return the next partition in turn that has a record before its end in `ends`, or None.

        Skipped partitions move to the back of the queue, so that they are not checked again for each record.
        """
        turns = self._turns
        log_id = next(iter(turns), None)
        if log_id is not None and not self._is_turn_over and self._may_read(log_id, ends):
            reader = self.readers[log_id]
            if reader.has_rest or reader.log.has_looked_up():
                is_used_up = self._turn_timer.is_used_up(log_id, len(self.readers))
                if not is_used_up and not self._next_update.passed():
                    return log_id  # the current turn continues, without reading the index

                # The partitions that have changed meanwhile must come before this one's next turn.
                self._engine.read(self._pending.update)
                self._next_update = Deadline(UPDATE_SECONDS)
                if not is_used_up:
                    return log_id
                if log_id in turns:
                    turns.move_to_end(log_id)

        self._is_turn_over = False
        if log_id is not None and len(self.readers) == 1:
            # A sole partition keeps its turn, because looking it up takes no longer than finding what has changed.
            if self._may_read(log_id, ends) and self.has_next(log_id):
                return log_id
            self._engine.read(self._pending.update)  # This keeps `catalog` current.
            return None

        # This gives a turn to each partition that has changed since the last update.
        self._engine.read(self._pending.update)
        for _ in range(len(turns)):
            log_id = next(iter(turns))
            if not self._may_read(log_id, ends):
                turns.move_to_end(log_id)
            elif self.has_next(log_id):
                self._turn_timer.begin(log_id)
                return log_id
            elif self.readers[log_id].log.is_undecided:
                # The reader waits at an open transaction. Only further lookups notice if that was abandoned.
                turns.move_to_end(log_id)
            else:
                # `PendingLogs.update` gives the partition another turn when it changes.
                del turns[log_id]
        return None

    def end_turn(self, log_id: int) -> None:
        """Let all other partitions go before this one's next records. Its reader keeps what it has looked up."""
        self._turns.move_to_end(log_id)
        self._is_turn_over = True

    def backlogs(self, ends: Mapping[int, int] | None, max_records: int) -> dict[int, Backlog]:
        """Return the backlog of each partition that has a record before its end in `ends`."""
        self._engine.read(self._pending.update)
        ready = [log_id for log_id in self._turns if self._may_read(log_id, ends) and self.has_next(log_id)]
        if ends is not None:  # all records before the ends are there already
            return {log_id: Backlog(ends[log_id] - self.positions[log_id], is_complete=True) for log_id in ready}

        bounds = self._engine.read(lambda snapshot: list(snapshot.bounds(ready)))
        backlogs = {}
        for log_id, (_, end) in zip(ready, bounds, strict=True):
            size = max(1, end - self.positions[log_id])  # a topic that was deleted just now has no end
            # The index has only compressed sizes, so this assumes that the records are like the last ones.
            estimated_bytes = size * self._record_bytes.get(log_id, 0)
            is_complete = size >= max_records or estimated_bytes >= MAX_TAKEN_BYTES
            backlogs[log_id] = Backlog(size, is_complete)
        return backlogs

    def out_of_range(self) -> list[int]:
        """Return the partitions whose position is before the log start offset."""
        log_ids = []
        for log_id in self._turns:
            try:
                self.has_next(log_id)
            except OffsetOutOfRangeError:
                log_ids.append(log_id)
        return log_ids

    def next_columns(self, log_id: int, max_records: int | None, end: int | None) -> Columns | None:
        """Return up to `max_records` of a partition's next records before the offset `end`, or None if there are none.

        They come from one batch, or from consecutive small ones. The position moves only past offsets that have no
        record to deliver. The caller moves it past the returned records when they are confirmed.
        """
        reader = self.readers[log_id]
        position = self.positions[log_id]
        if reader.has_rest and max_records is None:
            max_records = PART_RECORDS
        if end is not None and (max_records is None or position + max_records > end):
            max_records = max(1, end - position)

        is_cached = reader.has_rest
        if is_cached:
            reader.has_rest = False
        else:
            try:
                fetched = reader.log.next_records(max_records)
            except OffsetOutOfRangeError, UnknownTopicError:
                # The records or the topic were removed since the lookup. The next call of `ready` handles that.
                return None
            if fetched is None or fetched.envelope.is_control:
                self.positions[log_id] = reader.log.offset
                return None
            reader.fetched = fetched

        assert reader.fetched is not None
        columns = self._take_part(reader, position, max_records)
        if end is not None and columns.offsets and columns.offsets[-1] >= end:
            # The batch has gaps in its offsets, so `max_records` did not stop it at the end.
            columns = self._take_part(reader, position, bisect_left(columns.offsets, end))
            if not columns.values:
                self.positions[log_id] = max(position, end)
                return None
        if not columns.values:
            self.positions[log_id] = reader.log.offset
            return None

        if self._is_worker and not is_cached:
            self._trim_batch(reader, columns)
        if not reader.log.has_looked_up():
            # The batches of the last lookup are used up, which ends this partition's turn.
            self._turns.move_to_end(log_id)
        return columns

    def _trim_batch(self, reader: PartitionReader, taken: Columns) -> None:
        """Reduce a reader's new batch to its partition's share of the memory. The rest is read again later."""
        assert reader.fetched is not None
        max_bytes = MAX_CACHED_BYTES // len(self.readers)
        unconfirmed = log_reader.between(reader.fetched.columns, taken.offsets[0], None)
        kept = prefix_within(unconfirmed, max_bytes)

        reader.fetched = reader.fetched._replace(columns=kept)
        if reader.has_rest and len(kept.offsets) < len(unconfirmed.offsets):
            self.continue_after(reader.log.log_id, taken)

    def fill_batch(self, log_id: int, first: Fetched, max_records: int, ends: Mapping[int, int] | None) -> Fetched:
        """Return the records that were just taken together with the following ones, up to `max_records` in all.

        A worker gets at most `MAX_TAKEN_BYTES`, which may be less than it has just taken.
        """
        parts = [first.columns]
        size = first.size_bytes() if self._is_worker else 0
        capacity = max_records - len(first.columns.offsets)
        end = None if ends is None else ends[log_id]

        # `next_columns` reads from the position. That must move back afterward, because nothing is confirmed yet.
        confirmed = self.positions[log_id]
        try:
            self.positions[log_id] = first.columns.offsets[-1] + 1
            # The next read raises the same error again, after these records were delivered.
            with suppress(KafkaliteError):
                while capacity and size < MAX_TAKEN_BYTES and self._may_read(log_id, ends) and self.has_next(log_id):
                    columns = self.next_columns(log_id, capacity, end)
                    if columns is None:  # a transaction marker, for example
                        continue
                    # One result has a single leader epoch and timestamp type.
                    if not first.is_joinable(self.readers[log_id].wrap(columns)):
                        break
                    parts.append(columns)
                    if self._is_worker:
                        size += size_of(columns)
                    capacity -= len(columns.offsets)
                    self.positions[log_id] = columns.offsets[-1] + 1
        finally:
            self.positions[log_id] = confirmed

        batch = first.columns if len(parts) == 1 else concatenate(parts)
        self._record_bytes[log_id] = size // len(batch.offsets)
        if size > MAX_TAKEN_BYTES:
            batch = prefix(batch, count_to_take(batch))
        self.continue_after(log_id, batch)
        return first._replace(columns=batch)

    def continue_after(self, log_id: int, columns: Columns) -> None:
        """Have a partition's reader continue after these records, although it may have read further."""
        reader = self.readers[log_id]
        assert reader.fetched is not None
        decoded_offsets = reader.fetched.columns.offsets
        last_offset = columns.offsets[-1]

        reader.has_rest = bool(decoded_offsets) and decoded_offsets[0] <= last_offset < decoded_offsets[-1]
        if reader.has_rest:
            # The next records are in the batch that the reader keeps, so it needs the log only after that batch.
            reader.log.seek(decoded_offsets[-1] + 1)
        else:
            reader.log.seek(last_offset + 1)

    @staticmethod
    def _take_part(reader: PartitionReader, start: int, max_records: int | None) -> Columns:
        """Return up to `max_records` records of the reader's batch from an offset on, and set `has_rest`."""
        assert reader.fetched is not None
        offsets = reader.fetched.columns.offsets
        end_index = len(offsets) if max_records is None else bisect_left(offsets, start) + max_records
        reader.has_rest = end_index < len(offsets)
        end_offset = offsets[end_index] if reader.has_rest else None
        return log_reader.between(reader.fetched.columns, start, end_offset)
