"""A program that catches Ctrl-C and continues, as a notebook does: no interrupt leaves a lock held."""

import contextlib
import gc
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any, Self

import pytest

import kafkalite
from kafkalite.api.batches import Batches
from kafkalite.api.store import engine_of
from kafkalite.errors import DeliveryError
from kafkalite.system.disk import OpenFile

PACKAGE = str(Path(kafkalite.__file__).parent)
PATIENCE = 30

CALLS: dict[str, Callable[[kafkalite.Topic[bytes, Any], kafkalite.Producer], object]] = {
    "append": lambda topic, _: topic.append(b"v"),
    "send": lambda topic, producer: producer.send(topic, b"v").result(),
    "send_many": lambda topic, producer: producer.send_many(topic, [b"v", b"w"]).result(),
    "flush": lambda _, producer: producer.flush(),
    "read": lambda topic, _: next(topic.read()),
    "end_offsets": lambda topic, _: topic.end_offsets(),
}


class Interrupt:
    """KeyboardInterrupt at the n-th moment inside kafkalite at which Python looks for signals; 0 only counts.

    Those are the entry of a function and the return from a call. The traceback is kept, as a notebook keeps it.
    """

    def __init__(self, at: int) -> None:
        self._at = at
        self.moments = 0
        self.where = "nowhere"
        self.error: BaseException | None = None

    def __enter__(self) -> Self:
        self._previous_hook = sys.unraisablehook
        sys.unraisablehook = self._report_unraisable

        self._held = self._moment  # if it raises in a finalizer, Python 3.11 lets go of it and may then call it
        sys.setprofile(self._held)
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        sys.setprofile(None)
        sys.unraisablehook = self._previous_hook

        self.error = error
        return isinstance(error, KeyboardInterrupt)

    def _report_unraisable(self, details: "sys.UnraisableHookArgs") -> None:
        """Python drops an interrupt in a finalizer, or in a generator that it closes. Anything else is a failure."""
        if not isinstance(details.exc_value, KeyboardInterrupt):
            self._previous_hook(details)

    def _moment(self, frame: FrameType, event: str, function: Any) -> None:
        if event in ("call", "c_return") and frame.f_code.co_filename.startswith(PACKAGE):
            self.moments += 1
            if self.moments == self._at:
                self.where = f"{frame.f_code.co_filename}:{frame.f_lineno} {event} {function}"
                raise KeyboardInterrupt


def test_an_interrupt_in_a_finalizer_does_not_fail_the_test(tmp_path: Path) -> None:
    """Any call can be the one that drops the last reference to a file, or that starts the garbage collector."""
    with (tmp_path / "segment").open("wb") as file:
        open_file = OpenFile(file.fileno())
        gc.collect()  # No other finalizer may come first.
        with Interrupt(1) as interrupt:
            del open_file

    assert "disk.py" in interrupt.where
    assert interrupt.error is None


@pytest.mark.parametrize("call", CALLS)
def test_an_interrupt_at_any_moment_leaves_no_lock_held(
    open_store: Callable[..., kafkalite.Store], call: str, tmp_path: Path
) -> None:
    store = open_store(tmp_path / "s.klite", durability="interval")
    topic = store.topic("t")
    producer = store.producer(linger_ms=3_600_000)
    topic.append(b"first")
    CALLS[call](topic, producer)
    at = 1
    while True:
        with Interrupt(at) as interrupt:
            CALLS[call](topic, producer)
        assert served_elsewhere(store), f"a lock is held after an interrupt at {interrupt.where}"
        if interrupt.moments < at:
            break
        # Commit what the interrupted call had queued. Otherwise each call has more to do than the one before.
        with contextlib.suppress(DeliveryError):
            producer.flush()
        at += 1
    assert at > 3
    with contextlib.suppress(DeliveryError):
        producer.close()


# Once broken: interrupted while it sealed a batch, the producer forgot the batch, and `result()` did not return.
@pytest.mark.parametrize("call", ["send", "send_many", "flush"])
def test_an_interrupt_at_any_moment_loses_nothing_that_was_sent(
    open_store: Callable[..., kafkalite.Store], call: str, tmp_path: Path
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t")
    producer = store.producer(linger_ms=3_600_000)
    at = 1
    while True:
        sent = [b"%d, first" % at, b"%d, second" % at]
        deliveries = [producer.send(topic, value) for value in sent]
        with Interrupt(at) as interrupt:
            CALLS[call](topic, producer)
        producer.flush()
        stored = [record.value for record in topic.tail(4) if record.value in sent]
        assert stored == sent, f"lost or doubled by an interrupt at {interrupt.where}"
        assert all(delivery.done() for delivery in deliveries)
        if interrupt.moments < at:
            break
        at += 1
    assert at > 3
    producer.close()


def test_after_an_interrupt_at_any_moment_batches_are_still_committed_when_due(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t")
    at = 1
    while True:
        with store.producer(linger_ms=0) as producer:
            with Interrupt(at) as interrupt:
                producer.send(topic, b"v")
            committed = threading.Event()
            producer.send(topic, b"w", partition=0).add_done_callback(lambda _, done=committed: done.set())
            assert committed.wait(PATIENCE), f"nothing is due after an interrupt at {interrupt.where}"
        if interrupt.moments < at:
            break
        at += 1
    assert at > 3


def test_share_group_continues_after_an_interrupt_at_any_moment(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    store.topic("t")
    at = 1
    with store.share_group("g", ["t"]) as group:
        while True:
            with Interrupt(at) as interrupt:
                group.poll(timeout=0)
            assert group.poll(timeout=0) == []
            if interrupt.moments < at:
                break
            at += 1
    assert at > 3


# Once broken: the batch that the interrupted call had read was left out.
@pytest.mark.parametrize("take", [next, Batches.next_records], ids=["batches", "read"])
def test_reader_continues_after_an_interrupt_at_any_moment(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, take: Callable[[Any], Any]
) -> None:
    topic = open_store(tmp_path / "s.klite", durability="none").topic("t")
    for first in range(0, 6, 2):
        topic.append_many([b"%d" % first, b"%d" % (first + 1)])

    def take_all() -> None:
        with contextlib.suppress(StopIteration):
            while True:
                taken.append(take(reader))

    at = 1
    while True:
        taken: list[Any] = []
        reader = topic.batches()
        with Interrupt(at) as interrupt:
            take_all()
        take_all()
        values = [record.value for batch in taken for record in batch]
        assert values == [b"%d" % number for number in range(6)], f"after an interrupt at {interrupt.where}"
        if interrupt.moments < at:
            break
        at += 1
    assert at > 3


def test_a_store_is_flushed_at_its_interval_after_an_interrupt_at_any_moment(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path
) -> None:
    store = open_store(tmp_path / "s.klite", durability="interval", flush_interval_ms=1)
    topic = store.topic("t")
    at = 1
    while True:
        with Interrupt(at) as interrupt:
            topic.append(b"v")
        topic.append(b"w")
        end = time.monotonic() + PATIENCE
        while engine_of(store)._needs_flush and time.monotonic() < end:
            time.sleep(0.001)
        assert not engine_of(store)._needs_flush, f"not flushed after an interrupt at {interrupt.where}"
        if interrupt.moments < at:
            break
        at += 1
    assert at > 3


def served_elsewhere(store: kafkalite.Store) -> bool:
    """Whether another thread can append and read."""

    def work() -> None:
        topic = store.topic("elsewhere")
        topic.append(b"v")
        topic.end_offsets()
        store.flush()

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(PATIENCE)
    return not thread.is_alive()
