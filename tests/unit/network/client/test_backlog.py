"""A backlog in the client library's queue, which holds the records of all partitions in arrival order."""

import json
from collections import deque
from contextlib import closing
from itertools import islice
from typing import Any

import confluent_kafka
import pytest

import kafkalite
from kafkalite.backend import turns
from kafkalite.network.client.kafka import reader
from kafkalite.network.client.kafka.member import client, delivery, fetcher, member
from kafkalite.network.protocol.apis.api_versions import WORKER_SOFTWARE
from tests.kit.manual_clock import until

PARTITIONS = 3
RECORDS = 600


@pytest.fixture
def trickled(served: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Fill a topic, and order the library's queue as if its records had arrived one by one."""
    for partition in range(PARTITIONS):
        served.topic("t", partitions=PARTITIONS).append_many([b"x"] * RECORDS, partition=partition)
    real_fetched = reader.fetched
    arrived: list[Any] = []
    queue: deque[Any] = deque()

    def fetched(consumer: Any, max_records: int, seconds: float) -> list[Any]:
        arrived.extend(real_fetched(consumer, max_records, seconds))
        if sum(message.error() is None for message in arrived) == PARTITIONS * RECORDS:
            queue.extend(sorted(arrived, key=lambda message: message.offset()))
            arrived.clear()
        return [queue.popleft() for _ in range(min(max_records, len(queue)))]

    monkeypatch.setattr(reader, "fetched", fetched)
    monkeypatch.setattr(client, "fetched", fetched)


@pytest.mark.usefixtures("trickled")
def test_a_group_gets_full_batches_from_each_partition_in_turn(cluster: kafkalite.Store) -> None:
    with cluster.consumer_group("g", "t", max_poll_records=400) as group:
        batches = [list(batch.offsets) for batch in group.batches(until="end")]

    assert batches == [list(range(400))] * PARTITIONS + [list(range(400, RECORDS))] * PARTITIONS


@pytest.mark.usefixtures("trickled")
def test_a_read_gets_one_batch_for_each_partition(cluster: kafkalite.Store) -> None:
    batches = [list(batch.offsets) for batch in cluster.topic("t").batches()]

    assert batches == [list(range(RECORDS))] * PARTITIONS


def test_no_record_is_lost_when_partitions_pause_for_the_first_turn(
    cluster: kafkalite.Store, served: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delivery, "FIRST_TURN_PAUSE_SECONDS", 0)
    monkeypatch.setattr(fetcher, "READ_AHEAD_RECORDS", 1)
    topic = served.topic("t", partitions=4)

    for run in range(3):  # the first partition varies
        for partition in range(4):
            topic.append_many([b"x"] * RECORDS, partition=partition)
        offsets: dict[int, list[int]] = {}
        with cluster.consumer_group("g", "t") as group:
            for record in group.records(until="end"):
                offsets.setdefault(record.partition, []).append(record.offset)

        assert list(offsets.values()) == [list(range(run * RECORDS, (run + 1) * RECORDS))] * 4


def test_a_server_sends_a_worker_uncompressed_batches(server: kafkalite.Server, served: kafkalite.Store) -> None:
    served.topic("t")
    producer = confluent_kafka.Producer({"bootstrap.servers": server.bootstrap, "compression.type": "zstd"})
    for _ in range(10):
        producer.produce("t", bytes(900_000))
    producer.flush()
    settings: dict[str, Any] = {
        "bootstrap.servers": server.bootstrap,
        "group.id": "g",
        "client.software.name": WORKER_SOFTWARE,
        "stats_cb": lambda text: received_bytes.append(json.loads(text)["rx_bytes"]),
        "statistics.interval.ms": 10,
    }
    received_bytes = [0]

    with closing(confluent_kafka.Consumer(settings)) as consumer:
        consumer.assign([confluent_kafka.TopicPartition("t", 0, 0)])
        values = [message.value() for message in consumer.consume(10, 60)]

        assert values == [bytes(900_000)] * 10
        until(lambda: consumer.poll(0.01) is None and received_bytes[-1] > 9_000_000, "the client counts their bytes")


def test_a_slow_member_visits_a_partition_that_is_far_back_in_the_queue(
    served: kafkalite.Store, cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each turn is used up at once here, as if every record took seconds."""
    monkeypatch.setattr(turns, "ROUND_SECONDS", 0.0)
    monkeypatch.setattr(member, "SEARCH_SECONDS", 0.0)
    monkeypatch.setattr(fetcher, "READ_AHEAD_RECORDS", 10)
    monkeypatch.setattr(fetcher, "SERVE_SECONDS", 3600.0)
    for partition in range(PARTITIONS):
        served.topic("t", partitions=PARTITIONS).append_many([b"x"] * RECORDS, partition=partition)
    real_fetched = reader.fetched
    arrived: list[Any] = []
    queue: deque[Any] = deque()

    def fetched(consumer: Any, max_records: int, seconds: float) -> list[Any]:
        arrived.extend(real_fetched(consumer, max_records, seconds))
        if sum(message.error() is None for message in arrived) == PARTITIONS * RECORDS:
            queue.extend(sorted(arrived, key=lambda message: message.partition()))
            arrived.clear()
        return [queue.popleft() for _ in range(min(max_records, len(queue)))]

    monkeypatch.setattr(client, "fetched", fetched)

    with cluster.consumer_group("g", "t", max_poll_records=10) as group:
        visited = {batch.partition for batch in islice(group.batches(), 2 * PARTITIONS)}

    assert visited == set(range(PARTITIONS))
