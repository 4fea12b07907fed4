"""A pool worker's group member limits the bytes that it reads, and still delivers each record once."""

import gc
import random
import tracemalloc
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import Mock

import pytest

from kafkalite import Store
from kafkalite.api.consumer_group import ConsumerGroup
from kafkalite.api.groups.subscription import given_group_settings, subscription
from kafkalite.api.share_group import ShareGroup
from kafkalite.backend.protocols import Member
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.system.clock import Deadline
from tests.unit.contract.kit import CLUSTERS, blocking_only, only

pytestmark = blocking_only("a worker's member is always a blocking one")
everywhere = only("file", "served", *CLUSTERS)

MB = 1_000_000


def fill(store: Store, partitions: int, values: list[bytes]) -> None:
    """Append these values to each partition of the topic "t"."""
    topic = store.topic("t", partitions=partitions, compression_type="zstd")
    for number in range(partitions):
        topic.append_many(values, partition=number)


def worker_group(store: Store) -> ConsumerGroup[Any, Any]:
    topics = subscription("t", resolve_key(bytes), resolve(bytes))
    return ConsumerGroup(store, "g", topics, given_group_settings({}, None), (None, None, None), is_worker=True)


def worker_queue(store: Store) -> ShareGroup[Any, Any]:
    with store.share_group("g", "t") as group:
        return ShareGroup(store, group._config, is_worker=True)


def next_ready(member: Member[Any], ends: Any = None) -> Any:
    """Wait for a partition with records, and return it."""
    member.sync()
    while (partition := member.ready(ends)) is None:
        member.wait(ends, Deadline(0.1))
        member.sync()
    return partition


@contextmanager
def keeps_at_most(max_bytes: int) -> Iterator[None]:
    """Check the memory that a block leaves allocated, without the cache of a server in this process."""
    tracemalloc.start()
    try:
        yield
        gc.collect()
        snapshot = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(False, "*conversion.py")])
    finally:
        tracemalloc.stop()
    kept_bytes = sum(trace.size for trace in snapshot.traces)
    assert kept_bytes <= max_bytes


@everywhere
def test_a_batch_is_limited_in_bytes(store: Store) -> None:
    fill(store, 1, [bytes(MB)] * 40)

    with worker_group(store) as group:
        batches = [list(batch.offsets) for batch in group.batches(max_records=500, max_wait=3600, until="end")]

    assert max(map(len, batches)) == 8
    assert [offset for batch in batches for offset in batch] == list(range(40))


@only("file", "served")
def test_a_record_beyond_the_limits_comes_alone(store: Store) -> None:
    store.topic("t", max_message_bytes=30 * MB).append_many([bytes(26 * MB)] * 2)

    with worker_group(store) as group:
        batches = [list(batch.offsets) for batch in group.batches(max_records=500, until="end")]

    assert batches == [[0], [1]]


@only("file")
def test_a_local_backlog_is_complete_by_the_size_of_the_last_records(store: Store) -> None:
    fill(store, 1, [bytes(MB)] * 20)

    with worker_group(store) as group:
        member = group._session.checked_member()
        partition = next_ready(member)
        member.take_batch(partition, 500, None)
        member.confirm_up_to(partition, 8, is_consumed=True)

        assert member.backlogs(None, 500)[partition].is_complete


