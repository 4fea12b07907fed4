"""Maps the offsets of a source partition to those of its copy.

Copies keep their order, but not always their offsets: a compacted source has gaps, and each transaction marker takes an
offset. The map is a list of runs. Within a run, offsets are consecutive in both partitions:

    source   0 1 2 3 4     7 8 9         runs  (0, 0, 5), (7, 6, 3)
    target   0 1 2 3 4 (5) 6 7 8

A map has at most `MAX_RUNS` runs. Beyond that, it drops every second run of the older half. Recent offsets therefore
map exactly, and old ones map to an earlier record.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

MAX_RUNS: Final = 64


class OffsetRun(NamedTuple):
    """`records` consecutive offsets, starting at `source` in the source and at `target` in the copy."""

    source: int
    target: int
    records: int


class OffsetTranslator:
    """The runs of one partition, in order. The first one starts where the copy starts."""

    def __init__(self, runs: Iterable[OffsetRun]) -> None:
        self.runs = list(runs)

    def add(self, offsets: Sequence[int], target: int) -> None:
        """Add copied records: their offsets in the source, and the offset of the first in the target."""
        first = 0
        has_gaps = offsets[-1] - offsets[0] + 1 != len(offsets)
        if has_gaps:
            for index in range(1, len(offsets)):
                if offsets[index] != offsets[index - 1] + 1:
                    self._add(OffsetRun(offsets[first], target + first, index - first))
                    first = index
        self._add(OffsetRun(offsets[first], target + first, len(offsets) - first))

        while len(self.runs) > MAX_RUNS:
            del self.runs[1 : len(self.runs) // 2 : 2]

    def _add(self, run: OffsetRun) -> None:
        last = self.runs[-1]
        if (last.source + last.records, last.target + last.records) == (run.source, run.target):
            self.runs[-1] = last._replace(records=last.records + run.records)
        else:
            self.runs.append(run)

    def find(self, offset: int) -> tuple[int, int]:
        """Return the nearest mapped source offset at or before `offset`, and the corresponding offset of the copy.

        An offset before the first run maps to the start of that run.
        """
        index = bisect_right(self.runs, offset, key=lambda run: run.source) - 1
        nearest = self.runs[max(0, index)]
        ahead = min(max(0, offset - nearest.source), nearest.records)
        return nearest.source + ahead, nearest.target + ahead
