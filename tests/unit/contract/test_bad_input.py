"""An invalid argument raises the same error on every backend, and changes nothing."""

import re
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

import pytest

import kafkalite
from kafkalite import Acl, GroupMetadata, TopicPartition
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    FencedMemberError,
    GroupNotFoundError,
    InvalidGroupIdError,
    InvalidPartitionsError,
    InvalidRecordError,
    InvalidTopicError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
    SerializationError,
    StorePermissionError,
    TopicSettingsError,
    UnknownPartitionError,
    UnknownTopicError,
)
from tests.kit.awaiting import started
from tests.kit.table import check_each
from tests.unit.contract.kit import contents, over

FIRST = TopicPartition("t", 0)
Case = tuple[str, type[Exception]]
"""A call as Python source, and its error."""

STORE: list[Case] = [
    ("store.topic('a b')", InvalidTopicError),
    ("store.topic('__consumer_offsets')", InvalidTopicError),
    ("store.topic('new', partitions=0)", InvalidPartitionsError),
    ("store.topic('new', retention_ms='soon')", ConfigError),
    ("store.topic('new', min_compaction_lag_ms=2, max_compaction_lag_ms=1)", ConfigError),
    ("store.topic('new', create=False)", UnknownTopicError),
    ("store.topic('t', partitions=5)", TopicSettingsError),
    ("store.topic('t', retention_ms=7)", TopicSettingsError),
    ("store.delete_topic('new')", UnknownTopicError),
    ("store.delete_topic(7)", InvalidTopicError),
    ("store.read('t')", ConfigError),
    ("store.read([7])", ConfigError),
    ("store.read([foreign])", ConfigError),
    ("store.read(['new'])", UnknownTopicError),
    ("store.producer(linger_ms=-1)", ConfigError),
    ("store.producer(transactional_id='')", ConfigError),
    ("store.transaction('g')", ConfigError),
    ("store.admin.groups('')", InvalidGroupIdError),
    ("store.admin.groups('nobody')", GroupNotFoundError),
    ("store.admin.delete_group('nobody')", GroupNotFoundError),
    ("store.admin.group_settings('')", InvalidGroupIdError),
    ("store.admin.alter_group('', share_auto_offset_reset='latest')", InvalidGroupIdError),
    ("store.admin.alter_group('g')", ConfigError),
    ("store.admin.alter_group('g', share_auto_offset_reset='newest')", ConfigError),
    ("store.admin.alter_group('g', auto_offset_reset=None)", ConfigError),
    ("store.admin.alter_group('g', share_isolation_level=None, config={'share.isolation.level': None})", ConfigError),
    ("store.admin.alter_offsets('', {FIRST: 0})", InvalidGroupIdError),
    ("store.admin.alter_offsets('h', {0: 1})", ConfigError),
    ("store.admin.alter_offsets('h', [1])", ConfigError),
    ("store.admin.alter_offsets('h', {FIRST: -1})", OffsetOutOfRangeError),
    ("store.admin.alter_offsets('h', {FIRST: 99})", OffsetOutOfRangeError),
    ("store.admin.alter_offsets('h', {FIRST: '1'})", OffsetOutOfRangeError),
    ("store.admin.alter_offsets('h', {TopicPartition('t', 9): 0})", UnknownPartitionError),
    ("store.admin.alter_offsets('h', {TopicPartition('new', 0): 0})", UnknownTopicError),
    ("store.consumer_group('', 't')", InvalidGroupIdError),
    ("store.consumer_group('h', [])", ConfigError),
    ("store.consumer_group('h', 7)", ConfigError),
    ("store.consumer_group('h', 'a b')", InvalidTopicError),
    ("store.consumer_group('h', 't', on_assigned=7)", ConfigError),
    ("store.consumer_group('h', 't', partition_assignment_strategy='fair')", ConfigError),
    ("store.consumer_group('h', 'new').join()", UnknownTopicError),
    ("store.consumer_group('h', 't', dead_letter='t').join()", ConfigError),
    ("store.consumer_group('h', 't', dead_letter='new').join()", UnknownTopicError),
    ("store.consumer_group('h', 't').poll()", ClosedError),
    ("store.admin.add_user('a b\\n', 'secret')", ConfigError),
    ("store.admin.add_user('alice', '')", ConfigError),
    ("store.admin.delete_user('nobody')", ConfigError),
    ("store.admin.add_acls(Acl('alice', 'READ', 'TOPIC', 't'))", ConfigError),
    ("store.admin.add_acls('User:alice')", ConfigError),
    ("store.admin.delete_acls(Acl('User:alice', 'FLY', 'TOPIC', 't'))", ConfigError),
    ("store.alter()", ConfigError),
    ("store.alter(durability='always')", ConfigError),
    ("store.flush(timeout='1')", ConfigError),
]
TOPIC: list[Case] = [
    ("topic.alter()", ConfigError),
    ("topic.alter(partitions='3')", InvalidPartitionsError),
    ("topic.alter(partitions=2)", InvalidPartitionsError),
    ("topic.alter(partitions=3, retention=1)", ConfigError),
    ("topic.alter(partitions=3, min_compaction_lag_ms=2, max_compaction_lag_ms=1)", ConfigError),
    ("topic.delete_records({0: -1})", OffsetOutOfRangeError),
    ("topic.delete_records({0: 1, 1: 99})", OffsetOutOfRangeError),
    ("topic.delete_records({0: True})", OffsetOutOfRangeError),
    ("topic.delete_records({9: 0})", UnknownPartitionError),
    ("topic.delete_records(1)", ConfigError),
    ("topic.append('text')", SerializationError),
    ("topic.append(b'x', key=7)", SerializationError),
    ("topic.append(b'x', partition=2)", UnknownPartitionError),
    ("topic.append(b'x', partition=-1)", UnknownPartitionError),
    ("topic.append(b'x', headers={'h': 7})", SerializationError),
    ("topic.append(b'x', timestamp_ms=-1)", ConfigError),
    ("topic.append(b'x', timestamp_ms=1.5)", ConfigError),
    ("topic.append(b'x' * 2_000_000)", RecordTooLargeError),
    ("topic.append(b'x', expected_end_offset=-1, partition=0)", ConfigError),
    ("topic.append(b'x', expected_end_offset=0)", ConfigError),
    ("topic.append(b'x', expected_key_offset=0)", ConfigError),
    ("topic.append(b'x', key=b'k', expected_key_offset=-2)", ConfigError),
    ("topic.append_many([b'x', 'text'])", SerializationError),
    ("topic.append_many([b'x', b'y'], keys=[b'k'])", ConfigError),
    ("topic.append_many([b'x', b'y'], keys=[b'k', b'l'], expected_key_offset=-1)", ConfigError),
    ("compacted.append(b'x')", InvalidRecordError),
    ("topic.get(None)", ConfigError),
    ("topic.delete_key(None)", ConfigError),
    ("topic.cancel('')", ConfigError),
    ("topic.get(b'k', partition=9)", UnknownPartitionError),
    ("topic.read(9)", UnknownPartitionError),
    ("topic.read(start=0)", ConfigError),
    ("topic.read(0, start=-1)", ConfigError),
    ("topic.read(0, start=99)", OffsetOutOfRangeError),
    ("topic.read(start='first')", ConfigError),
    ("topic.read(start=naive)", ConfigError),
    ("topic.read(until={9: 0})", UnknownPartitionError),
    ("topic.batches(until=None, timeout=-1)", ConfigError),
    ("topic.tail(-1)", ConfigError),
    ("topic.tail(True)", ConfigError),
    ("topic.end_offsets(isolation_level='dirty')", ConfigError),
]
SENDING: list[Case] = [
    ("sender.send('new', b'x')", UnknownTopicError),
    ("sender.send(7, b'x')", ConfigError),
    ("sender.send(foreign, b'x')", ConfigError),
    ("sender.send(topic, 'text')", SerializationError),
    ("sender.send(topic, b'x', partition=2)", UnknownPartitionError),
    ("sender.send(topic, b'x', timestamp_ms=-1)", ConfigError),
    ("sender.send(topic, b'x' * 2_000_000)", RecordTooLargeError),
    ("sender.send(compacted, b'x')", InvalidRecordError),
    ("sender.send_many(topic, [b'x'], keys=[b'k', b'l'])", ConfigError),
    ("sender.send_many(topic, [b'x'], partition=2)", UnknownPartitionError),
]
TRANSACTION: list[Case] = [
    ("sender.get(topic, None)", ConfigError),
    ("sender.send_offsets({FIRST: -1}, GroupMetadata('h'))", ConfigError),
    ("sender.send_offsets({FIRST: 1}, 'h')", ConfigError),
    ("sender.send_offsets({FIRST: 1}, GroupMetadata(''))", InvalidGroupIdError),
    ("sender.send_offsets({FIRST: 1}, GroupMetadata('h'), metadata={FIRST: 7})", ConfigError),
    ("sender.send_offsets({TopicPartition('t', 9): 1}, GroupMetadata('h'))", UnknownPartitionError),
    ("sender.send_offsets({TopicPartition('new', 0): 1}, GroupMetadata('h'))", UnknownTopicError),
    ("sender.commit(timeout=-1)", ConfigError),
]
GROUP: list[Case] = [
    ("group.commit({FIRST: -5})", ConfigError),
    ("group.commit({FIRST: 1.0})", ConfigError),
    ("group.commit({0: 1})", ConfigError),
    ("group.commit({FIRST: 1}, metadata={FIRST: b'bytes'})", ConfigError),
    ("group.commit({TopicPartition('compacted', 0): 0})", FencedMemberError),
    ("group.seek(FIRST, 99)", OffsetOutOfRangeError),
    ("group.seek(FIRST, 'first')", OffsetOutOfRangeError),
    ("group.seek(0, 0)", ConfigError),
    ("group.pause([0])", ConfigError),
    ("group.poll(max_records=0)", ConfigError),
    ("group.poll(timeout='1')", ConfigError),
    ("group.records(until='never')", ConfigError),
    ("group.records(max_records=-1)", ConfigError),
    ("group.batches(timeout=float('nan'))", ConfigError),
]
WRITES = [
    "store.delete_topic('t')",
    "store.producer()",
    "store.transaction()",
    "store.consumer_group('g', 't')",
    "store.admin.alter_offsets('g', {FIRST: 0})",
    "store.admin.delete_group('g')",
    "store.admin.add_user('alice', 'secret')",
    "store.admin.clear_acls()",
    "topic.append(b'x')",
    "topic.append_many([b'x'])",
    "topic.alter(retention_ms=1)",
    "topic.delete_records({0: 1})",
    "store.admin.alter_group('g', share_isolation_level=None)",
]
READS = [
    "store.topics()",
    "store.admin.groups()",
    "topic.read()",
    "topic.end_offsets()",
    "topic.settings",
    "topic.tail()",
]


