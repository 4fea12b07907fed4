"""A batch leaves its queue shortly after its delivery is done. In between, no call may report it as pending."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Delivery, KafkaTimeoutError, aio
from kafkalite.errors import DeliveryError, UnknownTopicError
from kafkalite.system import disk
from tests.kit.races import PATIENCE_S, Pause, paused_after_outcome

pytestmark = pytest.mark.store("memory")


HOUR_MS = 3_600_000


def begin_transaction(producer: kafkalite.Producer) -> None:
    with producer.transaction() as transaction:
        transaction.abort()


@pytest.mark.parametrize(
    "call",
    [lambda producer: producer.flush(0), lambda producer: producer.close(), begin_transaction],
    ids=["flush", "close", "transaction"],
)
def test_an_acknowledged_record_causes_no_timeout(
    store: kafkalite.Store, call: Callable[[kafkalite.Producer], None]
) -> None:
    with store.producer(linger_ms=HOUR_MS, delivery_timeout_ms=1, max_block_ms=0) as producer:
        delivery = producer.send(store.topic("t"), b"x")
        with paused_after_outcome(delivery):
            assert delivery.result(0).offset == 0
            call(producer)


def test_closing_the_store_accepts_an_acknowledged_record(store: kafkalite.Store) -> None:
    delivery = store.producer(linger_ms=HOUR_MS, delivery_timeout_ms=1).send(store.topic("t"), b"x")
    with paused_after_outcome(delivery):
        store.close()


def test_close_reports_the_error_of_a_failed_record_instead_of_a_timeout(store: kafkalite.Store) -> None:
    producer = store.producer(linger_ms=HOUR_MS, delivery_timeout_ms=1)
    delivery = producer.send(store.topic("t"), b"x")
    store.delete_topic("t")
    with paused_after_outcome(delivery), pytest.raises(DeliveryError) as raised:
        producer.close()
    assert [type(error) for _, error in raised.value.failures] == [UnknownTopicError]


def test_an_acknowledged_record_does_not_count_toward_buffer_memory(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=HOUR_MS, batch_size=10_000, buffer_memory=1024, max_block_ms=0) as producer:
        with paused_after_outcome(producer.send(topic, bytes(2000))):
            second = producer.send(topic, b"x")
        assert second.result().offset == 1


def test_a_timeout_counts_only_the_records_without_an_outcome(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=HOUR_MS) as producer, paused_after_outcome(producer.send(topic, b"acknowledged")):
        producer.send(topic, b"pending")
        with pytest.raises(KafkaTimeoutError, match=r"^1 record was not committed"):
            producer.flush(0)


def test_with_acks_0_a_done_delivery_is_still_pending(store: kafkalite.Store) -> None:
    with store.producer(linger_ms=HOUR_MS, acks=0) as producer:
        assert producer.send(store.topic("t"), b"x").done()
        with paused_before_writing(producer.flush), pytest.raises(KafkaTimeoutError, match=r"^1 record was"):
            producer.flush(0)


@contextmanager
def paused_before_writing(commit: Callable[[], None]) -> Iterator[None]:
    """Run `commit` in a thread that waits before it writes, until the block ends."""
    pause = Pause()
    disk.on_fault_point = lambda step: pause() if step == "write" else None
    try:
        with pause.running(commit):
            yield
    finally:
        disk.on_fault_point = None


def test_flush_does_not_return_before_the_callback_of_an_acknowledged_record(store: kafkalite.Store) -> None:
    called: list[Delivery[Any]] = []
    with store.producer(linger_ms=HOUR_MS) as producer:
        delivery = producer.send(store.topic("t"), b"x")
        paused = paused_after_outcome(delivery)
        delivery.add_done_callback(called.append)
        with paused, pytest.raises(KafkaTimeoutError, match="callback"):
            producer.flush(0)
        producer.flush()
        assert called == [delivery]


def test_flush_does_not_report_a_callback_that_has_returned(store: kafkalite.Store) -> None:
    with store.producer() as producer:
        producer.send(store.topic("t"), b"x").add_done_callback(lambda _: None)
        producer.flush()
        producer.flush(0)


# asyncio


class HookedLoop(asyncio.SelectorEventLoop):
    """Calls `on_wakeup` in each thread that has just scheduled a callback."""

    on_wakeup: Callable[[], object] | None = None

    def call_soon_threadsafe(self, *arguments: Any, **options: Any) -> asyncio.Handle:  # type: ignore[override]
        hook = self.on_wakeup
        handle = super().call_soon_threadsafe(*arguments, **options)
        if hook is not None:
            hook()
        return handle


@pytest.fixture
def loop() -> Iterator[HookedLoop]:
    loop = HookedLoop()
    yield loop
    loop.close()


@pytest.mark.parametrize("call", ["flush", "close"])
def test_an_awaited_record_causes_no_timeout(loop: HookedLoop, tmp_path: Path, call: str) -> None:
    pause = Pause()

    async def scenario() -> None:
        async with aio.connect(tmp_path / "store") as store:
            topic = await store.topic("t")
            producer = store.producer(delivery_timeout_ms=1)
            loop.on_wakeup = pause
            try:
                assert (await producer.send(topic, b"x")).offset == 0
                loop.on_wakeup = None
                await (producer.flush(0) if call == "flush" else producer.close())
            finally:
                pause.resume()

    loop.run_until_complete(scenario())


@pytest.mark.real_time
@pytest.mark.parametrize("method", ["send", "send_many"])
def test_a_task_gets_the_outcome_of_its_record_and_not_an_earlier_error(
    loop: HookedLoop, tmp_path: Path, method: str
) -> None:
    """The first commit fails unexpectedly, and the retry succeeds before the loop runs again."""
    pause = Pause()
    wakeups = threading.Semaphore(0)

    def fail_once(step: str) -> None:
        if step == "write":
            disk.on_fault_point = None
            pause()
            raise RuntimeError("unexpected")

    async def scenario() -> None:
        async with aio.connect(tmp_path / "store") as store, store.producer() as producer:
            topic = await store.topic("t")
            disk.on_fault_point = fail_once
            sending = producer.send(topic, b"x") if method == "send" else producer.send_many(topic, [b"x"])
            task = asyncio.ensure_future(sending)
            for _ in range(10):  # Enough iterations for the task to start the commit and wait for it.
                await asyncio.sleep(0)
            loop.on_wakeup = wakeups.release
            pause.resume()
            assert wakeups.acquire(timeout=PATIENCE_S), "the commit did not fail"
            assert wakeups.acquire(timeout=PATIENCE_S), "the commit was not retried"
            await task
            assert [record.value async for record in topic.read()] == [b"x"]

    loop.run_until_complete(scenario())
