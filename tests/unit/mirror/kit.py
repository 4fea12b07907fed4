"""Fills a mirror's source, runs the mirror in a thread, and reads both sides."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread
from typing import Any

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.mirror import Mirror
from kafkalite.network.server.logs.partition_log import Appended, PartitionLogs, ProducedBatch
from kafkalite.network.server.logs.transactions import TransactionalProducer
from tests.kit import v2_batches
from tests.kit.wire_client import one_record_batch

Rows = dict[tuple[str, int], list[tuple[Any, ...]]]


def rows(store: kafkalite.Store) -> Rows:
    """All records by partition, without their offsets."""
    by_partition: Rows = {}
    for name in store.topics():
        if name != "kafkalite-mirror":
            topic = store.topic(name)
            for number in range(topic.partition_count):
                by_partition[name, number] = [
                    (record.timestamp_ms, record.key, record.value, record.headers) for record in topic.read(number)
                ]
    return by_partition


def offsets(store: kafkalite.Store, group_id: str) -> dict[int, int | None]:
    """A group's committed offsets in its only topic."""
    (group,) = [group for group in store.admin.groups() if group.group_id == group_id]
    return {partition.partition: partition.committed for partition in group.partitions}


def follow(mirroring: Mirror) -> "Iterator[Thread]":
    thread = Thread(target=mirroring.run)
    thread.start()
    try:
        yield thread
    finally:
        mirroring.stop()
        thread.join(60)
        assert not thread.is_alive()


following = contextmanager(follow)


def add(store: Store, numbers: range) -> None:
    store.topic("t").append_many([b"%d" % number for number in numbers], keys=[b"%d" % number for number in numbers])


class OpenTransaction:
    """A Kafka client's transaction with one record in partition 0."""

    def __init__(self, store: Store, name: str, key: bytes = b"key") -> None:
        self._logs = PartitionLogs(engine_of(store))
        claimed = self._logs.transactions.claim(name, 900_000, None)
        self._producer = TransactionalProducer(name, claimed.producer_id, claimed.epoch)
        batch = one_record_batch(key, b"in a transaction", self._producer[1:], 0, is_transactional=True)
        (outcome,) = self._logs.append([ProducedBatch(engine_of(store).topic(name), 0, batch, name, may_begin=True)])
        assert isinstance(outcome, Appended)

    def end(self, *, is_commit: bool) -> None:
        self._logs.transactions.end(self._producer, is_commit=is_commit, gets_epoch=False)


def add_unusual_records(store: Store) -> None:
    """Records that the settings of their topics would refuse now, or that only a Kafka client can send."""
    headers: Any = [("a", None), ("a", b""), ("", b"\xff"), ("é", b"1")]
    topic = store.topic("t")
    topic.append_many([b"", None, b"x" * 900_000], keys=[None, b"", None], headers=[headers, (), headers])
    topic.append_many([b"y" * 300] * 30)
    for stamp in (-1, -(2**61), 2**61):
        batch = v2_batches.encode([b"odd"], base_timestamp=stamp)
        engine_of(store).append([Append(topic._state.log_ids[0], batch, topic._state)])
    topic.alter(max_message_bytes=1000, cleanup_policy="compact")
    store.topic("small", max_message_bytes=1000, key_index=True).append_many([b"z" * 1000, *[b"z" * 100] * 50])
