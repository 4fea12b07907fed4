"""Progress: how far a partition has been copied, stored in the target's topic `kafkalite-mirror`.

The key is the target topic, the source's partition, its topic, the mirror's name (usually empty) and the source's
cluster id: `orders/3/orders//iY1wSg…`. So each source of a target topic has its own records. The value is JSON:

    {"source": "iY1wSg…",             the cluster id of the source
     "topics": ["9f3c…", "04be…"],    the ids of the topic and of its target topic
     "to": 3,                         the target partition; it never changes, which keeps the records in order
     "next": 1500,                    the next offset to copy
     "last": [1499, 2774650413],      the last copied record: its offset and its checksum
     "previous": [1498, 80211377],    the one before it, or null
     "newest": [2, 1357041600000],    the greatest leader epoch and timestamp of the copied records
     "runs": [[0, 0, 1400], …],       the stretches; those of the last transaction may be missing
     "groups": {"billing": [[9, 7]]}} the offset that the mirror has given each group, in the source and in the target.
                                      While it moves a group, both the old and the new pair are listed. May be missing

The topic is compacted. The checksum shows whether the source still has the record that was copied. A record
without a value is a barrier: see `read_after_barrier`.

The releases of store format 1 wrote the key `orders/3`, and no "to", "previous" or "newest". The first ones wrote no
"topics" either. A target in Apache Kafka is not migrated, so these records are read as they are.
"""

import json
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, Final, NamedTuple, Self
from zlib import crc32

from kafkalite import KafkaTimeoutError, Producer, RecordBatch, Store, Topic
from kafkalite.errors import CorruptRecordError
from kafkalite.mirror.destination import is_cluster
from kafkalite.mirror.offset_map import OffsetTranslator, Stretch
from kafkalite.runtime.log import RepeatedLog

TOPIC: Final = "kafkalite-mirror"
BARRIER: Final = b"barrier"
OPEN_TRANSACTION_SECONDS: Final = 90.0
"""How long to wait for another mirror's transaction. A killed mirror's is aborted after 60 seconds."""
VISIBILITY_POLL_SECONDS: Final = 0.2

rarely: Final = RepeatedLog("kafkalite.mirror")
RawTopic = Topic[bytes, bytes | None]
RawBatch = RecordBatch[bytes, bytes | None]


class Route(NamedTuple):
    """A topic of one source, and its target topic. `mirror` is the name that tells clones of a store apart."""

    target_topic: str
    topic: str
    mirror: str
    source_id: str

    def key(self, partition: int) -> bytes:
        """Return the key of a partition's progress record."""
        return f"{self.target_topic}/{partition}/{self.topic}/{self.mirror}/{self.source_id}".encode()


class MirroredOffset(NamedTuple):
    """A group's offset in the source, and the one that the mirror has made of it in the target."""

    source: int
    target: int


MirroredOffsets = dict[str, list[MirroredOffset]]
"""By group id, the offsets in one partition that are the mirror's work, and not the group's own."""


@dataclass
class PartitionProgress:
    """The progress of one partition. `last` is the offset and checksum of its last copied record."""

    source_id: str
    topic_ids: list[str]
    """The ids of the source's topic and of the target topic. Empty if the record has none."""
    target_partition: int
    next_offset: int
    offsets: OffsetTranslator
    last: tuple[int, int] | None = None
    previous: tuple[int, int] | None = None
    newest: tuple[int, int] = (-1, -1)
    groups: MirroredOffsets = field(default_factory=dict)

    def encode(self) -> bytes:
        """Return the value of the progress record."""
        value = {
            "source": self.source_id,
            "topics": self.topic_ids,
            "to": self.target_partition,
            "next": self.next_offset,
            "last": self.last,
            "previous": self.previous,
            "newest": self.newest,
            "runs": self.offsets.stretches,
        }
        if self.groups:
            value["groups"] = self.groups
        return json.dumps(value, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, value: bytes, partition: int) -> Self:
        """Parse a partition's progress record. Raises `ValueError`, `TypeError` or `LookupError` if malformed."""
        fields: dict[str, Any] = json.loads(value)
        stretches = [Stretch(*map(int, numbers)) for numbers in fields["runs"]]
        last = fields["last"]
        previous = fields.get("previous")
        epoch, timestamp_ms = map(int, fields.get("newest", (-1, -1)))
        topic_ids = []
        if "topics" in fields:
            source_topic_id, target_topic_id = map(str, fields["topics"])
            topic_ids = [source_topic_id, target_topic_id]
        groups = {
            group_id: [MirroredOffset(*map(int, pair)) for pair in pairs]
            for group_id, pairs in dict(fields.get("groups", {})).items()
        }
        return cls(
            str(fields["source"]),
            topic_ids,
            int(fields.get("to", partition)),
            int(fields["next"]),
            OffsetTranslator(stretches or [Stretch(0, 0, 0)]),
            None if last is None else (int(last[0]), int(last[1])),
            None if previous is None else (int(previous[0]), int(previous[1])),
            (epoch, timestamp_ms),
            groups,
        )


