"""The commit queue: each batch is appended once despite failures, and callbacks delay no commit."""

import errno
import threading
from collections.abc import Callable, Iterator

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.system import disk
from tests.kit.manual_clock import until

OpenStore = Callable[..., kafkalite.Store]
PATIENCE = 60
COUNT = 20_000


@pytest.fixture(autouse=True)
def _unhook() -> Iterator[None]:
    yield
    disk.on_fault_point = None


def fail_flushes(times: int) -> list[str]:
    """Make the next flushes of commits fail with EIO; returns the list in which the failures are noted."""
    failed: list[str] = []
    last: dict[int, str] = {}

    def hook(step: str) -> None:
        thread = threading.get_ident()  # the background thread may prepare a segment meanwhile
        if step == "flush" and last.get(thread) == "index commit" and len(failed) < times:
            failed.append(step)
            raise OSError(errno.EIO, "Input/output error")
        last[thread] = step

    disk.on_fault_point = hook
    return failed


@pytest.mark.parametrize("times", [1, 2])
def test_many_batches_whose_flush_failed_are_there_once(store: kafkalite.Store, times: int) -> None:
    topic = store.topic("t")
    topic.append_many([bytes(500_000)] * 2)  # a larger segment, so that nothing but the commit flushes
    values = [b"%06d" % number + bytes(60) for number in range(COUNT)]
    with store.producer() as producer:
        failed = fail_flushes(times)
        delivery = producer.send_many(topic, values)
        assert delivery.result(PATIENCE) == {0: range(2, 2 + COUNT)}
    assert len(failed) == times
    assert [record.value for record in topic.read(start=2)] == values


def test_a_callback_may_send_and_wait(store: kafkalite.Store) -> None:
    first = store.topic("first")
    second = store.topic("second")
    offsets: list[int] = []
    with store.producer() as producer:
        delivery = producer.send(first, b"1")
        delivery.add_done_callback(lambda _: offsets.append(producer.send(second, b"2").result(PATIENCE).offset))
    assert offsets == [0]  # leaving the block waits for callbacks
    assert [record.value for record in second.read()] == [b"2"]


def test_a_slow_callback_delays_no_other_delivery(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    release = threading.Event()
    with store.producer() as slow, store.producer() as other:
        slow.send(topic, b"1").add_done_callback(lambda _: release.wait(PATIENCE))
        assert slow.send(topic, b"2").result(PATIENCE).offset in (0, 1)
        assert other.send(topic, b"3").result(PATIENCE).offset == 2
        with pytest.raises(kafkalite.KafkaTimeoutError, match="callback"):
            slow.flush(0.05)
        release.set()
        slow.flush(PATIENCE)


def test_callbacks_run_in_the_order_of_the_records(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    called: list[int] = []
    with store.producer(batch_size=50) as producer:
        for number in range(300):
            delivery = producer.send(topic, b"%03d" % number)
            delivery.add_done_callback(lambda done: called.append(done.result().offset))
    assert called == sorted(called)
    assert len(called) == 300


def test_a_lingering_batch_is_tried_again_when_no_segment_could_be_prepared(store: kafkalite.Store) -> None:
    engine_of(store).allocator.is_preparing = True  # so that the commit itself prepares the next segment
    topic = store.topic("t")
    called = threading.Event()
    topic.append(bytes(400_000))
    failed: list[str] = []

    def fail(step: str) -> None:
        if step in ("zeros", "preallocate") and not failed:
            failed.append(step)
            raise OSError(errno.EIO, "Input/output error")

    with store.producer(batch_size=1_000_000) as producer:
        disk.on_fault_point = fail
        delivery = producer.send(topic, bytes(300_000))
        delivery.add_done_callback(lambda _: called.set())
        until(called.is_set)
        assert delivery.result().offset == 1
    assert failed
