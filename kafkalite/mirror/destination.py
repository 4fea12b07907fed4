"""Destination: appends to the copy of a topic every record that the source has, whatever the copy's settings say.

A source may have records that its own settings would refuse today: they were compressed, a limit was lowered, the topic
became compacted, or a Kafka client sent them without a timestamp. A store takes them unchecked. A cluster checks them
itself, so its copy gets a higher `max_message_bytes`, and is not compacted while it receives records without a key.
"""

import logging
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Any, Final

from kafkalite import Delivery, Store, Topic, Transaction

log: Final = logging.getLogger("kafkalite.mirror")

RECORD_BYTES: Final = 160
HEADER_BYTES: Final = 16
"""What a record and a header count for besides their contents: more than either format adds, even in a batch of one."""
MAX_MESSAGE_BYTES: Final = 1 << 29
MAX_CLUSTER_TIMESTAMP: Final = 2**61
"""The greatest timestamp that a served store takes from a client."""
UNCOMPACTED: Final[dict[str, Any]] = {"cleanup_policy": "delete", "retention_ms": -1, "retention_bytes": -1}


def is_cluster(store: Store) -> bool:
    """Whether a store is reached over `kafka://`."""
    return store.location.startswith("kafka://")


class Part:
    """Records of one partition, as columns. `sizes` has an upper bound for the bytes of each."""

    def __init__(self) -> None:
        self.offsets: list[int] = []
        self.timestamps_ms: list[int] = []
        self.keys: list[bytes | None] = []
        self.values: list[bytes | None] = []
        self.headers: list[Any] = []
        self.sizes: list[int] = []


def sizes_of(keys: Sequence[bytes | None], values: Sequence[bytes | None], headers: Sequence[Any]) -> list[int]:
    """Upper bounds for the bytes of records."""
    sizes = [RECORD_BYTES + len(key or b"") + len(value or b"") for key, value in zip(keys, values, strict=True)]
    for number, pairs in enumerate(headers) if any(headers) else ():
        sizes[number] += sum(HEADER_BYTES + len(name.encode()) + len(value or b"") for name, value in pairs)
    return sizes


class Destination:
    """The copy of one topic."""

    def __init__(self, store: Store, topic: Topic[bytes, bytes | None]) -> None:
        self.topic = topic
        self.is_cluster = is_cluster(store)
        self._has_warned = False
        self.settings = topic.settings
        """The topic's settings as of the last `alter` or `refresh`. On a cluster, reading them takes a round trip."""

    def refresh(self) -> None:
        """Read the topic's settings again."""
        self.settings = self.topic.settings

    def alter(self, **settings: Any) -> None:
        """Change settings of the topic."""
        self.topic.alter(**settings)
        self.settings = {**self.settings, **settings}

    def admit(self, part: Part) -> bool:
        """Change a cluster's settings so that it takes these records; return whether to restore them afterwards."""
        if not self.is_cluster:
            return False
        if (largest := min(max(part.sizes), MAX_MESSAGE_BYTES)) > self.settings["max_message_bytes"]:
            self.alter(max_message_bytes=largest)
        if "compact" in self.settings["cleanup_policy"] and None in part.keys:
            self.alter(**UNCOMPACTED)
            return True
        return False

    def send(self, transaction: Transaction, partition: int, part: Part) -> list[Delivery[dict[int, range]]]:
        """Add records to a transaction."""
        stamps = self._timestamps(part.timestamps_ms)
        return [
            transaction.send_many(
                self.topic, part.values[run], keys=part.keys[run], partition=partition, timestamps_ms=stamps[run],
                headers=part.headers[run], validate=False,
            )
            for run in _runs(stamps)
        ]  # fmt: skip

    def _timestamps(self, stamps: list[int]) -> list[int]:
        """The nearest timestamps that can be sent. For the client library of a cluster, 0 means the current time."""
        if not self.is_cluster or (0 not in stamps and max(stamps) <= MAX_CLUSTER_TIMESTAMP):
            return stamps
        if not self._has_warned:
            log.warning("topic %r: the timestamp 0 is copied as 1, and timestamps above 2^61 as 2^61", self.topic.name)
            self._has_warned = True
        return [min(stamp or 1, MAX_CLUSTER_TIMESTAMP) for stamp in stamps]


def _runs(stamps: Sequence[int]) -> Iterable[slice]:
    """Runs of records that can share a record batch: the difference of two timestamps must fit into 64 bits."""
    if max(stamps) - min(stamps) < 2**63:
        yield slice(None)
        return
    start = 0
    for _, run in groupby(stamps, lambda stamp: stamp < 0):
        end = start + len(list(run))
        yield slice(start, end)
        start = end
