"""The records that a member has fetched and not delivered yet, by partition.

The client library has one queue for all partitions, in the order of arrival. Records that were produced one by one
alternate between partitions there, so batches can be formed only after they are sorted by partition.

The partitions are delivered in rotation, one run at a time.
"""

from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Iterator

from kafkalite.backend.protocols import Fetched
from kafkalite.backend.read_limits import memory_of
from kafkalite.formats.records.runs import concatenate
from kafkalite.network.client.kafka.reader import PartitionKey


class FetchBuffer:
    """Runs of records by partition. Iterating yields the partitions that have any, in the order of their turns."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._runs: OrderedDict[PartitionKey, deque[Fetched]] = OrderedDict()
        self._sizes: dict[PartitionKey, int] = {}
        self.total_bytes = 0
        """The memory of the records in all partitions."""

    @property
    def is_full(self) -> bool:
        """Whether the member should add no more records."""
        return self.total_bytes >= self._max_bytes

    def __iter__(self) -> Iterator[PartitionKey]:
        return iter(self._runs)

    def __contains__(self, key: PartitionKey) -> bool:
        return key in self._runs

    def count(self, key: PartitionKey) -> int:
        """Return the number of a partition's records."""
        return sum(len(run.columns.offsets) for run in self._runs.get(key, ()))

    def memory_bytes(self, key: PartitionKey) -> int:
        """Return the memory of a partition's records."""
        return self._sizes.get(key, 0)

    def _add_bytes(self, key: PartitionKey, change: int) -> None:
        self._sizes[key] = self._sizes.get(key, 0) + change
        self.total_bytes += change

    def total_count(self) -> int:
        """Return the number of records in all partitions."""
        return sum(map(self.count, self._runs))

    def next_offset(self, key: PartitionKey) -> int:
        """Return the offset of a partition's first record."""
        return self._runs[key][0].columns.offsets[0]

    def end_offset(self, key: PartitionKey) -> int:
        """Return the offset after a partition's last record."""
        return self._runs[key][-1].columns.offsets[-1] + 1

    def add(self, key: PartitionKey, run: Fetched) -> None:
        """Add records after the others of their partition."""
        self._runs.setdefault(key, deque()).append(run)
        self._add_bytes(key, memory_of(run.columns))

    def put_back(self, key: PartitionKey, run: Fetched) -> None:
        """Return records that were taken. They come next."""
        self._runs.setdefault(key, deque()).appendleft(run)
        self._add_bytes(key, memory_of(run.columns))
        self.move_to_front(key)

    def move_to_front(self, key: PartitionKey) -> None:
        """Give a partition the next turn."""
        self._runs.move_to_end(key, last=False)

    def move_to_back(self, key: PartitionKey) -> None:
        """End a partition's turn."""
        self._runs.move_to_end(key)

    def drop(self, key: PartitionKey) -> None:
        """Discard a partition's records, if it has any."""
        self._runs.pop(key, None)
        self.total_bytes -= self._sizes.pop(key, 0)

    def drop_newest(self, key: PartitionKey) -> int:
        """Discard the later half of a partition's last run, at least one record. Return the first discarded offset."""
        runs = self._runs[key]
        run = runs.pop()
        kept_count = len(run.columns.offsets) // 2
        dropped = run.part(kept_count, None).columns
        self._add_bytes(key, -memory_of(dropped))

        if kept_count:
            runs.append(run.part(0, kept_count))
        elif not runs:
            self.drop(key)
        return dropped.offsets[0]

    def take(self, key: PartitionKey, max_records: int, end: int) -> Fetched:
        """Remove and return up to `max_records` records before the offset `end`. There must be at least one.

        The partition's turn ends when a run is used up, so taking single records does not switch each time.
        """
        runs = self._runs[key]
        first = runs[0]
        parts = []
        room = max_records
        while runs and first.is_joinable(runs[0]):
            run = runs[0]
            count = min(room, bisect_left(run.columns.offsets, end))
            if not count:
                break
            room -= count
            if count < len(run.columns.offsets):
                parts.append(run.part(0, count))
                runs[0] = run.part(count, None)
                break
            parts.append(runs.popleft())
            self._runs.move_to_end(key)

        taken = parts[0]
        if len(parts) > 1:
            taken = first._replace(columns=concatenate([part.columns for part in parts]))
        if runs:
            self._add_bytes(key, -memory_of(taken.columns))
        else:
            self.drop(key)
        return taken
