"""A request about one topic or group does not scan the catalog, which may have 100,000 topics."""

from collections.abc import Iterator
from typing import Any

import pytest

from kafkalite.errors import UnknownTopicError
from kafkalite.storage.index import index
from tests.conftest import OpenStore


def test_one_topic_and_one_group_are_described_without_a_scan(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(":memory:")
    rows = index.rows
    scanned = []

    def recorded(transaction: Any, prefix: bytes, *arguments: Any, **options: Any) -> Iterator[Any]:
        scanned.append(prefix)
        return rows(transaction, prefix, *arguments, **options)

    topic = store.topic("t", partitions=2)
    topic.append(b"x", partition=1)
    with store.consumer_group("readers", topic) as group, store.share_group("workers", topic) as queue:
        assert len(group.poll(timeout=0)) == len(queue.poll(timeout=0)) == 1
        with monkeypatch.context() as patch:
            patch.setattr(index, "rows", recorded)
            assert [stats.records for stats in store.admin.partition_stats("t")] == [0, 1]
            assert [len(info.members[0].partitions) for info in store.admin.groups("readers", "workers")] == [2, 2]
            assert index.TOPICS not in scanned
            store.admin.partition_stats()
            assert index.TOPICS in scanned


def test_partition_stats_follow_the_catalog_whether_or_not_topics_are_named(open_store: OpenStore) -> None:
    store = open_store(":memory:")

    def ends(*names: str) -> list[tuple[str, int]]:
        return [(stats.topic, stats.end_offset) for stats in store.admin.partition_stats(*names)]

    store.topic("b").append(b"x")
    store.topic("a")
    assert ends("b") == [("b", 1)]
    assert ends("a") == [("a", 0)]
    store.delete_topic("b")
    with pytest.raises(UnknownTopicError):
        ends("b")
    store.topic("b", partitions=2)
    assert ends("b") == [("b", 0), ("b", 0)]
    assert ends() == [("a", 0), ("b", 0), ("b", 0)]
    store.topic("a").alter(partitions=2)
    store.delete_topic("b")
    assert ends("a") == ends() == [("a", 0), ("a", 0)]
