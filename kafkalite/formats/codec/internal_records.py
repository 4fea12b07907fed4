"""The records of the internal logs in Kafka's own schemas: offsets, groups, transactions, share groups.

Each class is one kind of record, see `record`. Its bytes are as Apache Kafka 4.3 writes them, so that its tools can
read a copy of these logs; tests compare the bytes with Kafka's own. A null value removes what the key names, as in
Kafka.

    log                        kinds
    1 __consumer_offsets       0, 1 offsets here, the others in `group_records`:
                               2 classic groups   3 to 8 consumer groups   10, 11, 15 share groups
    2 __transaction_state      0 transactions
    3 __share_group_state      0 a share group's progress in a partition

A key starts with the group, so `group_prefix` gives the range of all records of one kind and group.

`decode` distinguishes three cases: a record that is known; a kind or a version that is not, which is kept as it is
(`Unknown`), since a newer kafkalite or Kafka may have written it; and damage, a `CorruptRecordError`. Unknown tagged
fields are skipped, as Kafka does: among them `AssignmentEpochs`, which fences commits and is not needed where an
owner is looked up in the same transaction.

Offset commits are on the hot path, so they have a dedicated encoder, `OffsetCommits`, which must match the schema.
"""

from collections.abc import Mapping, Sequence
from struct import Struct as Layout
from typing import ClassVar, Final, NamedTuple

from kafkalite.errors import ConfigError, CorruptRecordError, InvalidGroupIdError
from kafkalite.formats.codec import group_records
from kafkalite.formats.codec.fields import (
    NO_UUID,
    UUID_SIZE,
    Boolean,
    Int8,
    Int16,
    Int32,
    Int64,
    String,
    Struct,
    Uuid,
    field,
)
from kafkalite.formats.codec.message import encode, fill
from kafkalite.formats.codec.record import (
    CONSUMER_OFFSETS,
    NUMBER,
    SHARE_GROUP_STATE,
    TRANSACTION_STATE,
    GroupKey,
    InternalRecord,
    ShareStateKey,
)
from kafkalite.model import INTERNAL_TOPICS

MAX_KEY_SIZE: Final = 509
"""Maximum size of a key: with a two-byte prefix it becomes an index key, which is limited to 511 bytes."""
MAX_GROUP_ID_SIZE: Final = 249
"""Maximum size in UTF-8, so that a key also has room for two lengths, a 249-byte topic name and a partition."""
MAX_MEMBER_ID_SIZE: Final = MAX_KEY_SIZE - 2 - 2 - MAX_GROUP_ID_SIZE - 2
"""Maximum size in UTF-8 of a member id or a subscribed regular expression, so that it fits a key with any group id."""

NO_TIMESTAMP: Final = -1
NO_BATCH: Final = 2**63 - 1
"""Where a transaction begins in a partition that it has added, but not written to."""
NO_EPOCH: Final = -1
NO_PRODUCER: Final = -1
NO_TOPIC_ID: Final = NO_UUID


class Unknown(NamedTuple):
    """A record of an unknown kind or version, kept unchanged."""

    log_id: int
    key: bytes
    value: bytes


def decode(log_id: int, key: bytes, value: bytes) -> InternalRecord | Unknown:
    """Decode the key and (non-null) value of an internal log's record.

    Raises `CorruptRecordError` if the kind and version are known but the bytes are malformed.
    """
    assert CONSUMER_OFFSETS <= log_id <= SHARE_GROUP_STATE, f"log {log_id} does not hold such records"
    try:
        kind = RECORDS.get((log_id, _number(key)))
        if kind is None:
            return Unknown(log_id, key, value)
        record = object.__new__(kind)
        _fill(record, kind.key_table(), key, 0, is_flexible=False)
        version = _number(value)
        if not 0 <= version <= kind.NEWEST:
            return Unknown(log_id, key, value)
        _fill(record, kind, value, version, is_flexible=version >= kind.FLEXIBLE)
    except ValueError as error:
        raise _corrupt(log_id, key, value, error) from error
    return record


def group_prefix(kind: type[InternalRecord], group_id: str) -> bytes:
    """Return the key prefix that selects exactly the records of this kind and group."""
    return NUMBER.pack(kind.KIND) + b"".join(encode(GroupKey(group_id=group_id), 0, is_flexible=False))


MAX_TRANSACTIONAL_ID_SIZE: Final = MAX_KEY_SIZE - 4
"""Bytes of UTF-8 of a transactional id: a version and a length come before it in the record's key."""


def check_transactional_id(name: object) -> None:
    """Raise `ConfigError` unless it is a name that a record's key can hold."""
    if not isinstance(name, str) or not 1 <= len(name.encode(errors="surrogatepass")) <= MAX_TRANSACTIONAL_ID_SIZE:
        raise ConfigError(
            f"transactional_id={name!r} is not valid: give a str of 1 to {MAX_TRANSACTIONAL_ID_SIZE} bytes of UTF-8"
        )