@pytest.fixture
def names(store: kafkalite.Store, connect: Callable[..., kafkalite.Store]) -> Iterator[dict[str, Any]]:
    """The namespace in which the calls of the tables above are evaluated."""
    topic = store.topic("t", partitions=2)
    for value in (b"a", b"b", b"c"):
        topic.append(value, partition=0)
    compacted = store.topic("compacted", cleanup_policy="compact")

    with connect(":memory:") as other_store:
        yield {
            "Acl": Acl,
            "GroupMetadata": GroupMetadata,
            "TopicPartition": TopicPartition,
            "FIRST": FIRST,
            "connect": connect,
            "store": store,
            "topic": topic,
            "compacted": compacted,
            "foreign": other_store.topic("t"),
            "naive": datetime(2026, 1, 1),  # noqa: DTZ001
        }


def check_refused(cases: list[Case], names: dict[str, Any]) -> None:
    """Check that each call raises exactly its error, and not a subclass of it."""

    def check(case: Case) -> None:
        source, error_type = case
        with pytest.raises(kafkalite.KafkaliteError) as raised:
            started(eval(source, names))
        assert type(raised.value) is error_type, raised.value

    check_each(cases, check)


def test_calls_on_a_store_and_a_topic(store: kafkalite.Store, names: dict[str, Any]) -> None:
    before = contents(store)

    check_refused([*STORE, *TOPIC], names)

    assert contents(store) == before


