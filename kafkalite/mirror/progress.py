"""Progress: how far a partition has been copied, stored in the target's topic `kafkalite-mirror`.

The key is the topic and the partition, `orders/3`. The value is JSON:

    {"source": "iY1wSg…",             the cluster id of the source
     "topics": ["9f3c…", "04be…"],    the ids of the topic and of its copy
     "next": 1500,                    the next offset to copy
     "last": [1499, 2774650413],      the last copied record: its offset and its checksum
     "runs": [[0, 0, 1400], …]}       see `OffsetTranslator`; those of the last transaction may be missing

The topic is compacted. The checksum shows whether the source still has the record that was copied. A record
without a value is a barrier: see `read_settled`.
"""

import json
import logging
import threading
from collections.abc import Mapping
from time import monotonic
from typing import Any, Final, NamedTuple, Self
from zlib import crc32

from kafkalite import KafkaTimeoutError, Producer, Store, Topic, TopicPartition
from kafkalite.errors import CorruptRecordError
from kafkalite.mirror.destination import is_cluster
from kafkalite.mirror.offset_map import OffsetRun, OffsetTranslator

TOPIC: Final = "kafkalite-mirror"
BARRIER: Final = b"barrier"
SETTLE_SECONDS: Final = 90.0
"""How long to wait for another mirror's transaction. A killed mirror's is aborted after 60 seconds."""
SETTLE_POLL_SECONDS: Final = 0.2

log: Final = logging.getLogger("kafkalite.mirror")
RawTopic = Topic[bytes, bytes | None]


class PartitionProgress:
    """The progress of one partition. `last` is the offset and checksum of its last copied record."""

    def __init__(
        self, source_id: str, next_offset: int, offsets: OffsetTranslator, last: tuple[int, int] | None = None
    ) -> None:
        self.source_id = source_id
        self.next_offset = next_offset
        self.offsets = offsets
        self.last = last
        self.topic_ids: list[str] = []

    @classmethod
    def initial(cls, source_id: str, source: int, target: int) -> Self:
        """Return the progress of a partition before its first record: the offsets at which both sides start."""
        return cls(source_id, source, OffsetTranslator([OffsetRun(source, target, 0)]))

    def encode(self) -> bytes:
        """Return the value of the progress record."""
        value = {
            "source": self.source_id,
            "topics": self.topic_ids,
            "next": self.next_offset,
            "last": self.last,
            "runs": self.offsets.runs,
        }
        return json.dumps(value, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, value: bytes) -> Self:
        """Parse a progress record. Raises `ValueError`, `TypeError` or `LookupError` if it is malformed."""
        fields: dict[str, Any] = json.loads(value)
        runs = [OffsetRun(*map(int, run)) for run in fields["runs"]]
        last = fields["last"]
        progress = cls(
            str(fields["source"]),
            int(fields["next"]),
            OffsetTranslator(runs or [OffsetRun(0, 0, 0)]),
            None if last is None else (int(last[0]), int(last[1])),
        )
        progress.topic_ids = list(map(str, fields["topics"]))
        return progress


class StoredProgress(NamedTuple):
    """The latest progress of all partitions, and the error for each topic whose progress is malformed."""

    progress: dict[TopicPartition, PartitionProgress]
    malformed: dict[str, CorruptRecordError]


def key_of(topic_partition: TopicPartition) -> bytes:
    """Return the key of a partition's progress record."""
    return f"{topic_partition.topic}/{topic_partition.partition}".encode()


def read_settled(store: Store, topic: RawTopic, producer: Producer, stop: threading.Event) -> StoredProgress | None:
    """Return all progress that was committed before the call, or None if `stop` is set first.

    Mirrors of several sources share the topic, and one mirror's open transaction hides all later records. This function
    therefore commits a barrier, and waits until it is visible. Raises `KafkaTimeoutError`.
    """
    with producer.transaction() as transaction:
        sent = [transaction.send(topic, None, key=BARRIER, partition=one) for one in range(topic.partition_count)]
    deadline = monotonic() + SETTLE_SECONDS
    ends = {barrier.partition: barrier.offset + 1 for barrier in (one.result() for one in sent)}
    for partition, end in ends.items():
        while (stable_end := topic.end_offsets()[partition]) < end:
            if not is_cluster(store) and _can_read_to(topic, partition, stable_end, end):
                break
            if monotonic() > deadline:
                raise KafkaTimeoutError(
                    f"an open transaction in topic {TOPIC!r} of the target has hidden this mirror's progress for "
                    f"{SETTLE_SECONDS:g} s: end that transaction, or wait for its timeout"
                )
            if stop.wait(SETTLE_POLL_SECONDS):
                return None
    return read_progress(topic, ends)


def _can_read_to(topic: RawTopic, partition: int, start: int, end: int) -> bool:
    """Return whether the record before `end` is visible.

    Without a server, only a reader that reaches a timed-out transaction aborts it, so polling offsets is not enough.
    """
    return any(batch.offsets[-1] == end - 1 for batch in topic.batches(partition, start=start, until=end))


def read_progress(topic: RawTopic, ends: Mapping[int, int] | None = None) -> StoredProgress:
    """Read the latest record of each partition. Malformed ones are logged."""
    latest = {record.key: record for record in topic.read(until=ends or "end") if record.key != BARRIER}
    known = StoredProgress({}, {})
    for key, record in latest.items():
        name, _, partition = (key or b"").decode(errors="replace").rpartition("/")
        try:
            known.progress[TopicPartition(name, int(partition))] = PartitionProgress.decode(record.value or b"")
        except (ValueError, TypeError, LookupError, OverflowError, RecursionError) as error:
            problem = CorruptRecordError(
                f"the record at offset {record.offset} of topic {TOPIC!r} is not a mirror's ({error!r:.200}): only "
                "mirrors may write to this topic; append the record of its key that was there before"
            )
            log.warning("%s", str(problem))
            if partition.isdecimal():
                known.malformed[name] = problem
    return known


def checksum(timestamp_ms: int, key: bytes | None, value: bytes | None) -> int:
    """Return a checksum that identifies a record."""
    return crc32(repr((timestamp_ms, key, value)).encode())