def check_group_id(name: str, *, may_be_empty: bool = False) -> None:
    """Raise `InvalidGroupIdError` unless `name` can name a group: 1 to 249 bytes of UTF-8, none of them NUL.

    The empty id, which old Kafka clients use by default, can have offsets but no members.
    """
    if not isinstance(name, str):
        raise InvalidGroupIdError(f"the group id {name!r} is not valid: pass a str")
    try:
        size = len(name.encode())
    except UnicodeEncodeError as error:
        raise InvalidGroupIdError(f"the group id {name[:80]!r} is not Unicode: choose another name") from error
    is_too_short = size == 0 and not may_be_empty
    if is_too_short or size > MAX_GROUP_ID_SIZE or "\0" in name:
        what = "a NUL in it" if "\0" in name else f"{size} bytes in UTF-8"
        raise InvalidGroupIdError(
            f"the group id {name[:80]!r} has {what}: choose a name of 1 to {MAX_GROUP_ID_SIZE} bytes without NUL"
        )


def _number(raw: bytes) -> int:
    if len(raw) < NUMBER.size:
        raise ValueError(f"{len(raw)} bytes are too few for a kind or a version")
    number: int = NUMBER.unpack_from(raw)[0]
    return number


def _fill(record: InternalRecord, table: type[Struct], raw: bytes, version: int, *, is_flexible: bool) -> None:
    end = fill(record, table, raw, NUMBER.size, version, is_flexible=is_flexible)
    if end != len(raw):
        raise ValueError(f"{len(raw) - end} bytes are left over at byte {end}")


def _corrupt(log_id: int, key: bytes, value: bytes, error: ValueError) -> CorruptRecordError:
    kind = RECORDS.get((log_id, _number(key))) if len(key) >= NUMBER.size else None
    return CorruptRecordError(
        f"the {kind.__name__ if kind else 'record'} of {INTERNAL_TOPICS[log_id]} with the key {key[:80].hex()} and the"
        f" value {value[:80].hex()} ({len(value)} bytes) cannot be read: {error}"
    )


# Offsets


class OffsetKey(InternalRecord):
    """The key of a committed offset."""

    group_id: String
    topic: String
    partition: Int32


class OffsetCommit(OffsetKey):
    """The offset of the next record that a group has to process in a partition.

    `expire_timestamp_ms` comes from old clients that requested their own retention; a record that has one is
    written in version 1, the only one with that field, as Kafka does: without leader epoch and topic id.
    """

    KIND = 1
    NEWEST = 4
    FLEXIBLE = 4
    offset: Int64
    leader_epoch: Int32 = field("3+", default=NO_EPOCH)
    metadata: String = ""
    commit_timestamp_ms: Int64
    expire_timestamp_ms: Int64 = field("1", default=NO_TIMESTAMP)
    topic_id: Uuid = field("4+", tag=0, default=NO_TOPIC_ID)

    def value(self, version: int | None = None) -> bytes:
        """Return the record's value, in version 4 or 1 if none is given."""
        newest = 4 if self.expire_timestamp_ms == NO_TIMESTAMP else 1
        return super().value(newest if version is None else version)


CommitFields = tuple[int, bytes, int, str]
"""A commit's offset, topic id, time in ms and metadata."""


class OffsetCommits:
    """Writes and reads commits of one group: values of version 4, and keys, which share a prefix per topic."""

    PARTITION: ClassVar = Layout(">i")
    """The last field of a key."""
    BARE: ClassVar = Layout(">hqiBqB")
    """Version, offset, leader epoch, metadata (empty), timestamp, count of tagged fields."""
    WITH_TOPIC_ID: ClassVar = Layout(">hqiBqBBB16s")
    """The same, then one tagged field: its tag, its size, the topic id."""

    __slots__ = ("_group_id", "_prefixes")

    def __init__(self, group_id: str) -> None:
        self._group_id = group_id
        self._prefixes: dict[str, bytes] = {}

    def key(self, topic: str, partition: int) -> bytes:
        """Return the key of a partition; raises `ConfigError` for an invalid topic name."""
        prefix = self._prefixes.get(topic)
        if prefix is None:
            key = OffsetCommit.key_of(group_id=self._group_id, topic=topic, partition=0)
            prefix = self._prefixes[topic] = key[: -self.PARTITION.size]
        return prefix + self.PARTITION.pack(partition)

    def offset(self, key: bytes, value: bytes) -> CommitFields | None:
        """Return a commit's offset, and what describes it; None when a newer version wrote it."""
        if len(value) == self.WITH_TOPIC_ID.size:
            version, offset, _, size, timestamp_ms, *tagged, topic_id = self.WITH_TOPIC_ID.unpack(value)
            # An empty string has the length byte 1. There is one tagged field, with the tag 0.
            if (version, size, tagged) == (4, 1, [1, 0, UUID_SIZE]):
                return offset, topic_id, timestamp_ms, ""
        record = decode(CONSUMER_OFFSETS, key, value)
        if not isinstance(record, OffsetCommit):
            return None
        return record.offset, record.topic_id, record.commit_timestamp_ms, record.metadata

    def value(
        self,
        offset: int,
        commit_timestamp_ms: int,
        metadata: str = "",
        leader_epoch: int = NO_EPOCH,
        topic_id: bytes = NO_TOPIC_ID,
    ) -> bytes:
        """Return the value of a commit; raises `ConfigError` for metadata that no record can hold."""
        assert len(topic_id) == UUID_SIZE, "a topic id has 16 bytes"
        if metadata:
            return OffsetCommit(
                group_id=self._group_id,
                topic="",
                partition=0,
                offset=offset,
                leader_epoch=leader_epoch,
                metadata=metadata,
                commit_timestamp_ms=commit_timestamp_ms,
                topic_id=topic_id,
            ).value()

        # The order is that of `BARE` and `WITH_TOPIC_ID`. The 1 before the timestamp is the empty metadata.
        if topic_id == NO_TOPIC_ID:
            return self.BARE.pack(4, offset, leader_epoch, 1, commit_timestamp_ms, 0)
        return self.WITH_TOPIC_ID.pack(4, offset, leader_epoch, 1, commit_timestamp_ms, 1, 0, UUID_SIZE, topic_id)


