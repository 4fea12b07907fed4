"""The records of the internal logs, byte for byte as Apache Kafka 4.3 writes them.

`golden/kafka-4.3.0.txt` was printed by Kafka's own classes (`Golden.java` beside it): name, version, key and
value of each record in `CASES`.
"""

import random
import struct
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kafkalite.errors import ConfigError, CorruptRecordError, InvalidGroupIdError
from kafkalite.formats.codec import group_records as groups
from kafkalite.formats.codec.encoder import MAX_STRING_SIZE
from kafkalite.formats.codec.fields import Struct, fields_of
from kafkalite.formats.codec.group_records import (
    ClassicMember,
    ClassicMemberMetadata,
    ClassicProtocol,
    ConsumerGroupCurrentMemberAssignment,
    ConsumerGroupMemberMetadata,
    ConsumerGroupMetadata,
    ConsumerGroupTargetAssignmentMember,
    GroupMetadata,
    PartitionRacks,
    TopicMetadata,
    TopicName,
    TopicPartitions,
)
from kafkalite.formats.codec.internal_records import (
    KINDS,
    MAX_GROUP_ID_SIZE,
    MAX_KEY_SIZE,
    MAX_MEMBER_ID_SIZE,
    NO_TOPIC_ID,
    RECORDS,
    OffsetCommit,
    OffsetCommits,
    ShareSnapshot,
    StateBatch,
    TransactionLog,
    Unknown,
    check_group_id,
    decode,
    group_prefix,
)
from kafkalite.formats.codec.record import CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE, InternalRecord
from tests.kit.messages import random_fields
from tests.kit.table import for_each

GOLDEN = Path(__file__).parent / "golden" / "kafka-4.3.0.txt"
ONE = bytes(range(1, 17))
TWO = b"\xff" * 8 + struct.pack(">q", 2)
NOON = 1_357_041_600_000
GROUP = "größe"
MEMBER = "member-1"
INDEX_KEY_LIMIT = 511


def replace[S: Struct](struct: S, **changes: Any) -> S:
    return type(struct)(**{**vars(struct), **changes})


OFFSET = OffsetCommit(group_id=GROUP, topic="orders", partition=3, offset=42, commit_timestamp_ms=NOON)
CLASSIC = GroupMetadata(
    group_id=GROUP,
    protocol_type="consumer",
    generation=5,
    protocol="range",
    leader=MEMBER,
    members=(
        ClassicMember(
            member_id=MEMBER,
            group_instance_id=None,
            client_id="c",
            client_host="/127.0.0.1",
            rebalance_timeout_ms=-1,
            session_timeout_ms=45_000,
            subscription=b"\x01\x02\x03",
            assignment=b"",
        ),
    ),
)
JOINED = ConsumerGroupMemberMetadata(
    group_id=GROUP,
    member_id=MEMBER,
    instance_id="i",
    rack_id="r",
    client_id="c",
    client_host="/127.0.0.1",
    subscribed_topic_names=("orders", "pages"),
    subscribed_topic_regex="a|b",
    rebalance_timeout_ms=300_000,
    server_assignor="uniform",
)
CURRENT = ConsumerGroupCurrentMemberAssignment(
    group_id=GROUP,
    member_id=MEMBER,
    member_epoch=9,
    previous_member_epoch=8,
    state=1,
    assigned_partitions={ONE: (0, 1)},
    partitions_pending_revocation={TWO: (4,)},
)
ONGOING = TransactionLog(
    transactional_id="payments-1",
    producer_id=7,
    producer_epoch=2,
    transaction_timeout_ms=60_000,
    status=1,
    partitions={"orders": (0, 3), "pages": (1,)},
    last_update_timestamp_ms=NOON,
    start_timestamp_ms=-1,
)

