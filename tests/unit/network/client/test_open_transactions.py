"""Reads and groups while a Kafka client has transactions open, locally and through a server.

The expected values are Apache Kafka's: see `tests/soak/clients/test_random_programs.py`.
"""

from collections.abc import Iterable, Iterator
from datetime import timedelta
from itertools import islice
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

import kafkalite

PARTITION = kafkalite.TopicPartition("t", 0)


@pytest.fixture(params=["served", "cluster"])
def store(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


@pytest.fixture(autouse=True)
def client(served: kafkalite.Store, server: kafkalite.Server) -> Iterator[Producer]:
    """A producer whose open transaction has the second of three records."""
    served.topic("t").append(b"before")
    with Producer({"bootstrap.servers": server.bootstrap, "transactional.id": "open"}) as producer:
        producer.list_topics("t", 60)
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("t", b"open")
        producer.flush(60)
        served.topic("t").append(b"after")
        yield producer


def values(records: Iterable[kafkalite.Record[Any, Any]]) -> list[bytes]:
    return [record.value for record in records]


@pytest.mark.parametrize("start", ["latest", timedelta(days=-1)])
def test_a_read_from_the_end_gets_the_transaction(store: kafkalite.Store, client: Producer, start: Any) -> None:
    records = store.topic("t").read(start=start, until=None, timeout=60)
    client.commit_transaction(60)

    assert values(islice(records, 2)) == [b"open", b"after"]


def test_the_end_is_the_last_stable_offset_at_the_call(store: kafkalite.Store, client: Producer) -> None:
    with store.consumer_group("g", "t") as group:
        read = store.topic("t").read(until="end")
        consumed = group.records(until="end")
        client.commit_transaction(60)

        assert values(read) == [b"before"]
        assert values(consumed) == [b"before"]


def test_a_group_does_not_pass_an_end_that_follows_a_marker(store: kafkalite.Store, client: Producer) -> None:
    client.commit_transaction(60)
    with store.consumer_group("g", "t") as group:
        records = group.records(until="end")
        store.topic("t").append(b"late")

        assert values(records) == [b"before", b"open", b"after"]
        assert values(group.records(until="end")) == [b"late"]


def test_nothing_is_visible_after_the_last_stable_offset(store: kafkalite.Store, client: Producer) -> None:
    follower = store.topic("t").read(start=2, until=None, timeout=0)

    assert values(store.topic("t").read(start=2, until=3)) == []
    assert values(follower) == []
    with store.consumer_group("g", "t") as group:
        list(group.records(until="end"))
        group.seek(PARTITION, 2)
        assert values(group.records(until=None, timeout=0.05)) == []

        client.commit_transaction(60)
        assert values(group.records(until="end")) == [b"after"]


@pytest.mark.parametrize(("isolation", "end"), [("read_committed", 1), ("read_uncommitted", 3)])
def test_latest_depends_on_the_isolation_level(store: kafkalite.Store, isolation: Any, end: int) -> None:
    with store.consumer_group("g", "t", auto_offset_reset="latest", isolation_level=isolation) as group:
        assert values(group.records(until="end")) == []
        assert group.position() == {PARTITION: end}

        group.seek(PARTITION, "earliest")
        assert len(values(group.records(until="end"))) == end

        group.seek(PARTITION, "latest")
        assert group.position() == {PARTITION: end}


def test_an_offset_past_the_high_watermark_is_reset(store: kafkalite.Store, server: kafkalite.Server) -> None:
    with Consumer({"bootstrap.servers": server.bootstrap, "group.id": "g"}) as consumer:
        consumer.commit(offsets=[TopicPartition("t", 0, 4)], asynchronous=False)

    with store.consumer_group("g", "t") as group:
        assert values(group.records(until="end")) == [b"before"]


def test_small_transactions_are_delivered_in_one_batch(store: kafkalite.Store, client: Producer) -> None:
    client.abort_transaction(60)
    for value in (b"1", b"2"):
        client.begin_transaction()
        client.produce("t", value)
        client.commit_transaction(60)

    with store.consumer_group("g", "t") as group:
        batches = [values(batch) for batch in group.batches(until="end")]

    assert batches == [[b"before", b"after", b"1", b"2"]]


def test_the_lag_before_an_open_transaction_counts_all_offsets(store: kafkalite.Store, client: Producer) -> None:
    client.abort_transaction(60)  # its marker has offset 3
    client.begin_transaction()
    client.produce("t", b"open")
    client.flush(60)
    store.admin.alter_offsets("g", {PARTITION: 3})

    assert store.admin.groups("g")[0].lag == 2
