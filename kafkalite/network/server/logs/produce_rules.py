"""The topic settings that apply to a Kafka client's record batch: sizes, keys, timestamps, compression and replicas.

With the default settings, nothing here reads a batch's records.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from kafkalite.backend.encoder import missing_key
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX
from kafkalite.errors import (
    InvalidRecordError,
    InvalidTimestampError,
    KafkaliteError,
    NotEnoughReplicasError,
    RecordTooLargeError,
)
from kafkalite.formats.records import compression, envelope
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import CODEC_BITS, HEADER_SIZE, SealedBatch
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.runtime.log import rarely
from kafkalite.storage import append_rules

OLD_MAGICS: Final = (0, 1)
MAX_NAMED_RECORDS: Final = 1000
"""Invalid records of one batch that a response names."""


class RefusedRecordsError(RefusalError):
    """Some records of a batch are invalid, so the batch is refused. Clients blame only these records (KIP-467)."""

    def __init__(self, error: KafkaliteError, problem: str, indexes: Iterable[int]) -> None:
        super().__init__(code_of(error), str(error))
        self.problem = problem
        self.indexes = list(islice(indexes, MAX_NAMED_RECORDS))


def check_framing(batch: bytes | memoryview) -> None:
    """Raise a permanent error unless these bytes are exactly one batch. Clients would resend a corrupt one."""
    if len(batch) < HEADER_SIZE:
        raise RefusalError(
            ErrorCode.INVALID_RECORD, f"a producer sent {len(batch)} bytes, which are less than a record batch"
        )
    base_offset, length, _, magic, _ = envelope.PREFIX.unpack_from(batch)
    if length + envelope.LENGTH_FIELD_END != len(batch) or magic in OLD_MAGICS:
        raise RefusalError(
            ErrorCode.INVALID_RECORD,
            f"a producer sent {len(batch)} bytes with a batch of magic {magic} and length {length}: send exactly one "
            "batch of magic 2 for each partition",
        )
    if base_offset:
        raise InvalidRecordError(f"a producer sent a record batch with base offset {base_offset}: use 0")


def missing_keys(topic: TopicState, batch: SealedBatch) -> RefusedRecordsError:
    """Return the error for a batch of a compacted topic in which some records have no key."""
    keys = opened(batch, with_headers=False)[1].keys
    indexes = (index for index, key in enumerate(keys) if key is None)
    return RefusedRecordsError(missing_key(topic), "this record has no key", indexes)


def check_key_partitions(topic: TopicState, partition: int, batch: SealedBatch) -> None:
    """Raise `RefusedRecordsError` if a lookup or a tombstone would go to another partition for a key of this batch.

    Produce does not say whether the application chose the partition, or a partitioner with another hash function did.
    kafkalite's own clients use the Commit API instead, so their `partition=` is not restricted.
    """
    if topic.partition_count == 1:
        return

    keys = opened(batch, with_headers=False)[1].keys
    indexes = KeyPartitions(topic.partition_count).misplaced(keys, partition)
    if indexes:
        reason = "has a key index, and lookups would not find"
        alternative = ""
        if not topic.settings["key_index"]:
            reason = "is compacted, and tombstones would not reach"
            alternative = ". If all its producers partition alike, set key.partitioning=any on the topic"
        problem = (
            f"topic {topic.name!r} {reason} a key that was sent to partition {partition}: set "
            "partitioner=murmur2_random in the producer, or its equivalent of the Java client's partitioner, and do "
            f"not choose a partition{alternative}"
        )
        # A producer that ignores its delivery reports would show nothing.
        rarely.warning("refused a Kafka client's records: %s", problem)
        raise RefusedRecordsError(InvalidRecordError(problem), "set partitioner=murmur2_random for this key", indexes)


def check_size(topic: TopicState, size: int) -> None:
    """Raise `RecordTooLargeError` unless the topic accepts a batch of this size."""
    if size > topic.max_record_bytes:
        raise RecordTooLargeError(
            f"a batch of {size} bytes exceeds max_message_bytes={topic.max_record_bytes} of topic {topic.name!r}: "
            "reduce the producer's batch size, or raise the setting"
        )


def check_replicas(topic: TopicState, in_sync: int) -> None:
    """Raise `NotEnoughReplicasError` if the topic requires more in-sync replicas."""
    required = topic.settings["min_insync_replicas"]
    if required > max(1, in_sync):
        raise NotEnoughReplicasError(
            f"topic {topic.name!r} has min.insync.replicas={required}, but the number of in-sync replicas is "
            f"{in_sync}: add or start replicas, or lower the setting"
        )


def apply(topic: TopicState, batch: SealedBatch, max_timestamp: int) -> SealedBatch:
    """Check a well-formed batch, and return it with the topic's codec.

    Raises `RefusedRecordsError`, `InvalidRecordError`, `RecordTooLargeError`.
    """
    settings = topic.settings
    codec = envelope.codec_of(batch)
    if settings["message_timestamp_type"] == "CreateTime":
        _check_timestamps(topic, batch, max_timestamp)
    if codec and "max_decompressed_message_bytes" in topic.overrides:
        _check_decompressed(topic, batch)
    topic_codec = compression.CODECS.get(settings["compression_type"], codec)
    return batch if topic_codec == codec else _recompressed(topic, batch, topic_codec)


def _check_timestamps(topic: TopicState, batch: SealedBatch, max_timestamp: int) -> None:
    """Raise `RefusedRecordsError`, with the indexes of the records, if timestamps are too early or too late.

    The batch is decoded only if the topic limits early timestamps, or to find the records at fault.
    """
    try:
        append_rules.check_latest(topic, max_timestamp)
        if topic.settings[append_rules.BEFORE] < INT64_MAX:
            append_rules.check_earliest(topic, opened(batch, with_headers=False)[1].timestamps_ms)
    except InvalidTimestampError as error:
        timestamps_ms = opened(batch, with_headers=False)[1].timestamps_ms
        indexes = (index for index, timestamp_ms in enumerate(timestamps_ms) if not _is_allowed(topic, timestamp_ms))
        raise RefusedRecordsError(error, "this record's timestamp is out of range", indexes) from error


def _is_allowed(topic: TopicState, timestamp_ms: int) -> bool:
    try:
        append_rules.check_latest(topic, timestamp_ms)
        append_rules.check_earliest(topic, [timestamp_ms])
    except InvalidTimestampError:
        return False
    return True


def _check_decompressed(topic: TopicState, batch: SealedBatch) -> None:
    """Raise `InvalidRecordError` if a record exceeds `max_decompressed_message_bytes` once it is decompressed."""
    _, _, keys, values, headers = opened(batch)[1]
    size = max(map(record_size, keys, values, headers, strict=False))
    limit = topic.settings["max_decompressed_message_bytes"]
    if size > limit:
        raise InvalidRecordError(
            f"a compressed record of {size} bytes exceeds max_decompressed_message_bytes={limit} of topic "
            f"{topic.name!r}: split the value, or raise the setting"
        )


def _recompressed(topic: TopicState, batch: SealedBatch, codec: int) -> SealedBatch:
    level = topic.settings.get(f"compression_{compression.CODEC_NAMES[codec]}_level", 0)
    records = bytes(compression.decompress(envelope.codec_of(batch), batch.payload))
    payload = compression.compress_at(codec, records, level)
    check_size(topic, HEADER_SIZE + len(payload))
    attributes, _, base_timestamp, *_ = envelope.FIELDS.unpack(batch.fields)
    return envelope.seal(
        payload,
        batch.count,
        base_timestamp,
        batch.max_timestamp,
        attributes & ~CODEC_BITS | codec,
        batch.last_offset_delta,
        batch.producer_id,
        batch.producer_epoch,
        batch.base_sequence,
        magic=batch.magic,
        min_timestamp=batch.min_timestamp,
    )