CASES: dict[str, InternalRecord] = {
    "offset_bare": OFFSET,
    "offset_full": replace(OFFSET, offset=2**63 - 1, leader_epoch=7, metadata="é" * 100, topic_id=ONE),
    "offset_topic_id": replace(OFFSET, topic_id=ONE, leader_epoch=0),
    "offset_metadata": replace(OFFSET, metadata="m"),
    "offset_expires": replace(OFFSET, expire_timestamp_ms=NOON + 1),
    "offset_legacy": OFFSET,
    "classic_empty": GroupMetadata(group_id=GROUP, protocol_type="", generation=0),
    "classic_full": CLASSIC,
    "classic_newest": replace(
        CLASSIC,
        current_state_timestamp_ms=NOON,
        members=(replace(CLASSIC.members[0], group_instance_id="i", rebalance_timeout_ms=300_000),),
    ),
    "group": ConsumerGroupMetadata(group_id=GROUP, epoch=9),
    "group_hash": ConsumerGroupMetadata(group_id=GROUP, epoch=9, metadata_hash=-3),
    "group_later": ConsumerGroupMetadata(group_id=GROUP, epoch=9, metadata_hash=-3),
    "group_topics": groups.ConsumerGroupPartitionMetadata(
        group_id=GROUP,
        topics=(
            TopicMetadata(
                topic_id=ONE,
                topic="orders",
                partition_count=2,
                partition_racks=(PartitionRacks(partition=1, racks=("a", "b")),),
            ),
            TopicMetadata(topic_id=TWO, topic="pages", partition_count=1),
        ),
    ),
    "member_bare": ConsumerGroupMemberMetadata(group_id=GROUP, member_id=MEMBER),
    "member_full": JOINED,
    "member_classic": replace(
        JOINED,
        classic_member_metadata=ClassicMemberMetadata(
            session_timeout_ms=45_000, supported_protocols=(ClassicProtocol(name="range", metadata=b"\x09\x08"),)
        ),
    ),
    "target": groups.ConsumerGroupTargetAssignmentMetadata(group_id=GROUP, assignment_epoch=9),
    "target_time": groups.ConsumerGroupTargetAssignmentMetadata(
        group_id=GROUP, assignment_epoch=9, assignment_timestamp_ms=NOON
    ),
    "target_member": ConsumerGroupTargetAssignmentMember(
        group_id=GROUP, member_id=MEMBER, topic_partitions={ONE: (0, 2, 2**31 - 1), TWO: ()}
    ),
    "current_bare": ConsumerGroupCurrentMemberAssignment(
        group_id=GROUP,
        member_id=MEMBER,
        member_epoch=0,
        previous_member_epoch=0,
        state=0,
        assigned_partitions={},
        partitions_pending_revocation={},
    ),
    "current_full": CURRENT,
    "current_epochs": CURRENT,
    "share_member": groups.ShareGroupMemberMetadata(
        group_id=GROUP,
        member_id=MEMBER,
        rack_id=None,
        client_id="c",
        client_host="h",
        subscribed_topic_names=("orders",),
    ),
    "share_group": groups.ShareGroupMetadata(group_id=GROUP, epoch=3, metadata_hash=5),
    "share_state_partitions": groups.ShareGroupStatePartitionMetadata(
        group_id=GROUP,
        initializing_topics=(TopicPartitions(topic_id=ONE, topic="orders", partitions=(0, 1)),),
        initialized_topics=(),
        deleting_topics=(TopicName(topic_id=TWO, topic="pages"),),
    ),
    "share_snapshot_bare": ShareSnapshot(
        group_id=GROUP,
        topic_id=ONE,
        partition=1,
        snapshot_epoch=0,
        state_epoch=0,
        leader_epoch=0,
        start_offset=0,
        create_timestamp_ms=0,
        write_timestamp_ms=0,
    ),
    "share_snapshot": ShareSnapshot(
        group_id=GROUP,
        topic_id=ONE,
        partition=1,
        snapshot_epoch=1,
        state_epoch=2,
        leader_epoch=3,
        start_offset=2**40,
        create_timestamp_ms=NOON,
        write_timestamp_ms=NOON + 1,
        state_batches=(
            StateBatch(first_offset=10, last_offset=19, delivery_state=0, delivery_count=2),
            StateBatch(first_offset=20, last_offset=20, delivery_state=4, delivery_count=5),
        ),
        delivery_complete_count=6,
    ),
    "transaction_empty": replace(ONGOING, status=0, partitions=None),
    "transaction_ongoing": ONGOING,
    "transaction_full": replace(
        ONGOING,
        previous_producer_id=5,
        next_producer_id=9,
        next_producer_epoch=0,
        client_transaction_version=2,
    ),
}

SAYS_MORE = {"group_later", "current_epochs"}
"""Kafka's bytes have tagged fields there that are passed over."""
OLD_KEY = {"offset_legacy"}
KINDS_OF_OFFSETS = {b"\0\0", b"\0\1"}


