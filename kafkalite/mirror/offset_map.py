"""Maps the offsets of a source partition to those of its target topic.

Copied records keep their order, but not always their offsets: a compacted source has gaps, and each transaction marker
takes an offset. The map is a list of stretches:

    source   0 1 2 3 4     7 8 9         stretches  (0, 0, 5), (7, 6, 3)
    target   0 1 2 3 4 (5) 6 7 8

A map has at most `MAX_STRETCHES` stretches. Beyond that, it drops every second stretch of the older half. Recent
offsets therefore map exactly, and old ones map to an earlier record.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

MAX_STRETCHES: Final = 64


class Stretch(NamedTuple):
    """`records` consecutive offsets, starting at `source` in the source and at `target` in the target topic."""

    source: int
    target: int
    records: int


class OffsetTranslator:
    """The stretches of one partition, in order. The first one starts where the target topic starts."""

    def __init__(self, stretches: Iterable[Stretch]) -> None:
        self.stretches = list(stretches)

    def add(self, offsets: Sequence[int], target: int) -> None:
        """Add copied records: their offsets in the source, and the offset of the first in the target."""
        first = 0
        has_gaps = offsets[-1] - offsets[0] + 1 != len(offsets)
        if has_gaps:
            for index in range(1, len(offsets)):
                if offsets[index] != offsets[index - 1] + 1:
                    self._add(Stretch(offsets[first], target + first, index - first))
                    first = index
        self._add(Stretch(offsets[first], target + first, len(offsets) - first))

        while len(self.stretches) > MAX_STRETCHES:
            del self.stretches[1 : len(self.stretches) // 2 : 2]

    def _add(self, stretch: Stretch) -> None:
        last = self.stretches[-1]
        if (last.source + last.records, last.target + last.records) == (stretch.source, stretch.target):
            self.stretches[-1] = last._replace(records=last.records + stretch.records)
        else:
            self.stretches.append(stretch)

    def find(self, offset: int) -> tuple[int, int]:
        """Return the nearest mapped source offset at or before `offset`, and its offset in the target topic.

        An offset before the first stretch maps to the start of that stretch.
        """
        index = bisect_right(self.stretches, offset, key=lambda stretch: stretch.source) - 1
        nearest = self.stretches[max(0, index)]
        ahead = min(max(0, offset - nearest.source), nearest.records)
        return nearest.source + ahead, nearest.target + ahead
