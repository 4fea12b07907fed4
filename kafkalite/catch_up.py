"""Reading a compacted topic to its end, while the cleaner runs.

Unlike Kafka's, compaction here reaches the end of the log. So it can *overtake* a reader: it removes an unread record
in favor of one after the reader's end, and the reader would see neither.

    offset               0  1  2 | 3        the read ends at 3
    when it begins       a  b  c |
    after a compaction   a     c | b        now it must end at 4

A reader that finds offsets without records therefore asks where the replacements of removed records end
(`Topics.replacement_ends`), and moves its own end there. The additional offsets are a new *lap*, in which it can be
overtaken again. Plain reads, both kinds of group and worker pools all keep their ends in `MovingEnds`.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from kafkalite.backend import Fetched, Range, Reader, Source, Topics
from kafkalite.common.topic_state import TopicState
from kafkalite.config import INT64_MAX
from kafkalite.errors import KafkaliteError, OffsetOutOfRangeError, UnknownTopicError
from kafkalite.model import TopicPartition

T = TypeVar("T")
P = TypeVar("P")
"""A reader's key for one of its partitions."""

MAX_LAPS: Final = 20
"""A reader that is faster than the writers needs only a few, because each lap is shorter than the one before."""


class MovingEnds(dict[P, int]):
    """The offsets at which a read ends, by partition."""

    def __init__(self, topics: Topics, ends: Mapping[P, int]) -> None:
        super().__init__(ends)
        self._topics = topics
        self._laps = Counter[P]()
        self._lap_starts: dict[P, int] = {}

    def extend(self, positions: Mapping[P, int], partitions: Mapping[P, tuple[TopicState, int]]) -> bool:
        """Move the ends past the replacements of the records that were removed at these positions or later.

        Call this after reading from the positions. Returns whether an end has moved.

        Raises:
            OffsetOutOfRangeError: A partition needs more than `MAX_LAPS`.
        """
        keys_by_topic = defaultdict[TopicState, dict[int, P]](dict)
        for key, position in positions.items():
            topic, number = partitions[key]
            if topic.is_compacted and position < self.get(key, 0):
                keys_by_topic[topic][number] = key

        has_moved = False
        for topic, keys in keys_by_topic.items():
            starts = {number: positions[key] for number, key in keys.items()}
            with suppress(UnknownTopicError):  # nothing is left to read
                ends = self._topics.replacement_ends(topic, starts)
                for number, key in keys.items():
                    if ends.get(number, 0) > self[key]:
                        self._move(key, TopicPartition(topic.name, number), positions[key], ends[number])
                        has_moved = True
        return has_moved

    def _move(self, key: P, name: TopicPartition, position: int, end: int) -> None:
        if position >= self._lap_starts.get(key, 0):
            self._laps[key] += 1
            self._lap_starts[key] = self[key]
        self[key] = end  # before the error, so that a caller that continues misses nothing

        if self._laps[key] > MAX_LAPS:
            raise OffsetOutOfRangeError(
                f"the read of topic {name.topic!r}, partition {name.partition} cannot catch up at offset {position}: "
                f"compaction has overtaken it {self._laps[key]} times, so keys may be missing. Read faster, or set the "
                "topic's min_compaction_lag_ms to more than the read takes"
            )


def has_gaps(position: int, offsets: Sequence[int]) -> bool:
    """Return whether an offset is missing between a position and the last of the records that were read from there."""
    return position + len(offsets) <= offsets[-1]


class CatchUpReader:
    """A `Reader` that returns the records of `reader`, and then continues where compaction has overtaken it.

    `sources` has the ranges whose ends may move. `open_reader` returns a reader that does not follow its sources.
    """

    def __init__(
        self, topics: Topics, reader: Reader, sources: Sequence[Source], open_reader: Callable[[list[Source]], Reader]
    ) -> None:
        self._reader: Reader | None = reader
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
            self._advance(fetched)
            raise
        self._advance(fetched)
        return decoded

    def _fetch(self, timeout: float | None) -> Fetched:
        while self._fetched is None:
            if self._reader is None:
                raise StopIteration
            try:
                self._reader.take(self._keep, timeout)
            except StopIteration:
                self._reader = None if self._is_catching_up else self._open_overtaken()
                self._is_catching_up = True
            except BaseException:
                self._fetched = None  # the reader repeats them
                raise
        return self._fetched

    def _keep(self, fetched: Fetched) -> None:
        self._fetched = fetched

    def _open_overtaken(self) -> Reader | None:
        """Return a reader of the overtaken partitions, if any. It has no end of its own, as theirs may move again."""
        self._ends.extend(self._positions, self._partitions)
        self._positions = {
            key: position for key, position in self._positions.items() if self._ends[key] > self._original_ends[key]
        }

        ranges = defaultdict[str, list[Range]](list)
        for (name, number), position in self._positions.items():
            ranges[name].append(Range(number, position, INT64_MAX))
        sources = [source._replace(ranges=ranges[source.topic.name]) for source in self._sources]
        return self._open_reader(sources) if self._positions else None

    def _before_end(self, fetched: Fetched) -> Fetched:
        """Move the partition's end if necessary, and return the records before it."""
        key = fetched.source.topic.name, fetched.partition
        offsets = fetched.columns.offsets
        if key in self._positions and has_gaps(self._positions[key], offsets):
            self._ends.extend({key: self._positions[key]}, self._partitions)

        end = self._ends.get(key, INT64_MAX)
        return fetched if offsets[-1] < end else fetched.part(0, bisect_left(offsets, end))

    def _advance(self, fetched: Fetched) -> None:
        key = fetched.source.topic.name, fetched.partition
        if key in self._positions:
            self._positions[key] = fetched.columns.offsets[-1] + 1
            if self._positions[key] >= self._ends[key]:
                del self._positions[key]
        if self._is_catching_up and not self._positions:
            self._reader = None
        self._fetched = None


class GroupLaps:
    """The ends of a read that several members share.

    None of them sees all offsets, so only the end of a lap shows whether compaction has overtaken the group.
    """

    def __init__(self, topics: Topics, ends: Mapping[TopicPartition, int]) -> None:
        self.ends = MovingEnds(topics, ends)
        self._partitions: dict[TopicPartition, tuple[TopicState, int]] = {}
        self._positions: dict[TopicPartition, int] = {}
        """In each compacted partition, the offset before which no record was missed."""

    def watch(self, topic: TopicState, partition: int, start: int) -> None:
        """Add a partition of a compacted topic, with the group's first unfinished offset."""
        name = TopicPartition(topic.name, partition)
        self._partitions[name] = topic, partition
        self._positions[name] = start

    def record_delivery(self, topic: str, partition: int, offset: int) -> None:
        """Record that a record was delivered, so that its removal does not cause another lap."""
        if self._positions:
            name = TopicPartition(topic, partition)
            if self._positions.get(name) == offset:
                self._positions[name] = offset + 1

    def begin_next(self) -> bool:
        """Move the ends if the group was overtaken, and return whether it was. Call this when it has reached them."""
        reached = {name: self.ends.get(name, 0) for name in self._positions}
        is_overtaken = self.ends.extend(self._positions, self._partitions)
        self._positions = reached
        return is_overtaken
