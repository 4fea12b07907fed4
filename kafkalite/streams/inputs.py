"""A processor's input: reads the slowest partition, and holds the records of the open periods.

The log is the buffer. A restart reads each partition again from its first held record. Of what it has read before, it
holds the records of open periods again, except those that the checkpoint lists as late.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kafkalite import Store, Topic, TopicPartition
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.formats.records.native import Columns
from kafkalite.formats.tables.chunk import Chunk, from_batches, size_of
from kafkalite.sql.event_time import NO_TIME, EventTime, latest_plausible_ms
from kafkalite.sql.fillers import watch_fillers
from kafkalite.streams.checkpoint import Checkpoint, Position
from kafkalite.streams.schedule import Schedule, time_of

END_OF_TIME: Final = 2**63
ROUND_RECORDS: Final = 16_384
ROUND_BYTES: Final = 8 << 20
"""About how much is read before the periods that have closed are processed."""
MIN_TURN_OFFSETS: Final = 2048
"""How far one partition is read at a time, at least. Each turn opens a reader."""


class _Piece(NamedTuple):
    """Some held records of one partition, in the order of their offsets."""

    chunk: Chunk
    first_ms: int
    last_ms: int


def _piece_of(chunk: Chunk) -> _Piece:
    return _Piece(chunk, min(chunk.columns.timestamps_ms), max(chunk.columns.timestamps_ms))


class _Partition:
    """What was read of one partition."""

    def __init__(self, offset: int) -> None:
        self.offset = offset
        """The next offset to read."""
        self.end = offset
        self.pieces: list[_Piece] = []
        self.late_timestamps_ms: dict[int, int] = {}
        """By offset, the records that were late although their period is open."""

    def first_held(self, from_ms: int) -> int:
        """Return the offset of the first held record that is not before a time, or else the next offset to read."""
        for chunk, _, last_ms in self.pieces:
            if last_ms >= from_ms:
                offsets, timestamps_ms, *_ = chunk.columns
                return next(
                    offset for offset, time_ms in zip(offsets, timestamps_ms, strict=True) if time_ms >= from_ms
                )
        return self.offset


class Inputs:
    """The partitions of a processor's topics.

    Attributes:
        late: The late records that have yet to be copied, each chunk with the name of its topic.
    """

    def __init__(
        self, store: Store, name: str, topics: Mapping[str, Topic[bytes, Any]], schedule: Schedule, saved: Checkpoint
    ) -> None:
        self._name = name
        self._topics = topics
        self._schedule = schedule
        self._first_start_ms = NO_TIME if saved.first_start_ms is None else saved.first_start_ms
        self._partitions: dict[TopicPartition, _Partition] = {}
        self.late: list[tuple[str, Chunk]] = []
        self.event_time = EventTime[TopicPartition](
            schedule.idle, lambda key: watch_fillers(store, key.topic), topic_of=attrgetter("topic")
        )

        for position in saved.positions:
            self._restore(position, NO_TIME if saved.next_start_ms is None else saved.next_start_ms)
        if not saved.positions:
            self._begin(saved.first_start_ms)

    def _begin(self, start_ms: int | None) -> None:
        for name, topic in self._topics.items():
            offsets = topic.beginning_offsets() if start_ms is None else topic.offsets_for_time(time_of(start_ms))
            for number, offset in offsets.items():
                self._partitions[TopicPartition(name, number)] = _Partition(offset)

    def _restore(self, position: Position, next_start_ms: int) -> None:
        key = TopicPartition(position.topic, position.partition)
        partition = self._partitions[key] = _Partition(position.first_held)
        self.event_time.stream_times_ms[key] = position.stream_time_ms
        if position.is_idle:
            self.event_time.idle.add(key)

        late_offsets = set(chain.from_iterable(range(*bounds) for bounds in position.late))
        for chunk in self._read(key, position.unread):
            held = []
            for index, (offset, timestamp_ms) in enumerate(zip(*chunk.columns[:2], strict=True)):
                if offset in late_offsets:
                    partition.late_timestamps_ms[offset] = timestamp_ms
                elif timestamp_ms >= max(next_start_ms, self._first_start_ms):
                    held.append(index)
            if held:
                partition.pieces.append(_piece_of(chunk.pick(held)))

    # Reading

    def look_up_ends(self) -> None:
        """Find out which records exist now. A partition that was added is read from its start."""
        for name, topic in self._topics.items():
            for number, end in topic.end_offsets().items():
                self._partitions.setdefault(TopicPartition(name, number), _Partition(0)).end = end

    def unread(self) -> set[TopicPartition]:
        """Return the partitions that have offsets left to read."""
        return {key for key, partition in self._partitions.items() if partition.offset < partition.end}

    def read_round(self, next_start_ms: int, *, is_finite: bool) -> int:
        """Read the partitions that hold back the watermark, and advance it. Return the number of records.

        The others are not read ahead, so memory grows only with the open periods.
        """
        turn_offsets = max(MIN_TURN_OFFSETS, ROUND_RECORDS // len(self._partitions))
        unread = self.unread()
        count = 0
        size = 0
        while count < ROUND_RECORDS and size < ROUND_BYTES:
            slowest = self.event_time.slowest(self._partitions, unread, is_finite=is_finite)
            key = min(unread.intersection(slowest), default=None)
            if key is None:
                break

            partition = self._partitions[key]
            for chunk in self._read(key, min(partition.end, partition.offset + turn_offsets)):
                self._sort_out(key, chunk, next_start_ms)
                count += len(chunk.partitions)
                size += size_of(chunk.columns.values)
                if size >= ROUND_BYTES:
                    break
            if partition.offset >= partition.end:
                unread.discard(key)

        self.event_time.advance(self._partitions, unread, is_finite=is_finite)
        return count

    def _read(self, key: TopicPartition, end: int) -> Iterator[Chunk]:
        """Yield a partition's next records up to an offset, and move past each chunk."""
        partition = self._partitions[key]
        if partition.offset >= end:
            return
        topic = self._topics[key.topic]
        try:
            for chunk in from_batches(topic.batches(key.partition, start=partition.offset, until=end)):
                partition.offset = chunk.columns.offsets[-1] + 1
                yield chunk
        except OffsetOutOfRangeError as error:
            raise OffsetOutOfRangeError(
                f"processor {self._name!r} needs topic {key.topic!r}, partition {key.partition} from offset "
                f"{partition.offset} on, but that was removed: keep the records longer, as with "
                f"delete_finished=[{self._name!r}]. To start over with the records that are left, call reset()"
            ) from error
        partition.offset = end  # The last offsets may have no records.

    def _sort_out(self, key: TopicPartition, chunk: Chunk, next_start_ms: int) -> None:
        """Hold a partition's new records, except those that are late, or precede the first period."""
        partition = self._partitions[key]
        offsets, timestamps_ms, *_ = chunk.columns
        times_ms = self.event_time.observe(key, timestamps_ms, latest_plausible_ms())

        # `Schedule.closed_until`, inlined because this runs for each record.
        size_ms, grace_ms, *_ = self._schedule
        open_ms = max(next_start_ms, self._first_start_ms)
        held = [
            index
            for index, (timestamp_ms, time_ms) in enumerate(zip(timestamps_ms, times_ms, strict=True))
            if timestamp_ms >= open_ms and timestamp_ms // size_ms >= (time_ms - grace_ms) // size_ms
        ]
        if len(held) == len(offsets):
            partition.pieces.append(_piece_of(chunk))
            return

        if held:
            partition.pieces.append(_piece_of(chunk.pick(held)))
        others = sorted(set(range(len(offsets))).difference(held))
        if late := [index for index in others if timestamps_ms[index] >= self._first_start_ms]:
            self.late.append((key.topic, chunk.pick(late)))
            partition.late_timestamps_ms |= {offsets[index]: timestamps_ms[index] for index in late}

    # The held records

    def earliest(self, from_ms: int = NO_TIME) -> tuple[int, str] | None:
        """Return the timestamp and the place of the earliest held record that is not before a time, if any."""
        candidates = [
            (_piece_within(piece, from_ms, END_OF_TIME), key.topic)
            for key, partition in self._partitions.items()
            for piece in partition.pieces
            if piece.last_ms >= from_ms
        ]
        if not candidates:
            return None

        (chunk, first_ms, _), topic_name = min(candidates, key=lambda candidate: candidate[0].first_ms)
        return first_ms, f"topic {topic_name!r}, {chunk.place(chunk.columns.timestamps_ms.index(first_ms))}"

    def latest_ms(self, before_ms: int = END_OF_TIME) -> int:
        """Return the highest timestamp of the held records before a time, or `NO_TIME`."""
        pieces = chain.from_iterable(partition.pieces for partition in self._partitions.values())
        earlier = (_piece_within(piece, NO_TIME, before_ms) for piece in pieces if piece.first_ms < before_ms)
        return max((piece.last_ms for piece in earlier), default=NO_TIME)

    def before(self, topic_name: str, end_ms: int) -> Chunk:
        """Return a topic's held records before a time, by partition and offset."""
        keys = sorted(key for key in self._partitions if key.topic == topic_name)
        pieces = chain.from_iterable(self._partitions[key].pieces for key in keys)
        return _joined([_piece_within(piece, NO_TIME, end_ms).chunk for piece in pieces if piece.first_ms < end_ms])

    def release(self, end_ms: int) -> None:
        """Forget the records before a time, whose periods are committed."""
        for partition in self._partitions.values():
            pieces = partition.pieces
            partition.pieces = [
                _piece_within(piece, end_ms, END_OF_TIME) for piece in pieces if piece.last_ms >= end_ms
            ]
            late = partition.late_timestamps_ms
            partition.late_timestamps_ms = {offset: time_ms for offset, time_ms in late.items() if time_ms >= end_ms}

    def positions(self, next_start_ms: int) -> list[Position]:
        """Return where a restart continues, once the periods before a time and all of `late` are committed."""
        positions = []
        for key, partition in self._partitions.items():
            first_held = partition.first_held(next_start_ms)
            late = partition.late_timestamps_ms.items()
            late_offsets = [offset for offset, time_ms in late if offset > first_held and time_ms >= next_start_ms]
            stream_time_ms = self.event_time.stream_times_ms.get(key, NO_TIME)
            is_idle = key in self.event_time.idle
            positions.append(
                Position(*key, first_held, partition.offset, _ranges_of(late_offsets), stream_time_ms, is_idle)
            )
        return positions


def _piece_within(piece: _Piece, start_ms: int, end_ms: int) -> _Piece:
    """Return the records of a piece between two times. There must be some."""
    if start_ms <= piece.first_ms and piece.last_ms < end_ms:
        return piece
    timestamps_ms = piece.chunk.columns.timestamps_ms
    indexes = [index for index, timestamp_ms in enumerate(timestamps_ms) if start_ms <= timestamp_ms < end_ms]
    return _piece_of(piece.chunk.pick(indexes))


def _joined(chunks: Sequence[Chunk]) -> Chunk:
    partitions = list(chain.from_iterable(chunk.partitions for chunk in chunks))
    columns: list[Any] = [
        list(chain.from_iterable(chunk.columns[number] for chunk in chunks)) for number in range(len(Columns._fields))
    ]
    return Chunk(partitions, Columns(*columns))


def _ranges_of(offsets: Sequence[int]) -> list[tuple[int, int]]:
    """Return ascending offsets as ranges, each without its end."""
    ranges: list[tuple[int, int]] = []
    for offset in offsets:
        start = ranges.pop()[0] if ranges and ranges[-1][1] == offset else offset
        ranges.append((start, offset + 1))
    return ranges
