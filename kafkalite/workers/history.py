"""What a pool remembers about unfinished records, so that another worker can continue where one has stopped.

The supervisor has a `PartitionHistory` for each partition, for as long as it runs. A worker of a consumer group asks
for a copy when it begins a partition, and reports its changes. A share group counts attempts itself, so there only the
crashes are used.
"""

import math
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

MAX_RECORDS: Final = 10_000
"""How many records of a partition have a history. A share group never reports which of them are finished."""


class History(NamedTuple):
    """What has happened to one record."""

    attempts: int = 0
    due_ms: int = 0
    """When the next attempt may start, in ms since boot."""
    exceeded_limit: str = ""
    """The time limit for which the supervisor has ended the last attempt, if it has."""
    stack: str = ""
    """Where that attempt hung."""
    crashes: int = 0
    has_crashed_alone: bool = False
    """Whether no other record was in flight during its last crash."""
    seconds_to_crash: float = math.inf
    """How long it had run by then. That is unknown, and counts as infinite, if the whole pool died."""
    trial_size: int = 1
    """How many suspects may be on trial together with it, including itself: see `suspects`."""

    @property
    def has_pool_died(self) -> bool:
        """Whether its last crash was that of a whole pool."""
        return self.crashes > 0 and self.seconds_to_crash == math.inf


NO_HISTORY: Final = History()


class BatchLimit(NamedTuple):
    """A batch that starts before the offset `end` has at most `size` records. After that, the size doubles."""

    size: int
    end: int


@dataclass
class PartitionHistory:
    """The histories of a partition's records by offset, the least recently changed first."""

    records: dict[int, History] = field(default_factory=dict)
    batch_limit: BatchLimit | None = None

    def of(self, offset: int) -> History:
        """Return the history of a record, which is empty for most."""
        return self.records.get(offset, NO_HISTORY)

    def update(self, offset: int, **changes: Any) -> None:
        """Replace some fields in the history of a record."""
        history = self.records.pop(offset, NO_HISTORY)
        self.records[offset] = history._replace(**changes)
        if len(self.records) > MAX_RECORDS:
            del self.records[next(iter(self.records))]

    def forget_before(self, position: int) -> None:
        """Drop what concerns only finished records."""
        self.records = {offset: history for offset, history in self.records.items() if offset >= position}
        if self.batch_limit is not None and self.batch_limit.end <= position:
            self.batch_limit = None

    def halve_batch(self, offset: int, record_count: int) -> None:
        """Have the records of a failed batch run again in halves."""
        self.batch_limit = BatchLimit(size=(record_count + 1) // 2, end=offset + record_count)