@everywhere
@pytest.mark.parametrize(("partitions", "count", "size"), [(64, 10, MB // 10), (3, 30, MB)])
def test_paused_partitions_keep_little_and_starve_no_other(
    store: Store, partitions: int, count: int, size: int
) -> None:
    fill(store, partitions, [bytes(size)] * count)
    offsets = defaultdict(list)

    with worker_group(store) as group:
        member = group._session.checked_member()
        with keeps_at_most(52 * MB):
            for _ in range(partitions):
                partition = next_ready(member)
                member.take(partition, 1, None)
                member.confirm_up_to(partition, 1, is_consumed=True)
                member.paused.add(partition)
            for _ in range(20):
                member.wait(None, Deadline(0.01))

        member.paused.clear()
        with keeps_at_most(52 * MB):
            for record in group.records(until="end"):
                offsets[record.partition].append(record.offset)

    assert list(offsets.values()) == [list(range(1, count))] * partitions


@only("served", *CLUSTERS)
def test_a_resumed_partition_is_fetched_at_once_after_its_buffered_records(store: Store) -> None:
    # On Apache Kafka, the marker of each `append_many` takes an offset, so the values identify the records.
    values = [b"%d" % number for number in range(610)]
    fill(store, 1, values[:600])

    with worker_group(store) as group:
        member: Any = group._session.checked_member()
        member.paused.add(next_ready(member))
        library = member._client.consumer = Mock(wraps=member._client.consumer)
        while not library.pause.called:
            member.wait(None, Deadline(0.01))
        fill(store, 1, values[600:])
        library.reset_mock()

        member.paused.clear()
        received = [record.value for record in group.records(until="end")]

    assert received == values
    # Without the seek, the library would sleep for up to a second.
    assert [name for name, _, _ in library.method_calls if name in {"resume", "seek"}] == ["resume", "seek"]


@only("served")
def test_records_after_the_ends_starve_no_other_partition(store: Store) -> None:
    fill(store, 3, [bytes(MB)] * 40)

    with worker_group(store) as group, keeps_at_most(40 * MB):
        member = group._session.checked_member()
        ends = member.end_offsets() | {("t", 0): 0, ("t", 1): 0}
        for offset in range(40):
            fetched = member.take(next_ready(member, ends), 1, ends)
            assert fetched is not None
            assert list(fetched.columns.offsets) == [offset]
            member.confirm_up_to(("t", 2), offset + 1, is_consumed=True)


@everywhere
def test_no_record_is_skipped_or_repeated_with_little_memory(
    store: Store, target: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if target.startswith("kafka://"):
        monkeypatch.setattr("kafkalite.network.client.kafka.member.delivery.MAX_KEPT_BYTES", 100_000)
    else:
        monkeypatch.setattr("kafkalite.local.groups.assignment.MAX_CACHED_BYTES", 100_000)
    rng = random.Random(seed)
    for _ in range(4):
        fill(store, 4, [bytes(rng.choice([1, 100, 6000])) for _ in range(25)])
    offsets: dict[Any, list[int]] = defaultdict(list)

    with worker_group(store) as group:
        member = group._session.checked_member()
        while sum(map(len, offsets.values())) < 400:
            partition = next_ready(member)
            fetched = rng.choice([member.take, member.take_batch])(partition, rng.choice([1, 5, 40]), None)
            if fetched is None:
                continue
            fetched = member.shorten(partition, fetched, rng.randint(1, len(fetched.columns.offsets)))
            offsets[partition] += fetched.columns.offsets
            member.confirm_up_to(partition, offsets[partition][-1] + 1, is_consumed=True)

            member.paused.update(rng.sample(sorted(member.owned), 3))
            member.wait(None, Deadline(0))
            member.paused.clear()

    # On Apache Kafka, a transaction marker follows each append.
    stored_offsets = [record.offset for record in store.topic("t").read() if record.partition == 0]
    assert list(offsets.values()) == [stored_offsets] * 4


@only("file", "served")
def test_a_queue_acquires_few_large_jobs_however_many_are_requested(store: Store) -> None:
    fill(store, 1, [bytes(MB)] * 40)

    with worker_queue(store) as group:
        group._acquisitions.fetch(1000, None, Deadline(60))

        assert 1 <= len(group._acquisitions._ready) <= 9


@only("file")
def test_a_queue_keeps_little_of_the_batches_of_many_partitions(store: Store) -> None:
    fill(store, 64, [bytes(MB // 10)] * 10)

    with worker_queue(store) as group:
        with keeps_at_most(30 * MB):
            for _ in range(64):
                group._acquisitions.fetch(1, None, Deadline(0))
                acquired = group._acquisitions.take()
                assert acquired is not None
                group.accept(acquired.record)
        others = [(record.partition, record.offset) for record in group.records("end")]

    assert len(others) == 64 * 9
    assert len(set(others)) == len(others)
