"""The partitions that a member reads, its position in each, and their order.

Partitions take turns. A turn lasts for one lookup of the partition's batches (about a thousand batches or 1 MiB, see
`LogReader`), because switching partitions discards the rest of the lookup. The reader keeps its batch until all its
records are delivered (`has_rest`). A partition that was read to its end has no turn until it changes (`PendingLogs`).
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from kafkalite.backend import Backlog, Fetched, Subscription
from kafkalite.common.topic_state import TopicState
from kafkalite.common.turns import first_turns
from kafkalite.errors import KafkaliteError, OffsetOutOfRangeError, UnknownTopicError
from kafkalite.formats.records.native import Columns
from kafkalite.formats.records.runs import concatenate
from kafkalite.local.groups.group_log import Owner
from kafkalite.local.groups.member import Membership
from kafkalite.local.read import log_reader
from kafkalite.local.read.reader import PartitionReader
from kafkalite.storage.changes import PendingLogs
from kafkalite.storage.engine import Engine
from kafkalite.system.wakeup import Interest

PART_RECORDS: Final = 1000
"""The maximum number of records in one part of a batch that is delivered in parts. Each part is a copy."""


class OwnedPartitions:
    """A member's partitions, by log id. `positions` are the offsets of the next records to deliver."""

    def __init__(self, engine: Engine, subscription: Subscription, settings: Mapping[str, Any]) -> None:
        self._settings = settings
        self._engine = engine
        self._subscription = subscription
        self.readers: dict[int, PartitionReader] = {}
        self.positions: dict[int, int] = {}
        self.paused: set[int] = set()
        self._pending = PendingLogs(engine)
        self._turns = self._pending.turns
        self._interest: tuple[set[int], Interest] | None = None
        """The partitions that the last wait excluded, and what it waited for."""

    def _add(self, log_id: int, owner: Owner) -> None:
        """Add a partition; the caller sets its position."""
        topic, number = owner
        self._interest = None
        reader = self.readers[log_id] = PartitionReader(self._engine, self._subscription.source(topic), number, 0)
        reader.log.reads_committed = self._settings["isolation_level"] == "read_committed"

    def begin(self, member: Membership, owners: Sequence[Owner]) -> None:
        """Start reading partitions at the group's committed offsets.

        Without an offset, a newly added partition starts at its log start offset, and others according to
        `auto_offset_reset`. That offset is committed immediately.

        Raises `OffsetOutOfRangeError`, or `FencedMemberError` if another member has owned one of them in the meantime.
        In both cases none is started.
        """
        starts: dict[int, int] = {}
        # With "error", only reading raises for removed records, so that the user can seek past them.
        resets_removed = self._settings["auto_offset_reset"] != "error"
        logs = frozenset(topic.log_ids[number] for topic, number in owners)
        try:
            offsets, bounds = member.committed_offsets(owners), self._bounds_of(owners)
            for topic, number in owners:
                log_id = topic.log_ids[number]
                self._add(log_id, (topic, number))
                offset, (first, end) = offsets.get(log_id), bounds[log_id]
                if offset is None and member.is_new(topic, number):
                    offset = starts[log_id] = first
                elif offset is None or offset > end or (offset < first and resets_removed):
                    offset = starts[log_id] = self._reset_offset(log_id, first)
                self.go_to(log_id, offset)
            for log_id in first_turns({log_id: offsets.get(log_id, 0) for log_id in sorted(logs)}):
                self._turns.move_to_end(log_id, last=False)
            for log_id, offset in starts.items():
                member.record_seek(log_id, offset)
            if starts:
                member.commit_starts(starts, offsets)
        except KafkaliteError:
            self.drop(logs)
            member.release(logs)
            raise

    def reset(self, member: Membership, log_id: int) -> None:
        """Reset a partition according to `auto_offset_reset`, and commit the new offset immediately."""
        offset = self._reset_offset(log_id, self.bounds(log_id)[0])
        self.go_to(log_id, offset)
        member.record_seek(log_id, offset)
        member.commit({log_id: offset})

    def drop(self, logs: Collection[int]) -> None:
        """Remove partitions that this member no longer owns."""
        self._interest = None
        for log_id in logs:
            self._pending.remove(log_id)
            self.readers.pop(log_id, None)
            self.positions.pop(log_id, None)
        self.paused.difference_update(logs)

    def go_to(self, log_id: int, offset: int) -> None:
        """Move a partition's position and its reader to an offset."""
        self.positions[log_id] = offset
        reader = self.readers[log_id]
        self._pending.add((log_id,))
        reader.has_rest = False
        if offset > reader.log.offset:
            reader.log.wait_for_stable_offset()
        reader.log.seek(offset)

    def bounds(self, log_id: int) -> tuple[int, int]:
        """Return a partition's start and end offsets."""
        reader = self.readers[log_id]
        return self._bounds_of([(reader.source.topic, reader.log.partition)])[log_id]

    def _bounds_of(self, owners: Iterable[Owner]) -> dict[int, tuple[int, int]]:
        """Return each partition's log start offset and high watermark, by log id."""
        numbers: dict[TopicState, list[int]] = {}
        for topic, number in owners:
            numbers.setdefault(topic, []).append(number)
        return {
            topic.log_ids[number]: bounds
            for topic, wanted in numbers.items()
            for number, bounds in log_reader.bounds(self._engine, topic, wanted).items()
        }

    def _reset_offset(self, log_id: int, first: int) -> int:
        """Return the start of a partition without a valid committed offset. May raise `OffsetOutOfRangeError`."""
        policy = self._settings["auto_offset_reset"]
        reader = self.readers[log_id]
        if policy == "error":
            raise OffsetOutOfRangeError(
                f"there is no valid offset for {reader.source.topic.name!r}, partition {reader.log.partition}, and "
                "auto_offset_reset='error': commit one, or pass 'earliest' or 'latest'"
            )
        if policy == "earliest":
            return first
        number = reader.log.partition
        return self.visible_bounds(reader.source.topic, [number])[number][1]

    def visible_bounds(self, topic: TopicState, numbers: Sequence[int]) -> dict[int, tuple[int, int]]:
        """Return each partition's log start offset, and its end according to `isolation_level`."""
        if self._settings["isolation_level"] == "read_committed":
            return log_reader.stable_bounds(self._engine, topic, numbers)
        return log_reader.bounds(self._engine, topic, numbers)

    def catch_up(self, member: Membership, kept: Iterable[int]) -> None:
        """Move to the committed offsets in partitions that other members have owned since the last sync.

        The step that returned such a partition cleared its position in the member's file.
        """
        owners = [member.owned[log_id] for log_id in kept if log_id in self.positions]
        confirmed = member.file.confirmed()
        for log_id, offset in member.committed_offsets(owners).items():
            if offset > self.positions[log_id] or confirmed.get(log_id) == 0:
                self.go_to(log_id, offset)

    def is_at(self, ends: Mapping[int, int]) -> bool:
        """Return whether all records before these ends were read.

        Call this only when `ready` finds nothing: it checks just the paused partitions.
        """
        return all(self._is_at(log_id, ends) for log_id in self.paused)

    @property
    def catalog(self) -> int:
        """The version of the catalog when `ready` last checked for changes."""
        since = self._pending.changes.since
        return -1 if since is None else since.catalog

    def interest(self, ends: Mapping[int, int] | None, group_slot: int) -> Interest:
        """Return what to wait for: the group, and the partitions that are neither paused nor at their end in `ends`."""
        excluded = self.paused.union(() if ends is None else (one for one in self.positions if self._is_at(one, ends)))
        if self._interest is None or self._interest[0] != excluded:
            self._interest = excluded, Interest(self.positions.keys() - excluded, group_slot)
        return self._interest[1]

    def _is_wanted(self, log_id: int, ends: Mapping[int, int] | None) -> bool:
        return log_id not in self.paused and (ends is None or not self._is_at(log_id, ends))

    def _is_at(self, log_id: int, ends: Mapping[int, int]) -> bool:
        return self.positions[log_id] >= ends.get(log_id, 0)

    def has_next(self, log_id: int) -> bool:
        """Return whether a partition has more to read. Raises `OffsetOutOfRangeError` for a removed position."""
        reader = self.readers[log_id]
        try:
            if reader.has_rest or reader.log.has_next():
                return True
        except UnknownTopicError:  # deleted just now: the group will notice
            return False

        # The last offsets of the log may have lost their records. `next_columns` moves the position past them.
        return self.positions[log_id] < reader.log.offset

    def ready(self, ends: Mapping[int, int] | None) -> int | None:
        """Return the next partition in turn that has a record before its end in `ends`, or None.

        Skipped partitions move to the back of the queue, so that they are not checked again for each record.
        """
        turns = self._turns
        if (log_id := next(iter(turns), None)) is not None and self._is_wanted(log_id, ends):
            reader = self.readers[log_id]
            if reader.has_rest or reader.log.has_looked_up():  # its turn continues
                return log_id
        self._engine.read(self._pending.update)
        for _ in range(len(turns)):
            log_id = next(iter(turns))
            if not self._is_wanted(log_id, ends):
                turns.move_to_end(log_id)
            elif self.has_next(log_id):
                return log_id
            elif self.readers[log_id].log.is_undecided:
                turns.move_to_end(log_id)
            else:
                del turns[log_id]
        return None

    def backlogs(self, ends: Mapping[int, int] | None, max_records: int) -> dict[int, Backlog]:
        """Return the backlog of each partition that has a record before its end in `ends`."""
        self._engine.read(self._pending.update)
        ready = [log_id for log_id in self._turns if self._is_wanted(log_id, ends) and self.has_next(log_id)]
        if ends is not None:  # all records before the ends are there already
            return {log_id: Backlog(ends[log_id] - self.positions[log_id], is_complete=True) for log_id in ready}

        bounds = self._engine.read(lambda snapshot: list(snapshot.bounds(ready)))
        backlogs = {}
        for log_id, (_, end) in zip(ready, bounds, strict=True):
            size = max(1, end - self.positions[log_id])  # a topic that was deleted just now has no end
            backlogs[log_id] = Backlog(size, size >= max_records)
        return backlogs

    def lost(self) -> list[int]:
        """Return the partitions whose position is before the log start offset."""
        found = []
        for log_id in self._turns:
            try:
                self.has_next(log_id)
            except OffsetOutOfRangeError:
                found.append(log_id)
        return found

    def next_columns(self, log_id: int, max_records: int | None, end: int | None) -> Columns | None:
        """Return up to `max_records` records from a partition's next batch or run, or None if there are none.

        They stop at the offset `end`.
        """
        reader, position = self.readers[log_id], self.positions[log_id]
        if reader.has_rest and max_records is None:
            max_records = PART_RECORDS
        if end is not None and (max_records is None or position + max_records > end):
            max_records = max(1, end - position)
        if reader.has_rest:
            reader.has_rest = False
        else:
            try:
                fetched = reader.log.next_records(max_records)
            except (OffsetOutOfRangeError, UnknownTopicError):  # removed since the lookup; `ready` handles that
                return None
            if fetched is None or fetched.envelope.is_control:
                self.positions[log_id] = reader.log.offset
                return None
            reader.fetched = fetched
        assert reader.fetched is not None
        columns = self._part(reader, position, max_records)
        if end is not None and columns.offsets and columns.offsets[-1] >= end:  # a batch with gaps spans the end
            columns = self._part(reader, position, bisect_left(columns.offsets, end))
            if not columns.values:
                self.positions[log_id] = max(position, end)
                return None
        if not columns.values:
            self.positions[log_id] = reader.log.offset
            return None
        if not reader.log.has_looked_up():
            self._turns.move_to_end(log_id)
        return columns

    def filled(self, log_id: int, first: Fetched, max_records: int, ends: Mapping[int, int] | None) -> Fetched:
        """Return the records that were just taken together with the following ones, up to `max_records` in all."""
        parts = [first.columns]
        room = max_records - len(first.columns.offsets)
        end = None if ends is None else ends[log_id]

        # `next_columns` reads from the position. That must move back afterward, because nothing is confirmed yet.
        confirmed = self.positions[log_id]
        try:
            self.positions[log_id] = first.columns.offsets[-1] + 1
            with suppress(KafkaliteError):  # the next batch raises it, after these records were delivered
                while room and self._is_wanted(log_id, ends) and self.has_next(log_id):
                    columns = self.next_columns(log_id, room, end)
                    if columns is None:  # a transaction marker, for example
                        continue
                    if not first.is_joinable(self.readers[log_id].wrap(columns)):
                        break
                    parts.append(columns)
                    room -= len(columns.offsets)
                    self.positions[log_id] = columns.offsets[-1] + 1
        finally:
            self.positions[log_id] = confirmed

        self.continue_after(log_id, parts[-1])
        return first._replace(columns=concatenate(parts))

    def continue_after(self, log_id: int, columns: Columns) -> None:
        """Have a partition's reader continue after these records, although it may have read further."""
        reader = self.readers[log_id]
        assert reader.fetched is not None
        decoded = reader.fetched.columns.offsets
        last = columns.offsets[-1]
        reader.has_rest = bool(decoded) and decoded[0] <= last < decoded[-1]
        reader.log.seek(decoded[-1] + 1 if reader.has_rest else last + 1)

    @staticmethod
    def _part(reader: PartitionReader, start: int, max_records: int | None) -> Columns:
        """Return up to `max_records` records of the reader's batch from an offset on, and set `has_rest`."""
        assert reader.fetched is not None
        offsets = reader.fetched.columns.offsets
        end = len(offsets) if max_records is None else bisect_left(offsets, start) + max_records
        reader.has_rest = end < len(offsets)
        return log_reader.between(reader.fetched.columns, start, offsets[end] if reader.has_rest else None)
