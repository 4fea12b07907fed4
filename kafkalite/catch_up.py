"""Reading a compacted topic to its end, while the cleaner runs.

Unlike Kafka's, compaction here reaches the end of the log. So it can *overtake* a reader: it removes an unread record
in favor of one after the reader's end, and the reader would see neither.

    offset               0  1  2 | 3        the read ends at 3
    when it begins       a  b  c |
    after a compaction   a     c | b        now it must end at 4

A reader that finds offsets without records therefore asks where the replacements of removed records end
(`Topics.replacement_ends`), and moves its own end there. The additional offsets are a new *lap*, in which it can be
overtaken again. Plain reads, both kinds of group and worker pools all keep their ends in `MovingEnds`.

The gaps of other topics are usually transaction markers. But the cleanup policy may change during a read, so a reader
asks about them once, at its end. For the same reason, it tests `TopicState.was_compacted`, which stays true once that
object has had the policy "compact".
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from heapq import heappop, heappush
from typing import Final, TypeVar

from kafkalite.backend import Backend, Fetched, Range, Reader, Source, Topics
from kafkalite.common.topic_state import TopicState
from kafkalite.config import INT64_MAX
from kafkalite.errors import KafkaliteError, OffsetOutOfRangeError, UnknownTopicError
from kafkalite.model import TopicPartition
from kafkalite.system.wakeup import Wait

T = TypeVar("T")
P = TypeVar("P")
"""A reader's key for one of its partitions."""

MAX_LAPS: Final = 20
"""A reader that is faster than the writers needs only a few laps, because each is shorter than the one before."""


class MovingEnds(dict[P, int]):
    """The offsets at which a read ends, by partition.

    The methods take `positions`, which are offsets that the reader has read from, and `partitions`, which has the topic
    and the number of each partition.
    """

    def __init__(self, topics: Topics, ends: Mapping[P, int]) -> None:
        super().__init__(ends)
        self._topics = topics
        self._laps = Counter[P]()
        self._lap_starts: dict[P, int] = {}
        """The offset at which each partition's newest lap starts: its end before that lap was added."""
        self._unchecked_gaps: dict[P, int] = {}
        """The first gap of each partition whose topic did not seem to be compacted."""

    def extend(self, positions: Mapping[P, int], partitions: Mapping[P, tuple[TopicState, int]]) -> bool:
        """Move the ends past the replacements of the records that were removed at these positions or later.

        Call this after reading from the positions. Returns whether an end has moved.

        Raises:
            OffsetOutOfRangeError: A partition needs more than `MAX_LAPS`.
        """
        compacted_positions = {}
        for key, position in positions.items():
            topic, _ = partitions[key]
            if topic.was_compacted:
                compacted_positions[key] = position
            elif position < self.get(key, 0):
                # The topic does not seem to be compacted, so `extend_at_end` checks from its first gap instead.
                self._unchecked_gaps.setdefault(key, position)
        return self._extend(compacted_positions, partitions)

    def extend_at_end(self, positions: Mapping[P, int], partitions: Mapping[P, tuple[TopicState, int]]) -> bool:
        """Like `extend`, for a reader that has reached its ends. This also checks for changed cleanup policies."""
        gaps = {key: position for key, position in self._unchecked_gaps.items() if key in partitions}
        has_moved = self._extend({**positions, **gaps}, partitions)
        self._unchecked_gaps.clear()
        return has_moved

    def required_ends(self, positions: Mapping[P, int], partitions: Mapping[P, tuple[TopicState, int]]) -> dict[P, int]:
        """Return the ends that would have to move for a reader at these positions."""
        keys_by_topic = defaultdict[TopicState, dict[int, P]](dict)
        for key, position in positions.items():
            if position < self.get(key, 0):
                topic, number = partitions[key]
                keys_by_topic[topic][number] = key

        new_ends = {}
        for topic, keys in keys_by_topic.items():
            ranges = [Range(number, positions[key], self[key]) for number, key in keys.items()]
            for number, end in _later_ends(self._topics, topic, ranges).items():
                new_ends[keys[number]] = end
        return new_ends

    def _extend(self, positions: Mapping[P, int], partitions: Mapping[P, tuple[TopicState, int]]) -> bool:
        """Move the ends as these positions require, whatever the cleanup policy. Return whether an end has moved."""
        new_ends = self.required_ends(positions, partitions)
        for key, end in new_ends.items():
            topic, number = partitions[key]
            self._move(key, TopicPartition(topic.name, number), positions[key], end)
        return bool(new_ends)

    def _move(self, key: P, name: TopicPartition, position: int, end: int) -> None:
        """Move one partition's end. That adds a lap if the reader has entered the newest one, and else extends it."""
        if position >= self._lap_starts.get(key, 0):
            self._laps[key] += 1
            self._lap_starts[key] = self[key]

        # The end moves before the error is raised, so that a caller that continues misses nothing.
        self[key] = end

        if self._laps[key] > MAX_LAPS:
            raise OffsetOutOfRangeError(
                f"the read of topic {name.topic!r}, partition {name.partition} cannot catch up at offset {position}: "
                f"compaction has overtaken it {self._laps[key]} times, by removing records that it had not read yet, "
                "so keys may be missing. Read faster, or set the topic's min_compaction_lag_ms to more than the time "
                "that the read takes"
            )


