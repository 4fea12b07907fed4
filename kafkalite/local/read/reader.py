"""The reader of topics without a group: partitions take turns, one batch or one run of small batches at a time.

A reader without ends follows its partitions: it waits for new records. A partition that was read to its end has no turn
until it changes (`PendingLogs`).

A reader that follows whole topics also follows partitions that are added to them. Each lookup in the index notices a
change of the catalog, and with it the new number of partitions.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeVar

from kafkalite.backend.protocols import Fetched, Source
from kafkalite.errors import ForkedError, KafkaliteError
from kafkalite.formats.records.envelope import LOG_APPEND_TIME
from kafkalite.formats.records.native import Columns, with_key
from kafkalite.local.read import log_reader
from kafkalite.local.read.log_reader import FetchedBatch, LogReader
from kafkalite.runtime.noop import always
from kafkalite.storage.changes import PendingLogs
from kafkalite.storage.engine import Engine
from kafkalite.system import forking
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Interest, Wait

T = TypeVar("T")

_new_tuple: Final[Callable[..., Any]] = tuple.__new__
"""Creates a named tuple without calling its constructor, which is Python code. This saves time for each batch."""


class PartitionReader:
    """Reads one partition up to `end`, or follows it if that is None."""

    __slots__ = ("end", "fetched", "has_rest", "log", "source", "start")

    def __init__(self, engine: Engine, source: Source, partition: int, start: int, end: int | None = None) -> None:
        self.source = source
        self.start = start
        self.end = end
        self.log = LogReader(engine, source.topic, partition, start, end)
        if start:
            # An open transaction may begin before `start`.
            self.log.wait_for_stable_offset()
        self.fetched: FetchedBatch | None = None
        """The batch that was read last."""
        self.has_rest = False
        """Whether a group has delivered only a part of that batch."""

    def is_finished(self) -> bool:
        """Return whether everything before the end was read."""
        return self.end is not None and self.log.offset >= self.end

    def wrap(self, columns: Columns) -> Fetched:
        """Return records of the last batch as the API takes them."""
        assert self.fetched is not None
        envelope = self.fetched.envelope
        is_log_append_time = envelope.attributes & LOG_APPEND_TIME != 0
        fields = (self.source, self.log.partition, columns, envelope.leader_epoch, is_log_append_time)
        fetched: Fetched = _new_tuple(Fetched, fields)
        return fetched


class LocalReader:
    """A `Reader` on an engine. With `select`, it returns only the records that this picks from each batch."""

    def __init__(
        self,
        engine: Engine,
        sources: Sequence[Source],
        *,
        follow: bool = False,
        wait: Wait | None = None,
        select: Callable[[PartitionReader, Columns], Columns] | None = None,
    ) -> None:
        self._engine = engine
        self._forks = forking.forks
        self._follow = follow
        self._wait = wait
        """Replaces the engine's way to sleep. asyncio passes a function that raises instead of blocking."""
        self._select = select

        self._readers: dict[int, PartitionReader] = {}
        self._pending = PendingLogs(engine)
        self._interest: Interest | None = None
        self._add(
            PartitionReader(engine, source, *offset_range) for source in sources for offset_range in source.ranges
        )
        self._growing = [(source, len(source.ranges)) for source in sources if source.grows]
        """Topics that are followed as a whole, each with the number of partitions that are already followed."""
        self._taken: tuple[PartitionReader, int] | None = None
        """The partition whose batch was taken last, and the offset at which it was taken."""

    def _add(self, readers: Iterable[PartitionReader]) -> None:
        self._interest = None
        for reader in readers:
            self._readers[reader.log.log_id] = reader
            self._pending.add((reader.log.log_id,))

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return `decode` of the next records. Raises StopIteration at the end, or after the timeout."""
        self._taken = None
        try:
            return decode(self._next(timeout))
        except KafkaliteError, StopIteration:
            raise
        except BaseException:
            # After an interruption such as Ctrl-C, the caller has not received the records, so it must get them again.
            self._put_back()
            raise

    def _put_back(self) -> None:
        """Move the last partition's reader back to the records that were just taken."""
        if self._taken is not None:
            reader, offset = self._taken
            reader.log.seek(offset)

    def _next(self, timeout: float | None) -> Fetched:
        """Return the next records of any partition. Raises StopIteration at the end, or after the timeout."""
        deadline = None if timeout is None else Deadline(timeout)
        while True:
            if self._forks != forking.forks:
                raise ForkedError("this iterator belongs to the parent process: read again in the child")
            if not self._engine.is_open:
                self._engine.check_open()

            reader = self._next_reader(deadline)
            if reader.source.only_key is not None:
                reader.log.skip_batches_without(reader.source.only_key)
                if not reader.log.has_looked_up():
                    self._give_way()
                    continue

            start = max(reader.start, reader.log.offset)
            self._taken = reader, start
            # `select` may skip most batches, so decoding a whole run would be wasted.
            fetched = reader.log.next_batch() if self._select else reader.log.next_run(reader.end)
            reader.fetched = fetched  # `wrap` takes the details of the batch from there.
            # A transaction's marker has no records for the user. None means that the log had no batch to return.
            if fetched is None or fetched.envelope.is_control:
                continue

            columns = log_reader.between(fetched.columns, start, reader.end)
            if reader.source.only_key is not None:
                columns = with_key(columns, reader.source.only_key)
            if self._select is not None:
                columns = self._select(reader, columns)
            records = reader.wrap(columns)
            reader.fetched = None  # with thousands of partitions, their last batches would take much memory
            if columns.values:
                return records

            if reader.source.only_key is not None:
                self._give_way()

    def _give_way(self) -> None:
        """Let asyncio run other tasks during the scan for a key."""
        if self._wait is not None:
            self._taken = None  # The last batch is finished, even if `wait` raises.
            self._wait(NO_LOGS, always, Deadline(0))

    def _next_reader(self, deadline: Deadline | None) -> PartitionReader:
        """Return the next partition that has a batch. Raises StopIteration at the end, or at the deadline."""
        while True:
            if self._growing and self._has_new_partitions():
                self._add_partitions()
            reader = self._first_ready()
            if reader is not None:
                self._pending.turns.move_to_end(reader.log.log_id)
                return reader

            # The lookups of `_first_ready` may have found new partitions.
            if self._growing and self._has_new_partitions():
                continue
            # `logs` has all unfinished partitions, whether or not they have a turn.
            if not self._pending.logs:
                if self._interest is not None:
                    self._engine.wakeup.release(self._interest)
                raise StopIteration
            if deadline is not None and deadline.passed():
                raise StopIteration

            wait = self._wait or self._engine.wakeup.wait
            if self._interest is None:
                self._interest = Interest(self._readers)
            wait(self._interest, self._has_more, deadline or Deadline(None))

    def _first_ready(self) -> PartitionReader | None:
        """Return the first partition in turn that has a batch, and remove those that are finished."""
        pending = self._pending
        turns = pending.turns
        # Changes matter only to partitions that have no turn. The first update sets the point from which they count.
        if self._follow and (len(turns) < len(pending.logs) or pending.changes.since is None):
            self._engine.read(pending.update)

        for _ in range(len(turns)):
            log_id = next(iter(turns))
            reader = self._readers[log_id]
            is_finished = reader.is_finished()
            if not is_finished and reader.log.has_next():
                return reader

            if is_finished or not self._follow:
                pending.remove(log_id)
                del self._readers[log_id]
            elif reader.log.is_undecided:
                # The reader waits at an open transaction. Only further lookups notice if that was abandoned.
                turns.move_to_end(log_id)
            else:
                # `PendingLogs.update` gives the partition another turn when it changes.
                del turns[log_id]
        return None

    def _has_new_partitions(self) -> bool:
        """Return whether the last lookup found partitions that are not followed yet."""
        return any(count < source.topic.partition_count for source, count in self._growing)

    def _add_partitions(self) -> None:
        """Follow new partitions from their beginning."""
        for index, (source, old_count) in enumerate(self._growing):
            new_count = source.topic.partition_count
            # This is 0, unless a repartition has removed partitions, whose offsets must not be reused.
            start = source.topic.added_start_offset
            self._add(PartitionReader(self._engine, source, number, start) for number in range(old_count, new_count))
            self._growing[index] = (source, new_count)

    def _has_more(self) -> bool:
        """Return whether there is a batch to read, or a new partition to follow.

        Raises `StoreGoneError` if there will never be one: the store was deleted, or replaced by a backup.
        """
        if self._first_ready() is not None or self._has_new_partitions():
            return True
        self._engine.journal.segments.root.check_exists()
        return False
