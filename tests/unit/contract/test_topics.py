"""Creating, looking up, comparing, altering and deleting topics."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import (
    ConfigError,
    InvalidPartitionsError,
    InvalidTopicError,
    OffsetOutOfRangeError,
    TopicSettingsError,
    UnknownPartitionError,
    UnknownTopicError,
)
from tests.kit.manual_clock import until
from tests.unit.contract.kit import blocking_only


@dataclass
class Order:
    id: int
    amount: float


def test_a_topic_is_created_once_and_listed(store: kafkalite.Store) -> None:
    assert store.topics() == []

    orders = store.topic("orders", partitions=3)
    reopened_orders = store.topic("orders", value=str)
    assert orders.name == "orders"
    assert orders.partition_count == 3
    assert reopened_orders.partition_count == 3

    store.topic("alerts")
    assert store.topics() == ["alerts", "orders"]
    assert store.topic("alerts").partition_count == 1


def test_settings_are_kept_and_compared(store: kafkalite.Store) -> None:
    orders = store.topic("orders", partitions=2, retention_ms=60_000, cleanup_policy="compact")
    assert orders.settings["retention_ms"] == 60_000
    assert orders.settings["cleanup_policy"] == "compact"

    store.topic("orders", config={"retention.ms": 60_000})  # the same value under Kafka's name is accepted
    with pytest.raises(TopicSettingsError, match="retention_ms=60000, not 5"):
        store.topic("orders", retention_ms=5)
    with pytest.raises(TopicSettingsError, match="has 2 partitions, not 3"):
        store.topic("orders", partitions=3)


def test_records_are_kept_forever_by_default(store: kafkalite.Store) -> None:
    settings = store.topic("orders").settings

    assert settings["retention_ms"] == -1
    assert settings["retention_bytes"] == -1


def test_altering_adds_partitions_and_changes_settings(store: kafkalite.Store) -> None:
    orders = store.topic("orders")

    orders.alter(partitions=3, retention_ms=5_000)

    assert orders.partition_count == 3
    assert store.topic("orders").settings["retention_ms"] == 5_000
    assert orders.append(b"later", partition=2).partition == 2
    with pytest.raises(InvalidPartitionsError):
        orders.alter(partitions=3)


def test_a_deleted_topic_is_gone(store: kafkalite.Store) -> None:
    store.topic("orders").append(b"1")

    store.delete_topic("orders")

    assert store.topics() == []
    with pytest.raises(UnknownTopicError, match="orders"):
        store.topic("orders", create=False)
    with pytest.raises(UnknownTopicError, match="orders"):
        store.delete_topic("orders")


def test_names_and_partitions_are_checked(store: kafkalite.Store) -> None:
    with pytest.raises(InvalidTopicError):
        store.topic("a b")
    with pytest.raises(UnknownPartitionError, match="no partition 1"):
        store.topic("orders").append(b"1", partition=1)


def test_removed_records_are_gone_for_everybody(store: kafkalite.Store) -> None:
    orders = store.topic("orders")
    for value in (b"0", b"1", b"2"):
        orders.append(value)

    orders.delete_records({0: 2})

    assert orders.beginning_offsets() == {0: 2}
    assert orders.end_offsets() == {0: 3}
    assert [record.value for record in orders.read()] == [b"2"]

    invalid: Any
    for invalid in (9, -1, -2, True, 3.0, "3", None):  # Kafka's protocol reads -1 as "all records"
        with pytest.raises(OffsetOutOfRangeError):
            orders.delete_records({0: invalid})
    assert orders.beginning_offsets() == {0: 2}


@blocking_only("asyncio has classes of its own")
def test_a_program_finds_the_same_classes_everywhere(store: kafkalite.Store) -> None:
    orders: kafkalite.Topic[bytes, Order] = store.topic("orders", value=Order)

    assert isinstance(store, kafkalite.Store)
    assert isinstance(orders, kafkalite.Topic)
    with store.producer() as producer:
        assert isinstance(producer, kafkalite.Producer)


def test_settings_are_described_and_return_to_their_defaults(store: kafkalite.Store) -> None:
    """The values are spelled as `kafka-configs.sh --describe --all` prints them."""
    changes = {"cleanup.policy": "compact", "compression.type": "uncompressed", "min.cleanable.dirty.ratio": "1.0E-4"}
    topic = store.topic("t", config=changes)

    settings = {setting.name: setting for setting in topic.describe_settings()}

    assert list(settings) == sorted(settings)
    assert {name: settings[name].value for name in changes} == changes
    assert [settings[name].default for name in changes] == ["delete", "producer", "0.5"]
    assert set(settings["compression.type"].choices) == {"uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"}
    assert settings["preallocate"].value == "false"
    assert settings["preallocate"].choices == ("false", "true")
    assert settings["retention.ms"].choices == ()
    assert settings["leader.replication.throttled.replicas"].choices == ()
    assert "compact" in settings["min.cleanable.dirty.ratio"].description

    def current_values() -> dict[str, object]:
        return {setting.name: setting.value for setting in topic.describe_settings()}

    defaults = {name: setting.default for name, setting in settings.items() if setting.default is not None}
    topic.alter(config=defaults)
    until(lambda: defaults.items() <= current_values().items())

    store.delete_topic("t")
    with pytest.raises(UnknownTopicError):
        topic.describe_settings()


def test_offsets_for_time_are_the_first_at_or_after_it(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=3)
    for partition, seconds in ((0, 10), (0, 30), (0, 20), (1, 10)):
        topic.append(b"x", partition=partition, timestamp_ms=1000 * seconds)

    # A partition without such a record reports its end. In partition 0, second 30 comes before second 20.
    end_offsets = {0: 3, 1: 1, 2: 0}
    assert topic.offsets_for_time(datetime.fromtimestamp(10, UTC)) == {0: 0, 1: 0, 2: 0}
    assert topic.offsets_for_time(datetime.fromtimestamp(20, UTC)) == {0: 1, 1: 1, 2: 0}
    assert topic.offsets_for_time(datetime.fromtimestamp(31, UTC)) == end_offsets
    assert topic.offsets_for_time(timedelta(hours=1)) == end_offsets

    for invalid in (datetime(2020, 1, 1), 10_000):  # noqa: DTZ001
        with pytest.raises(ConfigError, match="aware datetime"):
            topic.offsets_for_time(invalid)  # type: ignore[arg-type]
