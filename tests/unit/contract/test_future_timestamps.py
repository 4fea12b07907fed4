"""A topic with `retention_ms` has Kafka's default limit on future timestamps, which is one hour (KIP-1030)."""

from collections.abc import Callable
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.errors import InvalidTimestampError
from kafkalite.system import clock
from tests.unit.contract.kit import SERVERS, only, over

MINUTE_MS = 60_000
DAY_MS = 24 * 60 * MINUTE_MS
LIMIT = "message_timestamp_after_max_ms=3600000"


def test_a_refused_record_does_not_affect_others(store: Store) -> None:
    topic = store.topic("t", retention_ms=DAY_MS)
    allowed_ms = clock.now_ms() + 50 * MINUTE_MS
    wrong_ms = clock.now_ms() + 70 * MINUTE_MS

    def write(send: Callable[..., Any], send_many: Callable[..., Any], *destination: Any) -> None:
        send(*destination, b"before", timestamp_ms=allowed_ms)
        with pytest.raises(InvalidTimestampError, match=f"{wrong_ms}.*{LIMIT}"):
            send(*destination, b"wrong", timestamp_ms=wrong_ms)
        with pytest.raises(InvalidTimestampError, match=f"{wrong_ms}.*{LIMIT}"):
            send_many(*destination, [b"wrong"] * 3, timestamps_ms=[allowed_ms, wrong_ms, allowed_ms])
        send(*destination, b"after")

    write(topic.append, topic.append_many)
    with store.producer(linger_ms=60 * MINUTE_MS) as producer:
        write(producer.send, producer.send_many, topic)
    with store.transaction() as transaction:
        write(transaction.send, transaction.send_many, topic)

    assert [record.value for record in topic.read()] == [b"before", b"after"] * 3


def test_the_limit_can_be_raised(store: Store) -> None:
    topic = store.topic("t", retention_ms=DAY_MS, message_timestamp_after_max_ms=2 * DAY_MS)

    metadata = topic.append(b"", timestamp_ms=clock.now_ms() + DAY_MS)

    assert metadata.offset == 0


@over(clusters="Kafka's limit applies to every topic")
def test_the_limit_applies_while_records_expire_by_their_own_timestamps(store: Store) -> None:
    topic = store.topic("t")
    future_ms = clock.now_ms() + DAY_MS
    expiring = {"retention_ms": DAY_MS, "cleanup_policy": "compact,delete", "message_timestamp_type": "CreateTime"}

    for change in {"retention_ms": -1}, {"cleanup_policy": "compact"}, {"message_timestamp_type": "LogAppendTime"}:
        topic.alter(**expiring)
        with pytest.raises(InvalidTimestampError):
            topic.append(b"", key=b"k", timestamp_ms=future_ms)

        topic.alter(**change)
        topic.append(b"", key=b"k", timestamp_ms=future_ms)

    assert topic.end_offsets() == {0: 3}


@over(clusters="Kafka has no delayed records")
def test_the_limit_of_a_delayed_record_counts_from_its_due_time(store: Store) -> None:
    topic = store.topic("t", retention_ms=DAY_MS)
    delay = DAY_MS / 1000
    due_ms = clock.now_ms() + DAY_MS

    topic.append(b"", delay=delay)
    topic.append_many([b""], delay=delay)
    with store.producer() as producer:
        producer.send(topic, b"", delay=delay)
    with store.transaction() as transaction:
        transaction.send(topic, b"", delay=delay, timestamp_ms=due_ms + 50 * MINUTE_MS)
    with pytest.raises(InvalidTimestampError):
        topic.append(b"", delay=delay, timestamp_ms=due_ms + 70 * MINUTE_MS)

    assert topic.scheduled_count() == 4


@only(*SERVERS)
def test_a_server_does_not_rely_on_the_check_of_its_client(store: Store) -> None:
    topic = store.topic("t", retention_ms=DAY_MS)

    with pytest.raises(InvalidTimestampError, match=LIMIT), store.transaction() as transaction:
        transaction.send_many(topic, [b""], timestamps_ms=[clock.now_ms() + DAY_MS], validate=False)


@only("file")
def test_a_local_copy_keeps_a_timestamp_that_its_source_has_accepted(store: Store) -> None:
    topic = store.topic("t", retention_ms=DAY_MS)
    future_ms = clock.now_ms() + DAY_MS

    with store.transaction() as transaction:
        transaction.send_many(topic, [b""], timestamps_ms=[future_ms], validate=False)

    assert [record.timestamp_ms for record in topic.read()] == [future_ms]
