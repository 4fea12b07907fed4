"""Reads of a few records do no work twice, and none for what they skip."""

from datetime import UTC, datetime

import pytest

import kafkalite
from kafkalite.api import tail
from tests.kit.cost import metered

pytestmark = pytest.mark.store("file", durability="none")
PARTITIONS = 8
BATCHES = 5
BATCH_RECORDS = 600


@pytest.fixture
def topic(store):
    """Each partition has the same batches. A record's timestamp, in seconds, is its offset."""
    topic = store.topic("t", partitions=PARTITIONS)
    for partition in range(PARTITIONS):
        for start in range(0, BATCHES * BATCH_RECORDS, BATCH_RECORDS):
            offsets = range(start, start + BATCH_RECORDS)
            timestamps_ms = [1000 * offset for offset in offsets]
            topic.append_many([b"x" * 20] * BATCH_RECORDS, partition=partition, timestamps_ms=timestamps_ms)
    return topic


def cost_of(read):
    with metered() as measure:
        return measure(lambda: list(read()))


def test_a_tail_decodes_each_batch_once(topic):
    cost = cost_of(lambda: topic.tail(10))

    assert cost.called["decode_with"] == PARTITIONS


@pytest.mark.parametrize("count", [0, 1, BATCH_RECORDS + 1, BATCHES * BATCH_RECORDS + 1])
@pytest.mark.parametrize("max_kept_bytes", [0, 30_000, tail.MAX_KEPT_BYTES])
def test_a_tail_is_the_same_however_much_of_it_is_kept(topic, monkeypatch, count, max_kept_bytes):
    monkeypatch.setattr(tail, "MAX_KEPT_BYTES", max_kept_bytes)
    end = BATCHES * BATCH_RECORDS

    records = list(topic.tail(count))

    for partition in range(PARTITIONS):
        offsets = [record.offset for record in records if record.partition == partition]
        assert offsets == list(range(max(0, end - count), end))


def test_a_read_from_a_time_decodes_each_batch_once(topic):
    start = datetime.fromtimestamp(BATCHES * BATCH_RECORDS - 10, UTC)

    cost = cost_of(lambda: topic.read(start=start))

    assert cost.called["decode_with"] == PARTITIONS


def test_a_partition_without_news_gets_no_reader(topic):
    saved_offsets = topic.end_offsets()
    topic.append(b"news", partition=3)

    cost = cost_of(lambda: topic.read(start=saved_offsets))

    assert cost.called["PartitionReader.__init__"] == 1


def test_a_list_of_groups_decodes_each_offset_once_and_reads_each_partition_once(store, topic):
    offsets = {kafkalite.TopicPartition(topic.name, partition): 1 for partition in range(PARTITIONS)}
    for group_id in ("a", "ab", "b"):
        store.admin.alter_offsets(group_id, offsets)

    cost = cost_of(store.admin.groups)

    assert [group.group_id for group in store.admin.groups()] == ["a", "ab", "b"]
    assert cost.called["LogReader.__init__"] == PARTITIONS  # The groups have the same offsets.
    assert cost.called["_fill"] < 2 * 3 * (PARTITIONS + 4)
