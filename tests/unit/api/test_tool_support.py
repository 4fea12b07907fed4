"""The parts of the API that tools need to copy and monitor a store."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite import GroupMetadata, TopicPartition
from kafkalite.errors import ConfigError, InvalidRecordError, StoreGoneError


def test_records_can_be_sent_without_validation() -> None:
    with kafkalite.connect(":memory:") as store:
        topic = store.topic("t", cleanup_policy="compact", max_message_bytes=1024)
        with store.transaction() as transaction:
            with pytest.raises(InvalidRecordError):
                transaction.send_many(topic, [b"x"])
            with pytest.raises(ConfigError):
                transaction.send_many(topic, [b"x"], timestamps_ms=[2**63], validate=False)
            transaction.send_many(topic, [bytes(2000)], timestamps_ms=[-1], validate=False)
        assert [(record.key, record.value, record.timestamp_ms) for record in topic.read()] == [(None, bytes(2000), -1)]


def test_a_group_has_the_metadata_of_its_offsets() -> None:
    with kafkalite.connect(":memory:") as store:
        store.topic("t", partitions=2)
        first = TopicPartition("t", 0)
        with store.transaction() as transaction:
            transaction.send_offsets({first: 0}, GroupMetadata("g"), metadata={first: "state"})
        assert [partition.metadata for partition in store.admin.groups("g")[0].partitions] == ["state", ""]


def test_ping_fails_once_the_store_was_moved(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "old") as store:
        store.ping()
        (tmp_path / "old").rename(tmp_path / "new")
        with pytest.raises(StoreGoneError):
            store.ping()


def test_appended_bytes_do_not_fall_when_records_are_deleted() -> None:
    with kafkalite.connect(":memory:") as store:
        store.topic("t").append(bytes(1000))
        (before,) = store.admin.partition_stats()
        store.topic("t").delete_records({0: 1})
        (after,) = store.admin.partition_stats()
        assert after.size_bytes == 0
        assert after.appended_bytes == before.size_bytes