def test_calls_on_a_producer_and_a_transaction(store: kafkalite.Store, names: dict[str, Any]) -> None:
    before = contents(store)

    with store.producer() as producer:
        check_refused([*SENDING, ("sender.flush(timeout=-1)", ConfigError)], names | {"sender": producer})
    with store.transaction() as transaction:
        check_refused([*SENDING, *TRANSACTION], names | {"sender": transaction})

    assert contents(store) == before


def test_calls_on_a_group(store: kafkalite.Store, names: dict[str, Any]) -> None:
    with store.consumer_group("checked", re.compile("t")) as group:
        assert len(list(group.records(until="end"))) == 3
        assert group.committed()[FIRST] == 3

        check_refused(GROUP, names | {"group": group})

        assert group.committed()[FIRST] == 3
        assert group.position()[FIRST] == 3


@over(memory="nobody else can open a private store")
def test_a_read_only_handle_refuses_every_write(store: kafkalite.Store, target: str, names: dict[str, Any]) -> None:
    before = contents(store)

    with names["connect"](target, read_only=True) as reader:
        handles = {"store": reader, "topic": reader.topic("t")}
        check_refused([(call, StorePermissionError) for call in WRITES], names | handles)

    # Once the handle is closed, it refuses reads too.
    check_refused([(call, ClosedError) for call in (*WRITES, *READS)], names | handles)

    assert contents(store) == before
