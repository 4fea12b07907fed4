"""Reading a compacted topic to its end, while the cleaner runs.

Unlike Kafka's, compaction here reaches the end of the log. So it can overtake a reader: it removes an unread record in
favor of one after the reader's end, and the reader would see neither.

    offset               0  1  2 | 3        the read ends at 3
    when it begins       a  b  c |
    after a compaction   a     c | b        now it must end at 4

A reader that finds offsets without records therefore asks where the replacements of removed records end
(`Topics.replacement_ends`), and moves its own end there. The additional offsets are a new lap, in which it can be
overtaken again. Plain reads, both kinds of group and worker pools all keep their ends in `MovingEnds`.

Every gap is checked, because the cleanup policy may change during a read. The policy only decides when. In a compacted
topic, a reader asks at once: a later answer would also cover records that were replaced after it had read them. The
gaps of other topics are usually transaction markers, so it saves requests by asking once, at its end.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from heapq import heappop, heappush
from typing import Final, TypeVar

from kafkalite.backend.protocols import Fetched, Range, Reader, Source, Topics
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX
from kafkalite.errors import KafkaliteError, OffsetOutOfRangeError, UnknownTopicError
from kafkalite.model import TopicPartition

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
        self._laps: defaultdict[P, int] = defaultdict(int)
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
            if topic.is_compacted:
                compacted_positions[key] = position
            elif position < self.get(key, 0):
                # The topic does not seem to be compacted, so `extend_at_end` checks from its first gap instead.
                self._unchecked_gaps.setdefault(key, position)
        return self._extend(compacted_positions, partitions)

    def extend_at_end(self, positions: Mapping[P, int], partitions: Mapping[P, tuple[TopicState, int]]) -> bool:
        """Like `extend`, for a reader that has reached its ends. This also checks the gaps that it has put off."""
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
    except UnknownTopicError:
        # The topic was deleted, so nothing is left to read.
        return {}

    later_ends = {}
    for number, _, end in ranges:
        if end is not None and replacement_ends.get(number, 0) > end:
            later_ends[number] = replacement_ends[number]
    return later_ends


def has_gaps(position: int, offsets: Sequence[int]) -> bool:
    """Return whether an offset is missing between a position and the last of the records that were read from there."""
    end_without_gaps = position + len(offsets)
    return end_without_gaps <= offsets[-1]


class CatchUpReader:
    """A `Reader` that returns the records of `reader`, and then continues where compaction has overtaken it.

    `sources` has the ranges of `reader`. `open_reader` returns a reader that does not follow its sources.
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
        """The reader of the current lap, or None after the last one."""
        self._open_reader = open_reader
        self._sources = sources
        self._fetched: Fetched | None = None
        """The records that were read, and not returned yet."""

        self._partitions: dict[tuple[str, int], tuple[TopicState, int]] = {}
        self._positions: dict[tuple[str, int], int] = {}
        """The offset after the last record that was read in each partition."""
        self._lap_ends: dict[tuple[str, int], int] = {}
        for source in sources:
            for number, start, end in source.ranges:
                assert end is not None, "a reader without an end cannot be overtaken"
                key = source.topic.name, number
                self._partitions[key] = source.topic, number
                self._positions[key] = start
                self._lap_ends[key] = end

        self._ends = MovingEnds(topics, self._lap_ends)
        self._has_found_gaps = False
        self._records_left = dict.fromkeys(self._lap_ends, max_records)

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`."""
        while True:
            fetched = self._fetch(timeout)
            key = fetched.source.topic.name, fetched.partition
            if self._records_left[key]:
                break
            self._fetched = None

        if len(fetched.columns.offsets) > self._records_left[key]:
            fetched = fetched.part(0, self._records_left[key])
        offsets = fetched.columns.offsets
        if has_gaps(self._positions[key], offsets):
            self._has_found_gaps = True
            self._ends.extend({key: self._positions[key]}, self._partitions)

        try:
            decoded = decode(fetched)
        except KafkaliteError:
            # The caller can continue after records that cannot be decoded. After an interrupt, it gets them again.
            self._advance(key, offsets)
            raise
        self._advance(key, offsets)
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
                self._begin_next_lap()
            except BaseException:
                # An interrupted reader repeats its records, so keeping them would deliver them twice.
                self._fetched = None
                raise
        return self._fetched

    def _store_fetched(self, fetched: Fetched) -> None:
        self._fetched = fetched

    def _advance(self, key: tuple[str, int], offsets: Sequence[int]) -> None:
        """Move past a partition's records with these offsets."""
        self._positions[key] = offsets[-1] + 1
        self._records_left[key] -= len(offsets)
        self._fetched = None

    def _begin_next_lap(self) -> None:
        """Continue with the partitions whose ends have moved, or end the read if there are none."""
        # Most reads find a record at every offset, and need no further check.
        if not self._has_found_gaps and self._positions == self._lap_ends:
            self._reader = None
            return

        partitions = {key: partition for key, partition in self._partitions.items() if self._records_left[key]}
        positions = {key: self._positions[key] for key in partitions}
        self._ends.extend_at_end(positions, partitions)

        ranges = defaultdict[str, list[Range]](list)
        for key, position in positions.items():
            if self._ends[key] > self._lap_ends[key]:
                name, number = key
                ranges[name].append(Range(number, position, self._ends[key]))

        overtaken_sources = [source for source in self._sources if source.topic.name in ranges]
        sources = [source._replace(ranges=ranges[source.topic.name]) for source in overtaken_sources]
        self._reader = self._open_reader(sources) if sources else None
        self._lap_ends = dict(self._ends)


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
