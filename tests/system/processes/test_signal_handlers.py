"""Signal handlers that call the store while they interrupt another call of it: they are served, or told so at once."""

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ClosedError, InterruptedCallError
from kafkalite.storage.index import Index
from kafkalite.system import disk
from kafkalite.system.clock import Deadline

Handle = Callable[[Callable[[], object]], None]

CALLS: dict[str, Callable[[Any, Any], object]] = {
    "append": lambda topic, _: topic.append(b"handler"),
    "append_many": lambda topic, _: topic.append_many([b"handler"]),
    "result": lambda topic, producer: producer.send(topic, b"handler").result(),
    "flush": lambda topic, producer: (producer.send(topic, b"handler"), producer.flush()),
}


@pytest.fixture
def handle() -> Iterator[Handle]:
    """Make a call the handler of SIGUSR1."""
    before = signal.getsignal(signal.SIGUSR1)
    yield lambda call: signal.signal(signal.SIGUSR1, lambda *_: call()) and None
    signal.signal(signal.SIGUSR1, before)
    disk.on_step = None


def interrupt_at(step: str) -> None:
    """Send this process the signal at the next such step on the disk that the main thread takes."""

    def hook(name: str) -> None:
        if name == step and threading.current_thread() is threading.main_thread():
            disk.on_step = None
            signal.raise_signal(signal.SIGUSR1)

    disk.on_step = hook


@pytest.mark.parametrize("step", ["write", "index commit", "flush"])
@pytest.mark.parametrize("call", CALLS)
def test_a_handler_that_would_wait_for_the_call_it_interrupts_is_told_so(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, handle: Handle, call: str, step: str
) -> None:
    store = open_store(tmp_path / "s.klite")
    topic = store.topic("t")
    errors: list[BaseException] = []
    with store.producer(linger_ms=3_600_000) as producer:

        def called() -> None:
            try:
                CALLS[call](topic, producer)
            except InterruptedCallError as error:
                errors.append(error)

        handle(called)
        interrupt_at(step)
        assert topic.append(b"interrupted").offset == 0
        assert [type(error) for error in errors] == [InterruptedCallError]
        assert "store.close()" in str(errors[0])
    left = [b"handler"] if call in ("result", "flush") else []  # what was sent is committed later
    assert [record.value for record in topic.read()] == [b"interrupted", *left]


@pytest.mark.parametrize("call", CALLS)
def test_a_handler_that_interrupts_a_look_into_the_index_does_not_wait(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, handle: Handle, call: str
) -> None:
    """Another thread may lead the flush and wait for that look, as its commit waits for the flush."""
    store = open_store(tmp_path / "s.klite")
    topic = store.topic("t")
    with store.producer(linger_ms=3_600_000) as producer:

        def called() -> None:
            with pytest.raises(InterruptedCallError):
                CALLS[call](topic, producer)

        handle(called)
        with engine_of(store).reading, engine_of(store).snapshot():
            signal.raise_signal(signal.SIGUSR1)
            time.sleep(0)  # the handler has run


def wait_for_closing() -> None:
    for thread in threading.enumerate():
        if thread.name == "kafkalite-close":
            thread.join(60)


@pytest.mark.parametrize("step", ["write", "index commit", "flush"])
def test_a_handler_closes_the_store_while_it_interrupts_an_append(tmp_path: Path, handle: Handle, step: str) -> None:
    store = kafkalite.connect(tmp_path / "s.klite")
    topic = store.topic("t")
    handle(store.close)
    interrupt_at(step)
    assert topic.append(b"interrupted").offset == 0
    wait_for_closing()
    with pytest.raises(ClosedError):
        topic.append(b"after")
    with kafkalite.connect(tmp_path / "s.klite") as again:
        assert [record.value for record in again.topic("t").read()] == [b"interrupted"]
        assert again.check().ok


def test_closing_waits_for_a_commit_in_progress_before_the_last_flush(tmp_path: Path, handle: Handle) -> None:
    store = kafkalite.connect(tmp_path / "s.klite")
    topic = store.topic("t")
    engine_of(store).flusher.settle(Deadline(10))  # so that closing has nothing to write into the index
    handle(lambda: (store.close(), time.sleep(0.3)))
    interrupt_at("index commit")
    assert topic.append(b"interrupted").offset == 0
    wait_for_closing()


def test_a_handler_closes_the_store_while_it_interrupts_a_producer(tmp_path: Path, handle: Handle) -> None:
    store = kafkalite.connect(tmp_path / "s.klite")
    topic = store.topic("t")
    producer = store.producer(linger_ms=3_600_000)  # so that this thread commits, not the background thread
    handle(store.close)
    interrupt_at("write")
    delivery = producer.send(topic, b"interrupted")
    assert delivery.result(60).offset == 0
    wait_for_closing()
    with pytest.raises(ClosedError):
        topic.append(b"after")
    with kafkalite.connect(tmp_path / "s.klite") as again:
        assert [record.value for record in again.topic("t").read()] == [b"interrupted"]
        assert again.check().ok


def test_a_handler_closes_the_store_while_it_interrupts_a_reader(
    tmp_path: Path, handle: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = kafkalite.connect(tmp_path / "s.klite")
    topic = store.topic("t")
    topic.append(b"v")
    look = Index.seen
    handle(store.close)

    def interrupted(index: Index, transaction: Any) -> Any:
        monkeypatch.setattr(Index, "seen", look)
        signal.raise_signal(signal.SIGUSR1)
        return look(index, transaction)

    monkeypatch.setattr(Index, "seen", interrupted)
    with contextlib.suppress(ClosedError):  # which its next look may meet
        assert topic.end_offsets() == {0: 1}
    wait_for_closing()
    with pytest.raises(ClosedError):
        topic.end_offsets()
    with kafkalite.connect(tmp_path / "s.klite") as again:
        assert again.check().ok


@pytest.mark.parametrize("call", ["commit", "close"])
def test_a_handler_that_interrupts_a_share_group_does_not_wait_for_it(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, handle: Handle, call: str
) -> None:
    store = open_store(tmp_path / "s.klite")
    store.topic("t").append(b"v")
    refused: list[object] = []
    with store.share_group("g", ["t"]) as group:

        def called() -> None:
            with pytest.raises(InterruptedCallError):
                getattr(group, call)()
            refused.append(call)

        handle(called)
        interrupt_at("index commit")
        assert [record.value for record in group.records()] == [b"v"]
    assert refused == [call]