UNUSED_KINDS = ("regex", "share_target", "share_target_member", "share_current", "share_update")
"""Records that only Kafka writes."""


def golden(*, unused: bool = False) -> Iterator[tuple[str, int, bytes, bytes]]:
    for line in GOLDEN.read_text().splitlines():
        name, version, key, value = line.split()
        if (name in UNUSED_KINDS) == unused:
            yield name, int(version), bytes.fromhex(key), bytes.fromhex(value)


every_golden = for_each(golden())


def test_kinds_that_only_kafka_writes_are_kept_as_they_are() -> None:
    for name, _, key, value in golden(unused=True):
        log_id = ShareSnapshot.LOG_ID if name == "share_update" else CONSUMER_OFFSETS
        assert decode(log_id, key, value) == Unknown(log_id, key, value)


every_stored = for_each((name, key, value) for name, _, key, value in golden())
every_kind = for_each(KINDS)


# As Kafka writes them


def test_kafka_fixtures_cover_every_record_kind() -> None:
    assert {name for name, *_ in golden()} == set(CASES)
    assert {type(record) for record in CASES.values()} == set(KINDS)


@every_golden
def test_kafkas_bytes_are_read(name: str, version: int, key: bytes, value: bytes) -> None:
    assert decode(CASES[name].LOG_ID, key, value) == CASES[name]
    assert version <= CASES[name].NEWEST


@every_golden
def test_the_same_records_give_kafkas_bytes(name: str, version: int, key: bytes, value: bytes) -> None:
    record = CASES[name]
    if name not in OLD_KEY:
        assert record.key().hex() == key.hex()
    if name not in SAYS_MORE:
        assert record.value(version).hex() == value.hex()


def test_a_value_is_written_in_the_newest_version() -> None:
    newest = {name: value for name, version, _, value in golden() if version == CASES[name].NEWEST}
    for name in newest.keys() - SAYS_MORE:
        assert CASES[name].value().hex() == newest[name].hex(), name


def test_offset_with_an_expiry_uses_the_legacy_version() -> None:
    record = replace(OFFSET, expire_timestamp_ms=NOON + 1, leader_epoch=3, topic_id=ONE, metadata="m")
    assert record.value()[:2] == b"\x00\x01"
    assert decode(CONSUMER_OFFSETS, record.key(), record.value()) == replace(
        record, leader_epoch=-1, topic_id=bytes(16)
    )


@every_kind
def test_field_tags_are_unique(kind: type[InternalRecord]) -> None:
    tags = [field.tag for field in fields_of(kind) if field.tag is not None]
    assert len(set(tags)) == len(tags)


def test_no_two_kinds_share_a_number() -> None:
    assert len(RECORDS) == len(KINDS) + 1
    assert {log_id for log_id, _ in RECORDS} == {CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE} == {1, 2, 3}


# There and back


def record_of(kind: type[InternalRecord], seed: int) -> Any:
    """Any record of this kind."""
    rng = random.Random(seed)
    return kind(**random_fields(rng, kind.key_table(), 0), **random_fields(rng, kind, kind.NEWEST))


@given(st.sampled_from(KINDS), st.integers(0, 99))
def test_round_trip(kind: type[InternalRecord], seed: int) -> None:
    record = record_of(kind, seed)
    assert decode(record.LOG_ID, record.key(), record.value()) == record


@given(st.integers(0, 99))
def test_fast_commit_encoder_matches_the_schema(seed: int) -> None:
    record = record_of(OffsetCommit, seed)
    encoder = OffsetCommits(record.group_id)
    for _ in range(2):
        assert encoder.key(record.topic, record.partition) == record.key()
    assert record.value() == encoder.value(
        record.offset, record.commit_timestamp_ms, record.metadata, record.leader_epoch, record.topic_id
    )


def test_the_fast_encoder_of_commits_writes_an_offset_of_a_topic_without_an_id() -> None:
    encoder = OffsetCommits(GROUP)
    assert encoder.value(42, NOON) == OFFSET.value()
    assert encoder.value(42, NOON, "m") == CASES["offset_metadata"].value()


