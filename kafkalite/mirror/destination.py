"""Appends the records of a source topic to its target topic.

A source may hold records that its own settings would reject today: they were compressed, a limit was lowered, the topic
became compacted, or a Kafka client sent them without a timestamp. A local store accepts them without validation. A
broker validates them itself, so its target topic needs a higher `max_message_bytes` and
`message_timestamp_after_max_ms`, and no compaction while it receives records without a key. The mirror makes these
changes only while it first fills a target topic that it has created, or on request.
"""

import os
import time
from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby, repeat
from pathlib import Path
from typing import Any, Final

from kafkalite import Delivery, KafkaliteError, OffsetRanges, Store, Topic, Transaction
from kafkalite.errors import UnsupportedError
from kafkalite.formats.records.limits import record_size, total_size
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.runtime import interrupts
from kafkalite.runtime.log import RepeatedLog, log

rarely: Final = RepeatedLog("kafkalite.mirror")

RECORD_BYTES: Final = 160
HEADER_BYTES: Final = 16
"""Upper bounds on the overhead of a record and of a header in either format, even in a batch of one."""
MAX_MESSAGE_BYTES: Final = 1 << 29
MAX_CLUSTER_TIMESTAMP: Final = 2**61
"""The largest timestamp that a kafkalite server accepts from a client."""
UNCOMPACTED: Final[dict[str, Any]] = {"cleanup_policy": "delete", "retention_ms": -1, "retention_bytes": -1}


def is_cluster(store: Store) -> bool:
    """Return whether a store is accessed through `kafka://`."""
    return store.location.startswith("kafka://")


def is_apache_kafka(store: Store) -> bool:
    """Return whether a store is a cluster without kafkalite's extensions, such as key indexes and `delete_finished`."""
    try:
        _ = store.settings
    except UnsupportedError:
        return True
    except KafkaliteError as error:
        if error.retriable:
            raise
    return False


def create_private(target: str | os.PathLike[str]) -> None:
    """Create the empty file or directory of a new store, for this user alone until it gets the source's permissions.

    Otherwise another user could open it in between, and a mirror that is killed then would leave it readable for good.
    """
    text = os.fspath(target)
    if text == ":memory:" or "://" in text:
        return

    path = Path(text)
    with interrupts.suppress(OSError):  # `connect` explains what is wrong with the path.
        if path.suffix and not text.endswith(("/", os.sep)):
            path.touch(0o600, exist_ok=False)
        else:
            path.mkdir(0o700)


def settings_text(settings: Mapping[str, Any]) -> str:
    """Return settings as text for a message."""
    return ", ".join(f"{name}={value}" for name, value in settings.items())


class PartitionRecords:
    """Records of one partition, as columns."""

    def __init__(self) -> None:
        self.offsets: list[int] = []
        self.timestamps_ms: list[int] = []
        self.keys: list[bytes | None] = []
        self.values: list[bytes | None] = []
        self.headers: list[Any] = []


def sizes_of(keys: Sequence[bytes | None], values: Sequence[bytes | None], headers: Sequence[Any]) -> list[int]:
    """Return an upper bound on the bytes of each record."""
    return [RECORD_BYTES + size for size in map(record_size, keys, values, headers, repeat(HEADER_BYTES))]


def size_of(keys: Sequence[bytes | None], values: Sequence[bytes | None], headers: Sequence[Any]) -> int:
    """Return the sum of `sizes_of`."""
    return RECORD_BYTES * len(values) + total_size(keys, values, headers, HEADER_BYTES)


class Destination:
    """The target topic of one topic."""

    def __init__(self, store: Store, topic: Topic[bytes, bytes | None]) -> None:
        self.topic = topic
        self.is_cluster = is_cluster(store)
        self.settings = topic.settings
        """The topic's settings as of the last `alter` or `refresh`. On a cluster, reading them takes a round trip."""
        self._key_partitions: KeyPartitions | None = None
        """Created on demand after each `alter` or `refresh`, because partitions may have been added."""
        self._has_misplaced_keys = False

    def refresh(self) -> None:
        """Read the topic's settings again."""
        self.settings = self.topic.settings
        self._key_partitions = None

    def alter(self, **settings: Any) -> None:
        """Change settings of the topic, and log that."""
        self.topic.alter(**settings)
        rarely.warning("changed topic %r of the target: %s", self.topic.name, settings_text(settings))
        self.settings = {**self.settings, **settings}
        self._key_partitions = None

    def needed_for(self, part: PartitionRecords) -> dict[str, Any]:
        """Return the settings without which a cluster may reject these records."""
        needed: dict[str, Any] = {}
        if not self.is_cluster:
            return needed

        largest_bytes = min(max(sizes_of(part.keys, part.values, part.headers)), MAX_MESSAGE_BYTES)
        if largest_bytes > self.settings["max_message_bytes"]:
            needed["max_message_bytes"] = largest_bytes

        # The limit is lifted when half of it is reached, because the broker's clock may differ from this one.
        ahead_ms = max(part.timestamps_ms) - time.time() * 1000
        if ahead_ms > self.settings["message_timestamp_after_max_ms"] / 2:
            needed["message_timestamp_after_max_ms"] = 2**63 - 1

        if "compact" in self.settings["cleanup_policy"] and None in part.keys:
            needed |= UNCOMPACTED
        return needed

    def send(self, transaction: Transaction, partition: int, part: PartitionRecords) -> list[Delivery[OffsetRanges]]:
        """Add records to a transaction."""
        self._warn_if_misplaced(partition, part.keys)
        timestamps_ms = self._timestamps(part.timestamps_ms)
        return [
            transaction.send_many(
                self.topic,
                part.values[run],
                keys=part.keys[run],
                partition=partition,
                timestamps_ms=timestamps_ms[run],
                headers=part.headers[run],
                validate=False,
            )
            for run in _batch_slices(timestamps_ms)
        ]

    def _warn_if_misplaced(self, partition: int, keys: Sequence[bytes | None]) -> None:
        """Log a warning for the first key that a lookup in the target topic would not find in this partition."""
        if self._has_misplaced_keys or not self.settings.get("key_index"):
            return
        if self._key_partitions is None:
            self._key_partitions = KeyPartitions(self.topic.partition_count)

        if self._key_partitions.misplaced(keys, partition):
            self._has_misplaced_keys = True
            log("kafkalite.mirror").warning(
                f"the mirror's copy {self.topic.name!r} gets keys in partition {partition} that belong in another one, "
                "so lookups miss those records unless they pass partition=. Give the copy as many partitions as its "
                "source, and set partitioner=murmur2_random in the source's librdkafka producers"
            )

    def _timestamps(self, timestamps_ms: list[int]) -> list[int]:
        """Return the nearest timestamps that can be sent. librdkafka replaces 0 with the current time."""
        if not self.is_cluster or (0 not in timestamps_ms and max(timestamps_ms) <= MAX_CLUSTER_TIMESTAMP):
            return timestamps_ms
        rarely.warning("topic %r: the timestamp 0 is copied as 1, and timestamps above 2^61 as 2^61", self.topic.name)
        return [min(timestamp or 1, MAX_CLUSTER_TIMESTAMP) for timestamp in timestamps_ms]


def _batch_slices(timestamps_ms: Sequence[int]) -> Iterable[slice]:
    """Yield the slices that can share a record batch, where timestamp deltas must fit into 64 bits."""
    if max(timestamps_ms) - min(timestamps_ms) < 2**63:
        yield slice(None)
        return

    start = 0
    for _, run in groupby(timestamps_ms, lambda timestamp: timestamp < 0):
        end = start + len(list(run))
        yield slice(start, end)
        start = end