def void_progress(route: Route) -> bytes:
    """Return a record value that cancels a partition's progress. Its topic ids are "", so no topic resumes from it.

    A tombstone cannot serve this purpose: it is refused as malformed, because an accidental one would make the mirror
    copy a partition twice.
    """
    return PartitionProgress(route.source_id, ["", ""], 0, 0, OffsetTranslator([Stretch(0, 0, 0)])).encode()


class StoredProgress(NamedTuple):
    """The latest progress by route and partition, errors by malformed target topic, and where the read ended."""

    progress: dict[Route, dict[int, PartitionProgress]]
    malformed: dict[str, CorruptRecordError]
    ends: Mapping[int, int]


def read_after_barrier(
    store: Store, topic: RawTopic, producer: Producer, stop: threading.Event
) -> StoredProgress | None:
    """Return all progress that was committed before the call, or None if `stop` is set first.

    Mirrors of several sources share the topic, and one mirror's open transaction hides all later records. This function
    therefore commits a barrier, and waits until it is visible. Raises `KafkaTimeoutError`.
    """
    with producer.transaction() as transaction:
        deliveries = [
            transaction.send(topic, None, key=BARRIER, partition=number) for number in range(topic.partition_count)
        ]
    barriers = [delivery.result() for delivery in deliveries]
    ends = {barrier.partition: barrier.offset + 1 for barrier in barriers}

    if not wait_until_visible(store, topic, ends, stop, OPEN_TRANSACTION_SECONDS):
        return None
    return read_progress(topic, ends)


def wait_until_visible(
    store: Store, topic: RawTopic, ends: Mapping[int, int], stop: threading.Event, seconds: float
) -> bool:
    """Wait until no open transaction is before these offsets. Return False if stopped. Raises `KafkaTimeoutError`."""
    deadline = monotonic() + seconds
    for partition, end in ends.items():
        while (stable_end := topic.end_offsets()[partition]) < end:
            if not is_cluster(store) and _can_read_to(topic, partition, stable_end, end):
                break
            if monotonic() > deadline:
                raise KafkaTimeoutError(
                    f"an open transaction in topic {TOPIC!r} of the target has hidden this mirror's progress for "
                    f"{seconds:g} s: end that transaction, or wait for its timeout"
                )
            if stop.wait(VISIBILITY_POLL_SECONDS):
                return False
    return True


def _can_read_to(topic: RawTopic, partition: int, start: int, end: int) -> bool:
    """Return whether the record before `end` is visible.

    Without a server, only a reader that reaches a timed-out transaction aborts it, so polling offsets is not enough.
    """
    return any(batch.offsets[-1] == end - 1 for batch in topic.batches(partition, start=start, until=end))


def read_progress(
    topic: RawTopic, ends: Mapping[int, int] | None = None, *, after: StoredProgress | None = None
) -> StoredProgress:
    """Read the latest record of each partition, or only those `after` an earlier read. Malformed ones are logged."""
    known = StoredProgress({}, {}, ends or topic.end_offsets())
    records = topic.read(start=after.ends if after else "earliest")
    latest = {record.key or b"": record for record in records if record.key != BARRIER}

    # The short keys of format 1 come first, so that the long key of the same partition replaces their progress.
    for key in sorted(latest, key=len):
        record = latest[key]
        parts = key.decode(errors="replace").split("/", 4) if b"/" in key else ["", ""]
        name, partition, *source = parts
        try:
            number = int(partition)
            progress = PartitionProgress.decode(record.value or b"", number)
            route = Route(name, *source) if source else Route(name, name, "", progress.source_id)
            known.progress.setdefault(route, {})[number] = progress
        except (ValueError, TypeError, LookupError, OverflowError, RecursionError) as error:
            problem = CorruptRecordError(
                f"the record at offset {record.offset} of topic {TOPIC!r} is not a mirror's ({error!r:.200}): only "
                "mirrors may write to this topic. To repair it, append the previous record with the same key again"
            )
            rarely.warning("%s", problem)
            if partition.isdecimal():
                known.malformed[name] = problem
    return known


def checksum(batch: RawBatch, index: int) -> int:
    """Return a checksum that identifies one record of a batch."""
    fields = (batch.timestamps_ms[index], batch.keys[index], batch.values[index])
    return crc32(repr(fields).encode())
