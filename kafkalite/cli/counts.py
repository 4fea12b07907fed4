"""Record counts for the commands that list topics.

Not every offset has a record, so a count takes a pass over the batch headers. Where that is impossible (Apache Kafka)
or slow (a large store that this process has just opened), commands show offsets and label them as such.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.options import is_url
from kafkalite.cli.position import bounds_of
from kafkalite.stats import DiskUsage, PartitionStats

MAX_BATCHES: Final = 300_000
"""Counting this many batches takes about a second."""
MAX_NAMES: Final = 1000
"""For more topics than this, the statistics of all topics are requested instead of naming each."""
INDEX_BYTES_PER_BATCH: Final = 90
"""The typical index size per batch, from which their number is estimated."""


class Count(NamedTuple):
    """The size of some partitions. `records` is None if it is unknown."""

    partitions: int
    records: int | None
    offsets: int

    def as_json(self) -> dict[str, Any]:
        """Return the record count, and the number of offsets if that count is null."""
        if self.records is None:
            return {"records": None, "offsets": self.offsets}
        return {"records": self.records}

    def __str__(self) -> str:
        if self.records is None:
            return output.plural(self.offsets, "offset")
        return output.plural(self.records, "record")


def partitions_of(opened: kafkalite.Store, names: Sequence[str]) -> list[PartitionStats]:
    """Return the partitions of these topics, with record counts where they are affordable."""
    if not names:
        return []

    if not is_url(opened.location) and opened.admin.stats().index_bytes > MAX_BATCHES * INDEX_BYTES_PER_BATCH:
        uncounted = [
            PartitionStats(name, number, *bounds)
            for name in names
            for number, bounds in bounds_of(opened.topic(name, create=False)).items()
        ]
        if total(uncounted).offsets > MAX_BATCHES:
            return uncounted

    requested = names if len(names) <= MAX_NAMES else ()
    selected = set(names)
    return [partition for partition in opened.admin.partition_stats(*requested) if partition.topic in selected]


def total(partitions: Iterable[PartitionStats]) -> Count:
    """Add up partitions."""
    partitions = list(partitions)
    counts = [partition.records for partition in partitions if partition.records is not None]
    records = sum(counts) if len(counts) == len(partitions) else None
    offsets = sum(partition.end_offset - partition.start_offset for partition in partitions)
    return Count(len(partitions), records, offsets)


def by_topic(partitions: Iterable[PartitionStats]) -> dict[str, Count]:
    """Add up the partitions of each topic."""
    return {name: total(group) for name, group in groupby(partitions, lambda partition: partition.topic)}


def topics_as_json(topics: dict[str, Count], usage: DiskUsage | None) -> list[dict[str, Any]]:
    """Return a JSON object for each topic. Its bytes are null if the disk usage is unknown."""
    objects = []
    for name, count in topics.items():
        size = usage.topics.get(name, 0) if usage else None
        objects.append({"topic": name, "partitions": count.partitions, **count.as_json(), "bytes": size})
    return objects


def print_topics(topics: dict[str, Count], usage: DiskUsage | None) -> None:
    """Print a table of topics, with records if all counts are known, and otherwise with offsets."""
    is_exact = all(count.records is not None for count in topics.values())
    columns = ["TOPIC", "PARTITIONS", "RECORDS" if is_exact else "OFFSETS"]
    if usage:
        columns.append("SIZE")

    rows = []
    for name, count in topics.items():
        row: list[object] = [name, count.partitions, count.records if is_exact else count.offsets]
        if usage:
            row.append(output.size(usage.topics.get(name, 0)))
        rows.append(row)
    output.print_table(columns, rows, right=columns[1:])