@given(st.integers(0, 99))
def test_the_offset_of_a_commit_is_read_as_the_schema_reads_it(seed: int) -> None:
    record = record_of(OffsetCommit, seed)
    for commit in (record, replace(record, metadata=""), replace(record, metadata="", topic_id=NO_TOPIC_ID)):
        fields = OffsetCommits(commit.group_id).offset(commit.key(), commit.value())
        assert fields == (commit.offset, commit.topic_id, commit.commit_timestamp_ms, commit.metadata)


def test_the_offset_of_a_commit_of_another_version() -> None:
    commits = OffsetCommits(GROUP)
    key = OFFSET.key()
    assert commits.offset(key, OFFSET.value(0)) == (
        OFFSET.offset,
        NO_TOPIC_ID,
        OFFSET.commit_timestamp_ms,
        OFFSET.metadata,
    )
    assert commits.offset(key, b"\0\x05" + OFFSET.value()[2:]) is None


# What is not known


@pytest.mark.parametrize("log_id", [CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE])
@pytest.mark.parametrize("kind", [-1, 9, 17, 23, 32_767])
def test_unknown_kind_is_preserved(log_id: int, kind: int) -> None:
    key = struct.pack(">h", kind) + b"whatever"
    value = b""
    assert decode(log_id, key, value) == Unknown(log_id, key, value)


@for_each((kind, version) for kind in KINDS for version in (-1, 5, 32_767))
def test_unknown_version_is_preserved(kind: type[InternalRecord], version: int) -> None:
    record = next(record for record in CASES.values() if type(record) is kind)
    value = struct.pack(">h", version) + b"whatever"
    assert decode(kind.LOG_ID, record.key(), value) == Unknown(kind.LOG_ID, record.key(), value)


def test_unknown_tagged_fields_are_skipped() -> None:
    by_name = {name: (key, value) for name, _, key, value in golden()}
    assert by_name["group_later"][1] != by_name["group_hash"][1]
    assert decode(CONSUMER_OFFSETS, *by_name["group_later"]) == decode(CONSUMER_OFFSETS, *by_name["group_hash"])


def test_the_first_version_of_a_transaction_has_no_tagged_fields() -> None:
    written = CASES["transaction_full"].value(0)
    assert decode(TRANSACTION_STATE, ONGOING.key(), written) == ONGOING


# What is damaged


def answers(log_id: int, key: bytes, value: bytes) -> InternalRecord | Unknown | None:
    """What `decode` makes of it, None for a `CorruptRecordError`; any other error is the test's failure."""
    try:
        return decode(log_id, key, value)
    except CorruptRecordError:
        return None


@every_stored
def test_truncated_record_or_trailing_bytes_are_corrupt(name: str, key: bytes, value: bytes) -> None:
    log_id = CASES[name].LOG_ID
    assert [cut for cut in range(len(key)) if answers(log_id, key[:cut], value) is not None] == []
    assert [cut for cut in range(len(value)) if answers(log_id, key, value[:cut]) is not None] == []
    assert answers(log_id, key + b"\0", value) is None
    assert answers(log_id, key, value + b"\0") is None


@every_stored
def test_a_flipped_bit_gives_another_record_or_is_corrupt(name: str, key: bytes, value: bytes) -> None:
    log_id = CASES[name].LOG_ID
    for bit in range(8 * len(value)):
        answers(log_id, key, flipped(value, bit))
    for bit in range(8 * len(key)):
        is_same = answers(log_id, flipped(key, bit), value) == CASES[name]
        assert not is_same or flipped(key, bit)[:2] in KINDS_OF_OFFSETS


