"""A read of a period returns its records in whatever order their timestamps are, and costs about as much as those."""

import random
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Record, Store
from kafkalite.network.server.apis import admin
from kafkalite.storage.index import zones
from tests.kit.cost import Cost, assert_flat, cost_of
from tests.unit.contract.kit import blocking_only, only, over

Topic = kafkalite.Topic[str, int]
KEYS = ["a", "b", "c", "d", "e"]
HOUR = 3600
RECORDS_PER_HOUR = 256


def time_at(second: int) -> datetime:
    return datetime.fromtimestamp(second, UTC)


def by_partition(records: Iterable[Record[Any, Any]]) -> list[Record[Any, Any]]:
    return sorted(records, key=lambda record: record.partition)


@pytest.fixture
def small_zones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(zones, "ZONE_BITS", 2)
    monkeypatch.setattr(zones, "LEVEL_BITS", (2, 4, 6))
    monkeypatch.setattr(zones, "MAX_ZONES", 12)


def append_disordered(topic: Topic, chance: random.Random, seconds: range) -> None:
    """Append a record for each second. Some have a random time instead, and some a key that no other has."""
    remaining = list(seconds)
    while remaining:
        count = chance.choice([1, 1, 1, 1, 3, 11])
        values = remaining[:count]
        del remaining[:count]
        times = [chance.randrange(1, second + 5) if chance.random() < 0.07 else second for second in values]
        times_ms = [1000 * second - chance.randrange(400) for second in times]
        keys = [chance.choice([*KEYS, f"only-{value}", f"only-{value}"]) for value in values]
        topic.append_many(values, keys=keys, timestamps_ms=times_ms)


def check_periods(store: Store, topic: Topic, chance: random.Random) -> None:
    """Compare reads of random periods with a filter over all records."""
    stored = by_partition(topic.read())
    for _ in range(3):
        first, end = sorted(chance.sample(range(320), 2))
        period: dict[str, Any] = {"start": time_at(first), "until": time_at(end)}
        if chance.random() < 0.3:
            first = 0
            period["start"] = "earliest"
        key = chance.choice(KEYS)
        expected = [record for record in stored if 1000 * first <= record.timestamp_ms < 1000 * end]
        of_key = [record for record in expected if record.key == key]

        assert by_partition(topic.read(**period)) == expected
        assert by_partition(store.read([topic], **period)) == expected
        assert by_partition(record for batch in topic.batches(**period) for record in batch) == expected
        assert by_partition(topic.read(reverse=True, **period)) == by_partition(reversed(expected))
        assert list(topic.read(key=key, **period)) == of_key
        assert list(topic.read(key=key, reverse=True, **period)) == of_key[::-1]


@over(clusters="Kafka has no key index, and compacts when it chooses")
@pytest.mark.usefixtures("small_zones")
@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_periods_agree_with_a_filter_while_the_cleaner_works(store: Store, seed: int, policy: str) -> None:
    chance = random.Random(seed)
    has_index = policy == "compact"
    topic = store.topic("t", key=str, value=int, partitions=2, key_index=has_index, cleanup_policy=policy)

    append_disordered(topic, chance, range(1, 200))
    check_periods(store, topic, chance)

    store.compact()
    check_periods(store, topic, chance)

    topic.alter(cleanup_policy="delete")
    topic.delete_records({partition: end // 2 for partition, end in topic.end_offsets().items()})
    append_disordered(topic, chance, range(200, 300))
    store.compact()
    check_periods(store, topic, chance)


@pytest.mark.usefixtures("small_zones")
def test_a_rebuilt_index_finds_the_same_periods(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    with kafkalite.connect(tmp_path / "a.klite", durability="none") as store:
        topic = store.topic("t", key=str, value=int, key_index=True, cleanup_policy="compact")
        append_disordered(topic, chance, range(1, 200))
        store.compact()
        append_disordered(topic, chance, range(200, 300))
    (tmp_path / "a.klite-index" / "index").unlink()

    with kafkalite.connect(tmp_path / "a.klite") as store:
        check_periods(store, store.topic("t", key=str, value=int), chance)


def hourly_topic(store: Store, hours: int) -> Topic:
    """Return a topic whose timestamps are in order, except that its last record belongs to the hour 1."""
    topic = store.topic(f"hours-{hours}", key=str, value=int, key_index=True)
    for hour in range(hours):
        topic.append_many(range(RECORDS_PER_HOUR), key="a", timestamps_ms=[1000 * HOUR * hour] * RECORDS_PER_HOUR)
    topic.append(-1, key="a", timestamp_ms=1000 * HOUR)
    return topic


@pytest.mark.parametrize("options", [{}, {"reverse": True}, {"key": "a"}, {"key": "a", "reverse": True}], ids=str)
def test_a_period_costs_the_same_however_many_records_follow(tmp_path: Path, options: dict[str, Any]) -> None:
    def cost_of_one_hour(topic: Topic) -> Cost:
        records: list[Record[str, int]] = []
        cost = cost_of(lambda: records.extend(topic.read(start=time_at(HOUR), until=time_at(2 * HOUR), **options)))
        assert len(records) == RECORDS_PER_HOUR + 1
        return cost

    with kafkalite.connect(tmp_path / "a.klite", durability="none") as store:
        small = cost_of_one_hour(hourly_topic(store, 4))
        large = cost_of_one_hour(hourly_topic(store, 40))

    # The searches visit more rows, but no further batch is read.
    assert large.called["batch_of"] == small.called["batch_of"]
    assert_flat(small, large, slack=small.lines // 2 + 500)


@only("served")
@blocking_only("the fallback is in the backend")
def test_an_old_server_is_scanned(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(admin.METHODS, "Topics.ranges_before")
    topic = store.topic("t", value=int)
    topic.append_many([1, 3, 2], timestamps_ms=[1000, 3000, 2000])

    records = list(topic.read(until=time_at(3)))

    assert [record.value for record in records] == [1, 2]
