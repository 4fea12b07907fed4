"""Stream processors restore their state by reading a changelog until their position is its high watermark."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

import kafkalite

PATIENCE_S = 60


@pytest.mark.parametrize(("ending", "latest"), [("commit", b"new"), ("abort", b"old")])
def test_librdkafka_reaches_the_end_of_compacted_transactions(
    ending: str, latest: bytes, open_store: Callable[..., kafkalite.Store], tmp_path: Path
) -> None:
    store = open_store(tmp_path / "store")
    store.topic("state", cleanup_policy="compact")
    with kafkalite.serve(store, port=0) as server:
        config = {"bootstrap.servers": server.bootstrap}
        with Producer(config | {"transactional.id": "app"}) as producer:
            producer.init_transactions(PATIENCE_S)
            for value, outcome in (b"old", "commit"), (b"new", ending):
                producer.begin_transaction()
                producer.produce("state", value, b"key")
                producer.flush(PATIENCE_S)
                getattr(producer, f"{outcome}_transaction")(PATIENCE_S)
                store.compact()

        with closing(Consumer(config | {"group.id": "app", "enable.partition.eof": True})) as consumer:
            partition = TopicPartition("state", 0, 0)
            consumer.assign([partition])
            assert consumer.poll(PATIENCE_S).value() == latest
            assert consumer.poll(PATIENCE_S).error().code() == KafkaError._PARTITION_EOF
            assert consumer.position([partition])[0].offset == consumer.get_watermark_offsets(partition)[1] == 4
