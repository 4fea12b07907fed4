"""No send is lost in silence: `flush` raises, and progress waits for all of a generator."""

import asyncio
from typing import Any

import pytest

import kafkalite
from kafkalite import aio
from kafkalite.errors import DeliveryError, UnknownTopicError
from tests.unit.contract.kit import SERVERS, only

HOUR_MS = 3_600_000
on_kafkalite = only("file", *SERVERS)


@on_kafkalite
def test_flush_raises_each_unreported_failure_once(target: str) -> None:
    with kafkalite.connect(target) as store, store.producer(linger_ms=HOUR_MS) as producer:
        doomed = store.topic("doomed")
        reported = producer.send(doomed, b"reported")
        lost = producer.send(doomed, b"lost")
        store.delete_topic("doomed")
        reported.exception()

        with pytest.raises(DeliveryError) as raised:
            producer.flush()

        assert [record.value for record, _ in raised.value.failures] == [b"lost"]
        producer.flush()
        assert isinstance(lost.exception(), UnknownTopicError)


@on_kafkalite
@pytest.mark.real_time
def test_an_asyncio_flush_raises_each_unreceived_failure_once(target: str) -> None:
    async def flush() -> None:
        async with aio.connect(target) as store, store.producer() as producer:
            sends: list[Any] = [producer.send("missing", b"received"), producer.send("missing", b"lost")]
            with pytest.raises(UnknownTopicError):
                await sends[0]

            with pytest.raises(DeliveryError) as raised:
                await producer.flush()

            assert [record.value for record, _ in raised.value.failures] == [b"lost"]
            await producer.flush()

    asyncio.run(flush())


@only("file")
def test_an_error_from_flush_lets_no_group_pass_the_lost_send(target: str) -> None:
    with kafkalite.connect(target) as store, store.producer(linger_ms=HOUR_MS) as producer:
        source = store.topic("in")
        source.append(b"")
        with store.consumer_group("g", source) as group:
            group.poll()
            producer.send(store.topic("doomed"), b"")
            store.delete_topic("doomed")
            with pytest.raises(DeliveryError):
                producer.flush()

            with pytest.raises(DeliveryError):
                group.commit()