def flipped(raw: bytes, bit: int) -> bytes:
    bad = bytearray(raw)
    bad[bit // 8] ^= 1 << bit % 8
    return bytes(bad)


def test_arbitrary_bytes_raise_only_corrupt_record_error() -> None:
    rng = random.Random(5)
    refused = 0
    for name, version, key, _ in golden():
        for size in [0, 1, 3, 10, 40, 200]:
            value = struct.pack(">h", version) + rng.randbytes(size)
            refused += answers(CASES[name].LOG_ID, key, value) is None
            answers(CASES[name].LOG_ID, key[:2] + rng.randbytes(size), value)
    assert refused > 200


@given(
    st.sampled_from(sorted(RECORDS)), st.binary(max_size=60), st.integers(0, 4), st.binary(max_size=100), st.booleans()
)
def test_random_bytes_are_a_record_unknown_or_corrupt(
    which: tuple[int, int], key: bytes, version: int, value: bytes, is_cut: bool
) -> None:
    log_id, kind = which
    bad = b"" if is_cut else struct.pack(">h", version)
    decoded = answers(log_id, struct.pack(">h", kind) + key, bad + value)
    if isinstance(decoded, InternalRecord) and kind > 0:
        assert decoded.key() == struct.pack(">h", kind) + key


COUNTS = {
    "members of a classic group, fixed": (CLASSIC, "0000 0000 00000005 0000 0000 7fffffff"),
    "negative members": (CLASSIC, "0000 0000 00000005 0000 0000 fffffffe"),
    "null for members": (CLASSIC, "0000 0000 00000005 0000 0000 ffffffff"),
    "topics, flexible": (CURRENT, "0000 00000009 00000008 01 ffffffff0f 00"),
    "null for topics": (CURRENT, "0000 00000009 00000008 01 00 01 00"),
    "a varint without end": (CURRENT, "0000 00000009 00000008 01 ffffffffffff 00"),
    "partitions": (CURRENT, "0000 00000009 00000008 01 02" + ONE.hex() + "ffffffff0f"),
    "more partitions than a quarter of the bytes": (CURRENT, "0000 00000009 00000008 01 02" + ONE.hex() + "05 000000"),
    "tagged fields": (ConsumerGroupMetadata(group_id=GROUP, epoch=9), "0000 00000009 ffffffff0f"),
    "the size of a tagged field": (ConsumerGroupMetadata(group_id=GROUP, epoch=9), "0000 00000009 01 05 ffffffff0f 00"),
    "a tagged field of another size than its type": (
        ConsumerGroupMetadata(group_id=GROUP, epoch=9),
        "0000 00000009 01 00 02 0000",
    ),
    "a tagged field with bytes left over": (
        ConsumerGroupMetadata(group_id=GROUP, epoch=9),
        "0000 00000009 01 00 09 000000000000000000",
    ),
    "a string": (OFFSET, "0004 000000000000002a ffffffff ffffffff0f 00"),
    "null for a string": (OFFSET, "0000 000000000000002a ffff 0000013bf5fb8600"),
    "a string that is not UTF-8": (OFFSET, "0000 000000000000002a 0001 ff 0000013bf5fb8600"),
}


@pytest.mark.parametrize("what", COUNTS)
def test_oversized_length_is_corrupt_and_allocates_nothing(what: str) -> None:
    record, value = COUNTS[what]
    tracemalloc.start()
    try:
        with pytest.raises(CorruptRecordError):
            decode(record.LOG_ID, record.key(), bytes.fromhex(value))
        assert tracemalloc.get_traced_memory()[1] < 2**20
    finally:
        tracemalloc.stop()


def test_a_string_longer_than_kafka_reads_is_corrupt() -> None:
    head = bytes.fromhex("0004 000000000000002a ffffffff")
    for size, length in [(MAX_STRING_SIZE, "808002"), (MAX_STRING_SIZE + 1, "818002")]:
        value = head + bytes.fromhex(length) + b"m" * size + bytes.fromhex("0000013bf5fb8600 00")
        decoded = answers(CONSUMER_OFFSETS, OFFSET.key(), value)
        assert decoded == (replace(OFFSET, metadata="m" * size) if size == MAX_STRING_SIZE else None)


def test_a_topic_that_comes_twice_in_an_assignment_is_corrupt() -> None:
    once = ConsumerGroupTargetAssignmentMember(group_id=GROUP, member_id=MEMBER, topic_partitions={ONE: (7,)}).value()
    entry = once[3:-1]
    twice = once[:2] + b"\x03" + entry + entry + b"\0"
    with pytest.raises(CorruptRecordError, match="twice"):
        decode(CONSUMER_OFFSETS, CURRENT.key()[:1] + b"\x07" + CURRENT.key()[2:], twice)


def test_the_error_names_the_record_and_its_bytes() -> None:
    with pytest.raises(CorruptRecordError) as caught:
        decode(CONSUMER_OFFSETS, CURRENT.key(), b"\x00\x00\x00\x2a")
    for part in ("ConsumerGroupCurrentMemberAssignment", "__consumer_offsets", CURRENT.key().hex(), "0000002a"):
        assert part in str(caught.value)
    with pytest.raises(CorruptRecordError, match="record of __share_group_state"):
        decode(SHARE_GROUP_STATE, b"\x00", b"")


# What cannot be written


@pytest.mark.parametrize("text", ["x" * (MAX_STRING_SIZE + 1), "é" * (MAX_STRING_SIZE // 2 + 1), "\ud800"])
def test_unencodable_string_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError):
        replace(OFFSET, metadata=text).value()
    with pytest.raises(ConfigError):
        OffsetCommits(GROUP).value(42, NOON, text)
    with pytest.raises(ConfigError):
        OffsetCommits(GROUP).key(text, 0)
    with pytest.raises(ConfigError):
        ConsumerGroupMemberMetadata(group_id=GROUP, member_id=text).key()


@pytest.mark.parametrize(
    "record",
    [
        replace(OFFSET, offset=2**63),
        replace(OFFSET, partition=-(2**31) - 1),
        replace(OFFSET, topic_id=bytes(15)),
        replace(CURRENT, assigned_partitions={ONE + b"x": (0,)}),
        replace(CURRENT, assigned_partitions={ONE: (2**31,)}),
        replace(CLASSIC, protocol_type=None),  # type: ignore[arg-type]
    ],
)
def test_out_of_range_value_is_a_programming_error(record: InternalRecord) -> None:
    with pytest.raises(AssertionError):
        _ = record.key() + record.value()


def test_the_fast_encoder_takes_no_topic_id_of_another_size() -> None:
    for metadata in ("", "m"):
        with pytest.raises(AssertionError):
            OffsetCommits(GROUP).value(42, NOON, metadata, topic_id=ONE + b"x")


def test_the_longest_text_is_written_and_read() -> None:
    record = replace(OFFSET, metadata="x" * MAX_STRING_SIZE)
    assert decode(CONSUMER_OFFSETS, record.key(), record.value()) == record


# Keys of one group


def test_a_prefix_holds_the_keys_of_its_kind_and_group_and_no_others() -> None:
    records: list[InternalRecord] = []
    for group in ("a", "ab", "", "ä"):
        records += [
            ConsumerGroupMetadata(group_id=group, epoch=1),
            ConsumerGroupMemberMetadata(group_id=group, member_id="m"),
            ConsumerGroupMemberMetadata(group_id=group, member_id="a"),
            OffsetCommit(group_id=group, topic="b", partition=0, offset=1, commit_timestamp_ms=NOON),
        ]
    for target in records:
        prefix = group_prefix(type(target), target.group_id)  # type: ignore[attr-defined]
        for record in records:
            is_of_it = type(record) is type(target) and record.group_id == target.group_id  # type: ignore[attr-defined]
            assert record.key().startswith(prefix) is is_of_it


def test_the_longest_keys_fit_the_index() -> None:
    group = "g" * MAX_GROUP_ID_SIZE
    check_group_id(group)
    longest: list[InternalRecord] = [
        OffsetCommit(group_id=group, topic="t" * 249, partition=2**31 - 1, offset=0, commit_timestamp_ms=NOON),
        ConsumerGroupMemberMetadata(group_id=group, member_id="m" * MAX_MEMBER_ID_SIZE),
        ShareSnapshot(
            group_id=group,
            topic_id=ONE,
            partition=0,
            snapshot_epoch=0,
            start_offset=0,
            create_timestamp_ms=0,
            write_timestamp_ms=0,
        ),
    ]
    assert max(len(record.key()) for record in longest) == MAX_KEY_SIZE
    assert len(b"\x08" + bytes([CONSUMER_OFFSETS])) + MAX_KEY_SIZE == INDEX_KEY_LIMIT


@pytest.mark.parametrize("name", ["g", "größe", " ", "a.b/c:d", "g" * 249, "ö" * 124])
def test_a_group_may_have_any_name_that_is_short_enough(name: str) -> None:
    check_group_id(name)


@pytest.mark.parametrize("name", ["", "g" * 250, "ö" * 125, "a\0b", "\0", "\ud800"])
def test_invalid_group_id_is_rejected(name: str) -> None:
    with pytest.raises(InvalidGroupIdError, match="choose") as caught:
        check_group_id(name)
    assert isinstance(caught.value, ConfigError)