def _later_ends(topics: Topics, topic: TopicState, ranges: Sequence[Range]) -> dict[int, int]:
    """Return, by partition, where the replacements of a range's removed records end, if that is after the range."""
    try:
        replacement_ends = topics.replacement_ends(topic, {number: start for number, start, _ in ranges})
        later_ends = {}
        for number, _, end in ranges:
            if end is not None and replacement_ends.get(number, 0) > end:
                later_ends[number] = replacement_ends[number]

        if later_ends and not topic.was_compacted and not topics.current(topic).was_compacted:
            # Nothing was replaced. A replica mistakes any batch that the cleaner has moved for a compacted one.
            return {}
    except UnknownTopicError:
        # The topic was deleted, so nothing is left to read.
        return {}
    return later_ends


def has_gaps(position: int, offsets: Sequence[int]) -> bool:
    """Return whether an offset is missing between a position and the last of the records that were read from there."""
    end_without_gaps = position + len(offsets)
    return end_without_gaps <= offsets[-1]


class CatchUpReader:
    """A `Reader` that returns the records of `reader`, and then continues where compaction has overtaken it.

    `sources` has the ranges whose ends may move. `open_reader` returns a reader that does not follow its sources.
    `max_records` limits the records of each partition.
    """

    def __init__(
        self,
        topics: Topics,
        reader: Reader,
        sources: Sequence[Source],
        open_reader: Callable[[list[Source]], Reader],
        max_records: int = INT64_MAX,
    ) -> None:
        self._reader: Reader | None = reader
        """The reader of the original ranges, then that of the overtaken partitions, and None at the end."""
        self._open_reader = open_reader
        self._sources = sources
        self._is_catching_up = False
        self._fetched: Fetched | None = None
        """The records that were read, and not returned yet."""

        self._ends = MovingEnds[tuple[str, int]](topics, {})
        self._partitions: dict[tuple[str, int], tuple[TopicState, int]] = {}
        self._positions: dict[tuple[str, int], int] = {}
        """The next offset of each unfinished partition."""
        for source in sources:
            for number, start, end in source.ranges:
                if end is not None and start < end:
                    key = source.topic.name, number
                    self._partitions[key] = source.topic, number
                    self._positions[key] = start
                    self._ends[key] = end

        self._original_ends = dict(self._ends)
        self._records_left = dict.fromkeys(self._ends, max_records)

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`."""
        while True:
            fetched = self._fetch(timeout)
            records = self._before_end(fetched)
            if records.columns.offsets:
                break
            self._advance(fetched)

        try:
            decoded = decode(records)
        except KafkaliteError:
            # The caller can continue after records that cannot be decoded. After an interrupt, it gets them again.
            self._advance(fetched)
            raise
        self._advance(fetched)
        return decoded

    def _fetch(self, timeout: float | None) -> Fetched:
        """Return the records that were not returned yet, or else read the next ones. Raises `StopIteration`."""
        while self._fetched is None:
            if self._reader is None:
                raise StopIteration

            try:
                # The callback stores the records, because an interrupt could drop a result after `take` has returned.
                self._reader.take(self._store_fetched, timeout)
            except StopIteration:
                self._reader = None if self._is_catching_up else self._open_overtaken()
                self._is_catching_up = True
            except BaseException:
                # An interrupted reader repeats its records, so keeping them would deliver them twice.
                self._fetched = None
                raise
        return self._fetched

    def _store_fetched(self, fetched: Fetched) -> None:
        self._fetched = fetched

    def _open_overtaken(self) -> Reader | None:
        """Return a reader of the overtaken partitions, or None if there are none.

        That reader has no ends of its own, because they may move again. `_before_end` applies the current ones.
        """
        self._ends.extend(self._positions, self._partitions)
        self._positions = {
            key: position for key, position in self._positions.items() if self._ends[key] > self._original_ends[key]
        }
        if not self._positions:
            return None

        ranges = defaultdict[str, list[Range]](list)
        for (name, number), position in self._positions.items():
            ranges[name].append(Range(number, position, INT64_MAX))
        sources = [source._replace(ranges=ranges[source.topic.name]) for source in self._sources]
        return self._open_reader(sources)

    def _before_end(self, fetched: Fetched) -> Fetched:
        """Move the partition's end if necessary, and return the records before it."""
        key = fetched.source.topic.name, fetched.partition
        offsets = fetched.columns.offsets
        if key in self._positions and has_gaps(self._positions[key], offsets):
            self._ends.extend({key: self._positions[key]}, self._partitions)

        # If these records reach `max_records`, the partition ends after the last one that is allowed.
        if key in self._positions and len(offsets) >= self._records_left[key]:
            last_allowed_offset = offsets[self._records_left[key] - 1]
            self._ends[key] = min(self._ends[key], last_allowed_offset + 1)

        end = self._ends.get(key, INT64_MAX)
        if offsets[-1] < end:
            return fetched
        return fetched.part(0, bisect_left(offsets, end))

    def _advance(self, fetched: Fetched) -> None:
        """Move past these records, and finish their partition if they reach its end."""
        key = fetched.source.topic.name, fetched.partition
        if key in self._positions:
            self._positions[key] = fetched.columns.offsets[-1] + 1
            self._records_left[key] -= len(fetched.columns.offsets)
            if self._positions[key] >= self._ends[key]:
                del self._positions[key]

        if self._is_catching_up and not self._positions:
            self._reader = None
        self._fetched = None


class PolicyChangeReader:
    """A `Reader` that returns the records of `reader`, and catches up on the topics that became compacted meanwhile.

    Nearly every read has one, so it does as little as possible before the end.
    """

    __slots__ = ("_backend", "_reader", "_record_count", "_sources", "_wait")

    def __init__(self, backend: Backend, reader: Reader, sources: Sequence[Source], wait: Wait | None) -> None:
        self._backend = backend
        self._reader = reader
        self._sources = sources
        self._wait = wait
        self._record_count = 0
        """How many records of `sources` were returned. Only counted on a connection."""

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`."""
        try:
            if self._backend.is_remote:
                return self._reader.take(partial(self._decode_and_count, decode), timeout)
            return self._reader.take(decode, timeout)
        except StopIteration:
            if not self._may_be_overtaken() or not self._open_overtaken():
                raise
        return self._reader.take(decode, timeout)

    def _decode_and_count(self, decode: Callable[[Fetched], T], fetched: Fetched) -> T:
        decoded = decode(fetched)
        if any(source.topic is fetched.source.topic for source in self._sources):
            self._record_count += len(fetched.columns.offsets)
        return decoded

    def _may_be_overtaken(self) -> bool:
        """Return False if the finished read cannot have been overtaken. This needs no request and no lookup."""
        if self._backend.is_remote:
            # The topic's state may be stale here. But if every offset had a record, nothing was removed.
            offset_count = 0
            for source in self._sources:
                for _, start, end in source.ranges:
                    if end:
                        offset_count += max(0, end - start)
            return self._record_count < offset_count

        # A local reader refreshes the topic's state with each lookup.
        for source in self._sources:  # noqa: SIM110  (faster than `any`)
            if source.topic.was_compacted:
                return True
        return False

    def _open_overtaken(self) -> bool:
        """Continue with the offsets between the ends and the replacements. Return whether there are any."""
        topics = self._backend.topics
        overtaken_sources = []
        for source in self._sources:
            later_ends = _later_ends(topics, source.topic, source.ranges)
            ranges = []
            for number, _, end in source.ranges:
                if end and number in later_ends:
                    ranges.append(Range(number, end, later_ends[number]))
            if ranges:
                overtaken_sources.append(source._replace(ranges=ranges))

        if overtaken_sources:
            open_reader = partial(self._backend.reader, follow=False, wait=self._wait)
            self._reader = CatchUpReader(topics, open_reader(overtaken_sources), overtaken_sources, open_reader)

        # The sources are checked only once, because a `CatchUpReader` handles any further laps.
        self._sources = ()
        return bool(overtaken_sources)


class GroupLaps:
    """The ends of a read that several members share.

    None of them sees all offsets, so only the end of a lap shows whether compaction has overtaken the group. Until
    then, this collects the offsets whose removal does not matter any more.

    `progress` returns the group's first unfinished offsets.
    """

    def __init__(
        self,
        topics: Topics,
        states: Sequence[TopicState],
        ends: Mapping[TopicPartition, int],
        progress: Callable[[], Mapping[TopicPartition, int]],
    ) -> None:
        self.ends = MovingEnds(topics, ends)
        self.compacted_topics = frozenset(topic.name for topic in states if topic.is_compacted)
        self._progress = progress
        states_by_name = {topic.name: topic for topic in states}
        self._partitions = {name: (states_by_name[name.topic], name.partition) for name in ends}

        starts = progress() if self.compacted_topics else {}
        self._positions = {name: starts.get(name, 0) for name in ends}
        """In each partition, the offset before which no record was missed."""
        self._ranges = defaultdict[TopicPartition, list[tuple[int, int]]](list)
        """For each partition, a heap of (start, end): later ranges without a missed record, which follow a gap."""

    def record_delivery(self, topic: str, partition: int, offset: int) -> None:
        """Record that a record was delivered, so that its removal does not cause another lap."""
        if topic in self.compacted_topics:
            name = TopicPartition(topic, partition)
            if self._positions.get(name) == offset:
                self._positions[name] = offset + 1

    def record_range(self, name: TopicPartition, start: int, end: int) -> None:
        """Record that no record was missed between two offsets. Ranges may be recorded in any order."""
        if name not in self._positions:
            return
        ranges = self._ranges[name]
        heappush(ranges, (start, end))

        # Advance the position through the ranges that adjoin it.
        while ranges:
            range_start, range_end = ranges[0]
            if range_start > self._positions[name]:
                break
            heappop(ranges)
            range_end = min(range_end, self.ends[name])
            self._positions[name] = max(self._positions[name], range_end)

    def pass_gaps(self) -> None:
        """Move past the gaps that the group has passed without being overtaken.

        An offset without a record is never delivered, so the position stops there, and the later ranges accumulate in
        `_ranges`. A worker pool calls this periodically, which advances the position to the group's progress.
        """
        if not any(self._ranges.values()):
            return

        # The progress is read first, so that the check covers every removal that the group has met.
        progress = self._progress()
        required_ends = self.ends.required_ends(self._positions, self._partitions)

        # `required_ends` has only the partitions in which compaction has overtaken the group. In all others, nothing
        # was missed, so every offset before the group's progress counts as read.
        for name, offset in progress.items():
            if name not in required_ends:
                self.record_range(name, 0, offset)

    def begin_next(self) -> bool:
        """Move the ends if the group was overtaken, and return whether it was. Call this when it has reached them."""
        reached_ends = dict(self.ends)
        is_overtaken = self.ends.extend_at_end(self._positions, self._partitions)
        self._positions = reached_ends
        self._ranges.clear()
        return is_overtaken
