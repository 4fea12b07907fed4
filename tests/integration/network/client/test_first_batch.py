"""Apache Kafka accepts any sequence from a producer that it does not know (KAFKA-15591).

So if it refuses a producer's first batch, as it does while it creates a partition, it may still accept the second one.
librdkafka then reports both as delivered. The server here imitates that.
"""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast

import pytest

import kafkalite
from kafkalite import config
from kafkalite.backend.operation import Operation
from kafkalite.errors import KafkaTimeoutError, OutcomeUnknownError
from kafkalite.formats.records.native import Columns
from kafkalite.network.client.kafka.writer import _Client, _Sent
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis import produce
from kafkalite.network.server.error_code import RefusalError
from kafkalite.storage import commit_group

VALUES = [bytes([number]) * 600_000 for number in range(3)]
"""Each needs a batch of its own."""
REFUSAL_DELAY_S = 0.1
"""The client sends its next batch in this time, unless it waits for the response."""

Write = Callable[[kafkalite.Store], list[int]]


def refuse_next_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have the server refuse one batch with a retriable error, and accept any sequence after it."""
    append = produce._append

    def refuse(batches: Sequence[Any], call: Any) -> Any:
        monkeypatch.setattr(produce, "_append", append)
        refusals = [RefusalError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "not created yet") for _ in batches]
        return asyncio.ensure_future(asyncio.sleep(REFUSAL_DELAY_S, refusals))

    monkeypatch.setattr(produce, "_append", refuse)
    monkeypatch.setattr(commit_group, "duplicate_offset", lambda *_: None)
    monkeypatch.setattr(Operation, "may_start_sequence", property(lambda _: True, lambda *_: None))


def append_many(store: kafkalite.Store) -> list[int]:
    return list(store.topic("t").append_many(VALUES)[0])


def send(store: kafkalite.Store) -> list[int]:
    with store.producer(linger_ms=100_000, batch_size=1_000_000) as producer:
        deliveries = [producer.send("t", value) for value in VALUES]
    return [delivery.result().offset for delivery in deliveries]


@pytest.mark.gate
@pytest.mark.parametrize("write", [append_many, send])
def test_a_refused_first_batch_is_sent_again(
    served: kafkalite.Store, plain: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, write: Write
) -> None:
    topic = served.topic("t")
    refuse_next_batch(monkeypatch)

    offsets = write(plain)

    assert offsets == [0, 1, 2]
    assert [record.value for record in topic.read()] == VALUES


def test_a_transaction_aborts_if_a_broker_that_forgot_its_producer_skips_a_batch(
    served: kafkalite.Store, plain: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain.topic("t").append_many([b"1", b"2"])
    refuse_next_batch(monkeypatch)

    with pytest.raises(KafkaTimeoutError):
        append_many(plain)

    assert [record.value for record in served.topic("t").read()] == [b"1", b"2"]


def test_a_send_fails_if_a_broker_that_forgot_its_producer_skips_it(
    served: kafkalite.Store, plain: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = plain.topic("t")
    with plain.producer(linger_ms=100_000, batch_size=1_000_000) as producer:
        producer.send(topic, b"1").result()
        refuse_next_batch(monkeypatch)

        error = producer.send_many(topic, VALUES).exception()

    assert isinstance(error, OutcomeUnknownError)
    assert [record.value for record in served.topic("t").read()] == [b"1", *VALUES[1:]]


def test_threads_wait_for_the_first_record_of_their_partition(
    served: kafkalite.Store, plain: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain.topic("other").append(b"creates the client that the threads share")
    topic = plain.topic("t")
    refuse_next_batch(monkeypatch)

    with ThreadPoolExecutor(len(VALUES)) as threads:
        offsets = [metadata.offset for metadata in threads.map(topic.append, VALUES)]

    stored_values = [record.value for record in served.topic("t").read()]
    assert [stored_values[offset] for offset in offsets] == VALUES


def test_batches_time_out_together_with_the_first_record(
    plain_server: kafkalite.Server, plain: kafkalite.Store
) -> None:
    topic = plain._handle.backend.topics.get(plain.topic("t").name)
    settings = config.resolved("producer", {"delivery_timeout_ms": 100})
    client = _Client(cast("Any", plain._handle.backend)._cluster, settings)
    first, second = (_Sent(topic, 0, Columns([0], [1], [None], [value], [()])) for value in (b"1", b"2"))
    plain_server.close()

    client.send([first, second])

    assert second.errors == first.errors
    assert second.produced == 0