# Transactions


class TransactionKey(InternalRecord):
    """The key of a transactional id."""

    transactional_id: String


class TransactionOffset(Struct):
    """An offset that a group commits with a transaction."""

    group_id: String
    topic: String
    partition: Int32
    offset: Int64
    leader_epoch: Int32
    metadata: String


class TransactionLog(TransactionKey):
    """The state of a transactional id; `partitions` by topic name, None as Kafka writes it for none.

    States: 0 empty, 1 ongoing, 2 prepare commit, 3 prepare abort, 4 complete commit, 5 complete abort, 6 dead,
    7 prepare epoch fence.

    The tags from 100 on are ours, and Kafka ignores them: where the transaction begins in each of the partitions, in
    their order; its groups and their offsets, which Kafka writes elsewhere; whether its producer received the current
    epoch in exchange for the previous one; the start of a transaction that has ended, for which `start_timestamp_ms`
    is -1 here.
    """

    LOG_ID = TRANSACTION_STATE
    KIND = 0
    NEWEST = 1
    FLEXIBLE = 1
    producer_id: Int64
    previous_producer_id: Int64 = field("1+", tag=0, default=NO_PRODUCER)
    next_producer_id: Int64 = field("1+", tag=1, default=NO_PRODUCER)
    producer_epoch: Int16
    next_producer_epoch: Int16 = field("1+", tag=3, default=NO_EPOCH)
    transaction_timeout_ms: Int32
    status: Int8
    partitions: Mapping[String, Sequence[Int32]] | None = None
    last_update_timestamp_ms: Int64
    start_timestamp_ms: Int64
    client_transaction_version: Int16 = field("1+", tag=2, default=0)
    begins: Sequence[Int64] = field("1+", tag=100, default=())
    groups: Sequence[String] = field("1+", tag=101, default=())
    offsets: Sequence[TransactionOffset] = field("1+", tag=102, default=())
    is_renewed: Boolean = field("1+", tag=103, default=False)
    ended_start_timestamp_ms: Int64 = field("1+", tag=104, default=NO_TIMESTAMP)


# Share groups: the state of their partitions (KIP-932)


class StateBatch(Struct):
    """Records `first_offset` to `last_offset` (both included), with their delivery count.

    Delivery states: 0 available, 2 acknowledged, 4 archived.
    """

    first_offset: Int64
    last_offset: Int64
    delivery_state: Int8
    delivery_count: Int16


class ShareSnapshot(ShareStateKey):
    """A share group's complete state in a partition; a `delivery_complete_count` of -1 means unknown."""

    LOG_ID = SHARE_GROUP_STATE
    KIND = 0
    snapshot_epoch: Int32
    state_epoch: Int32 = 0
    leader_epoch: Int32 = 0
    start_offset: Int64
    delivery_complete_count: Int32 = field(tag=0, default=-1)
    create_timestamp_ms: Int64
    write_timestamp_ms: Int64
    state_batches: Sequence[StateBatch] = ()


LEGACY_OFFSET_COMMIT: Final = 0
"""The kind of offset commits from before Kafka 0.9.0, whose keys and values read as those of version 0 do."""

KINDS: Final[tuple[type[InternalRecord], ...]] = (
    OffsetCommit,
    *group_records.KINDS,
    TransactionLog,
    ShareSnapshot,
)

RECORDS: Final[Mapping[tuple[int, int], type[InternalRecord]]] = {
    (CONSUMER_OFFSETS, LEGACY_OFFSET_COMMIT): OffsetCommit,
    **{(kind.LOG_ID, kind.KIND): kind for kind in KINDS},
}
"""The record classes, by log id and key prefix."""
