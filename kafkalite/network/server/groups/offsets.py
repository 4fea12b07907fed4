"""Commits of a group's offsets by Kafka clients: each partition has its own outcome.

Offsets are committed as embedded members commit them, without waiting for the flush: a lost commit only means that
records are read again. Only a transaction waits.

Java's consumer commits all its offsets every five seconds, even if they are unchanged. Such a commit only renews an
offset's time, for `offsets_retention_minutes`. So it is written only when that time is a thousandth of the retention
old, or an hour. Until then, a commit that changes only the metadata keeps the time too, because it is no progress.
"""

from collections.abc import Callable, Mapping
from typing import Final

from kafkalite.backend.operation import Append
from kafkalite.errors import (
    FencedMemberError,
    GroupNotEmptyError,
    KafkaliteError,
    ProducerFencedError,
    StaleMemberEpochError,
    TransactionStateError,
    UnknownTransactionalIdError,
)
from kafkalite.formats.codec.internal_records import OffsetCommit, decode
from kafkalite.local.groups.group_log import Committed, offset_records
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot

MAX_METADATA: Final = 4096
"""The maximum length of a committed offset's metadata, in characters."""
MAX_RENEWAL_MS: Final = 3_600_000
OFFSET_END: Final = 10
"""The value of a commit begins with its version (2) and its offset (8)."""

Offsets = Mapping[TopicPartition, Committed]
Write = Callable[[Snapshot, Offsets], list[Append]]
"""Returns the appends that add the accepted offsets to an open transaction."""
Check = Callable[[Snapshot], None]
"""Raises `GroupNotEmptyError` or `FencedMemberError` if the sender may not commit. It runs under the write lock."""


def commit(
    engine: Engine, group_id: str, offsets: Offsets, code: ErrorCode, check: Check, write: Write | None = None
) -> dict[TopicPartition, ErrorCode]:
    """Commit these offsets, unless `code` refuses them all; return a code for each.

    `write` records them in a transaction. Its producer errors are raised.
    """
    codes: dict[TopicPartition, ErrorCode] = {}
    accepted: dict[TopicPartition, Committed] = {}
    for topic_partition, committed in offsets.items():
        codes[topic_partition] = code or _refusal(engine, topic_partition, committed)
        if not codes[topic_partition]:
            accepted[topic_partition] = committed

    def decide(snapshot: Snapshot) -> list[Append]:
        """Return the appends to commit, under the write lock.

        Outside a transaction, an unchanged offset is omitted until its renewal is due.
        """
        check(snapshot)
        records = offset_records(snapshot, group_id, accepted)
        if write is not None:
            return write(snapshot, accepted)

        renewal_ms = _renewal_ms(engine)
        records = [_with_stored_time(snapshot, record, renewal_ms) for record in records]
        records = [(key, value) for key, value in records if value != snapshot.state(OFFSETS_LOG, key)]
        return [Append(OFFSETS_LOG, internal_logs.batch_of(records))] if records else []

    try:
        if accepted:
            engine.decide(decide, waits=write is not None)
    except ProducerFencedError, TransactionStateError, UnknownTransactionalIdError:
        raise
    except StaleMemberEpochError:
        codes |= dict.fromkeys(accepted, ErrorCode.STALE_MEMBER_EPOCH)
    except GroupNotEmptyError, FencedMemberError:
        codes |= dict.fromkeys(accepted, ErrorCode.UNKNOWN_MEMBER_ID)
    except KafkaliteError:
        codes |= dict.fromkeys(accepted, ErrorCode.COORDINATOR_NOT_AVAILABLE)
    return codes


def _renewal_ms(engine: Engine) -> int:
    """Return the age at which an unchanged offset is written again."""
    retention_minutes: int = engine.committer.tail.settings["offsets_retention_minutes"]
    if retention_minutes < 0:
        return MAX_RENEWAL_MS
    return min(MAX_RENEWAL_MS, retention_minutes * 60)  # a thousandth of the retention


def _with_stored_time(snapshot: Snapshot, record: KeyedRecord, renewal_ms: int) -> KeyedRecord:
    """Give a commit the time of the stored one, if that has the same offset and is not older than `renewal_ms`."""
    key, value = record
    stored = snapshot.state(OFFSETS_LOG, key)
    if stored is None or value is None or stored[:OFFSET_END] != value[:OFFSET_END]:
        return record

    old = decode(OFFSETS_LOG, key, stored)
    new = decode(OFFSETS_LOG, key, value)
    if not isinstance(old, OffsetCommit) or not isinstance(new, OffsetCommit) or old.topic_id != new.topic_id:
        return record
    if 0 <= new.commit_timestamp_ms - old.commit_timestamp_ms < renewal_ms:
        new.commit_timestamp_ms = old.commit_timestamp_ms
    return key, new.value()


def _refusal(engine: Engine, topic_partition: TopicPartition, committed: Committed) -> ErrorCode:
    try:
        engine.topic(topic_partition.topic).log_id(topic_partition.partition)
    except LookupError:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.OFFSET_METADATA_TOO_LARGE if len(committed.metadata) > MAX_METADATA else ErrorCode.NONE
