"""How far a projection has applied its topic, and whether the topic still has what was applied.

The position is stored as JSON in the user's database:

    {"topic_id": "iY1wSg…",
     "partitions": [{"end": 1501,                                        the offset up to which it was read
                     "last": [[1498, 80211377], [1499, 2774650413]]}]}   the offsets and checksums of the last records

A restored backup has the topic's id, and reuses offsets. So each read starts at the first of these records, and
compares them. One that is missing was erased or compacted, which is no error.

The offsets between the last record and `end` had only transaction markers, aborted records or gaps. A restore may lose
those and reuse them, so a record there is new.
"""

import json
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Final, Self
from zlib import crc32

from kafkalite.backend.protocols import Fetched, Range
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.formats.records.native import Columns

CHECKED_RECORDS: Final = 8
"""How many records of each partition have a checksum. An erasure rarely takes them all."""

Bounds = Sequence[tuple[int, int]]
"""The log start offset and the high watermark of each partition."""


@dataclass
class PartitionPosition:
    """The position in one partition."""

    end: int
    last: list[tuple[int, int]] = field(default_factory=list)

    @property
    def applied_end(self) -> int:
        """The offset after the last applied record, or 0."""
        if not self.last:
            return 0
        last_offset, _ = self.last[-1]
        return last_offset + 1


@dataclass
class ProjectionPosition:
    """The position of the projection `name`, by partition number."""

    name: str
    topic_id: str
    partitions: list[PartitionPosition]

    @classmethod
    def decode(cls, name: str, text: str) -> Self:
        """Parse a stored position. Raises `OffsetOutOfRangeError` for any other text."""
        try:
            fields = json.loads(text)
            partitions = [
                PartitionPosition(int(partition["end"]), [(int(offset), int(crc)) for offset, crc in partition["last"]])
                for partition in fields["partitions"]
            ]
            return cls(name, fields["topic_id"], partitions)
        except ValueError, TypeError, LookupError:
            problem = f"its position is {text!r:.100}, as after a function that has committed by itself"
            raise _cannot_continue(name, problem) from None

    def encode(self) -> str:
        """Return the text to store."""
        partitions = [asdict(partition) for partition in self.partitions]
        return json.dumps({"topic_id": self.topic_id, "partitions": partitions}, separators=(",", ":"))

    @property
    def ends(self) -> list[int]:
        """The offset up to which each partition was read."""
        return [partition.end for partition in self.partitions]

    def is_past(self, bounds: Bounds) -> bool:
        """Return whether the position comes from a later snapshot of the topic than these bounds."""
        if len(self.partitions) > len(bounds):
            return True
        return any(own_end > end for own_end, (_, end) in zip(self.ends, bounds, strict=False))

    def check_topic(self, topic_name: str, topic_id: str) -> None:
        """Raise `OffsetOutOfRangeError` unless the position belongs to this topic."""
        if topic_id != self.topic_id:
            raise _cannot_continue(
                self.name,
                f"it was built from a topic with the id {self.topic_id}, but {topic_name!r} has the id {topic_id}. "
                "That is another topic, a copy, or one that was repartitioned, or deleted and created again",
            )

    def ranges(self, bounds: Bounds, added_start: int) -> list[Range]:
        """Return what to read. Added partitions begin at `added_start`. Raises `OffsetOutOfRangeError`."""
        if len(bounds) < len(self.partitions):
            problem = f"it has read {len(self.partitions)} partitions, but the topic now has {len(bounds)}"
            raise _cannot_continue(self.name, problem)
        self.partitions += [PartitionPosition(added_start) for _ in bounds[len(self.partitions) :]]

        ranges = []
        for number, (partition, (log_start, end)) in enumerate(zip(self.partitions, bounds, strict=True)):
            if end < partition.applied_end:
                raise _cannot_continue(
                    self.name,
                    f"it has applied offset {partition.applied_end - 1} of partition {number}, which now ends before "
                    f"offset {end}. The store has lost records, as after a restore",
                )
            if log_start > partition.end:
                raise _cannot_continue(
                    self.name,
                    f"offsets {partition.end} to {log_start - 1} of partition {number} were removed before it read "
                    "them, by retention or delete_records",
                )

            first_checked = partition.last[0][0] if partition.last else 0
            start = max(log_start, first_checked)
            if start < end:
                ranges.append(Range(number, start, end))
        return ranges

    def advance(self, fetched: Fetched) -> Fetched:
        """Compare the records that were applied before. Return the others, which count as applied from now on."""
        partition = self.partitions[fetched.partition]
        offsets = fetched.columns.offsets
        applied_count = bisect_left(offsets, partition.applied_end)

        for offset, checksum in partition.last:
            index = bisect_left(offsets, offset)
            is_present = index < applied_count and offsets[index] == offset
            if is_present and _checksum(fetched.columns, index) != checksum:
                raise _cannot_continue(
                    self.name,
                    f"offset {offset} of partition {fetched.partition} has another record than the one that it has "
                    "applied. The store has lost records, as after a restore",
                )

        last_indexes = range(applied_count, len(offsets))[-CHECKED_RECORDS:]
        partition.last += [(offsets[index], _checksum(fetched.columns, index)) for index in last_indexes]
        del partition.last[:-CHECKED_RECORDS]
        return fetched.part(applied_count, None) if applied_count else fetched

    def finish(self, bounds: Bounds) -> None:
        """Record that all partitions were read up to these bounds."""
        for partition, (_, end) in zip(self.partitions, bounds, strict=True):
            partition.end = end


def _checksum(columns: Columns, index: int) -> int:
    fields = (columns.timestamps_ms[index], columns.keys[index], columns.values[index])
    return crc32(repr(fields).encode())


def _cannot_continue(name: str, problem: str) -> OffsetOutOfRangeError:
    return OffsetOutOfRangeError(
        f"projection {name!r} cannot continue: {problem}. Rebuild it: use a new name and empty tables, or empty its "
        "tables and delete its row from the table kafkalite_projections"
    )
