"""Apache Kafka lists no brokers for a moment while its only broker starts or stops.

librdkafka may then abort the process, or forget every address and never connect again.
"""

from contextlib import suppress
from functools import partialmethod
from unittest.mock import patch

import pytest
from confluent_kafka import KafkaException

import kafkalite
from kafkalite.errors import KafkaTimeoutError, OutcomeUnknownError, ProducerFencedError
from kafkalite.network.client.kafka.cluster import NO_TOPIC, KafkaCluster
from kafkalite.network.client.kafka.writer import KafkaWriter
from kafkalite.network.server.cluster_metadata import Brokers
from tests.kit import procs
from tests.kit.plain_server import without_extensions

PROGRAM = """
import itertools, sys, kafkalite
from kafkalite.network.server.cluster_metadata import Brokers

online = Brokers.online.fget
numbers = itertools.count()

def omit_brokers_once(skipped_responses):
    first = next(numbers) + 1
    Brokers.online = property(lambda self: {} if next(numbers) == first + skipped_responses else online(self))

with kafkalite.connect(":memory:") as store, kafkalite.serve(store, port=0) as server:
    for skipped_responses in range(4):
        if sys.argv[1] == "connect":
            omit_brokers_once(skipped_responses)
        with kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
            if sys.argv[1] == "ping":
                omit_brokers_once(0)
            remote.ping()
            print(remote.admin.cluster_id == store.admin.cluster_id)
"""


@pytest.mark.parametrize("call", ["connect", "ping"])
def test_a_response_without_brokers_is_survived(call: str) -> None:
    with procs.python(PROGRAM, call) as child:
        assert child.succeed() == ["True"] * 4


def strand(client):
    """Let a client of the library receive a response without brokers. That to a request of its own may come first."""
    with patch.object(Brokers, "online", {}), suppress(KafkaException, KafkaTimeoutError):
        client.list_topics(NO_TOPIC, timeout=5)


def commit(producer, topic, value, timeout=procs.PATIENCE_S):
    with producer.transaction() as transaction:
        transaction.send(topic, value)
        transaction.commit(timeout=timeout)


def values(topic):
    return [record.value for record in topic.read()]


def test_a_stranded_admin_client_is_replaced(served, plain_server, monkeypatch):
    # Otherwise a race in the library decides whether it bootstraps again.
    monkeypatch.setattr(KafkaCluster, "client", partialmethod(KafkaCluster.client, metadata_recovery_strategy="none"))
    served.topic("t")

    with kafkalite.connect(f"kafka://{plain_server.bootstrap}") as remote:
        strand(remote._handle.backend._cluster.admin)

        assert remote.topics() == ["t"]


@pytest.mark.parametrize(
    ("transactional_id", "step", "error"),
    [("copy", "_transact", KafkaTimeoutError), (None, "_send_offsets", OutcomeUnknownError)],
    ids=["before it sends", "before it commits"],
)
def test_a_stranded_transactional_client_is_replaced(served, plain, transactional_id, step, error):
    real_step = getattr(KafkaWriter, step)

    def strand_first(writer, *arguments):
        (client,) = [argument for argument in arguments if hasattr(argument, "producer")]
        strand(client.producer)
        real_step(writer, *arguments)

    first, second = plain.topic("first"), plain.topic("second")
    with plain.producer(transactional_id=transactional_id, delivery_timeout_ms=5000) as producer:
        commit(producer, first, b"before")
        with patch.object(KafkaWriter, step, strand_first), pytest.raises(error):
            commit(producer, second, b"lost", timeout=2)
        commit(producer, second, b"after")

    assert values(served.topic("second")) == [b"after"]


def test_a_producer_that_was_only_cut_off_does_not_fence_its_successor(served, plain_server, plain):
    real_transact = KafkaWriter._transact

    def stop_server_first(*arguments):
        plain_server.close()
        real_transact(*arguments)

    first, second = plain.topic("first"), plain.topic("second")
    with plain.producer(transactional_id="copy", delivery_timeout_ms=5000) as old:
        commit(old, first, b"before")
        with patch.object(KafkaWriter, "_transact", stop_server_first), pytest.raises(KafkaTimeoutError):
            commit(old, second, b"lost")

        with (
            without_extensions(),
            kafkalite.serve(served, port=plain_server.port) as server,
            kafkalite.connect(f"kafka://{server.bootstrap}") as other,
            other.producer(transactional_id="copy") as successor,
        ):
            commit(successor, "second", b"taken over")
            with pytest.raises(ProducerFencedError):
                commit(old, second, b"zombie")
            commit(successor, "second", b"kept")

    assert values(served.topic("second")) == [b"taken over", b"kept"]
