"""The background thread: tasks run once, when due, whatever the others do; the thread ends and starts again."""

import logging
import signal
import threading
import time
from types import SimpleNamespace

import pytest

from kafkalite import clock
from kafkalite.processes import background
from kafkalite.processes.background import BackgroundThread

PATIENCE = 60


def test_tasks_run_in_the_order_in_which_they_are_due(monkeypatch: pytest.MonkeyPatch) -> None:
    ran: list[str] = []
    begin, done = threading.Event(), threading.Event()
    tasks = BackgroundThread()
    tasks.after(0, begin.wait)
    start = time.monotonic()
    with monkeypatch.context() as patch:
        patch.setattr(clock, "monotonic", lambda: start)  # all are asked for at one moment
        tasks.after(0.08, done.set)
        tasks.after(0.06, lambda: ran.append("last"))
        tasks.after(0.04, lambda: ran.append("second"))
        tasks.after(0.02, lambda: ran.append("first"))
    begin.set()
    assert done.wait(PATIENCE)
    assert ran == ["first", "second", "last"]
    assert time.monotonic() - start >= 0.08


def test_tasks_due_at_once_keep_their_order() -> None:
    ran: list[int] = []
    done = threading.Event()
    tasks = BackgroundThread()
    for number in range(100):
        tasks.after(0, lambda number=number: ran.append(number))  # type: ignore[misc]
    tasks.after(0, done.set)
    assert done.wait(PATIENCE)
    assert ran == sorted(ran)


@pytest.mark.parametrize("error", [ValueError, SystemExit, KeyboardInterrupt])
def test_a_task_that_raises_is_logged_and_the_next_one_runs(
    caplog: pytest.LogCaptureFixture, error: type[BaseException]
) -> None:
    def fail() -> None:
        raise error

    done = threading.Event()
    tasks = BackgroundThread()
    with caplog.at_level(logging.ERROR, "kafkalite"):
        tasks.after(0, fail)
        tasks.after(0, done.set)
        assert done.wait(PATIENCE)
    assert error.__name__ in caplog.text


def test_the_thread_goes_when_idle_and_comes_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(background, "IDLE_SECONDS", 0.01)
    tasks = BackgroundThread()
    for _ in range(3):
        done = threading.Event()
        tasks.after(0, done.set)
        assert done.wait(PATIENCE)
        thread = tasks._thread
        if thread is not None:
            thread.join(PATIENCE)
            assert not thread.is_alive()
        assert tasks._thread is None


def test_a_task_may_ask_for_another() -> None:
    done = threading.Event()
    tasks = BackgroundThread()
    tasks.after(0, lambda: tasks.after(0, done.set))
    assert done.wait(PATIENCE)


def test_a_child_starts_without_the_tasks_of_its_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(background, "_background", BackgroundThread())
    background.after(3600, lambda: None)
    before = background._background
    background.forget()
    assert background._background is not before
    assert background._background._thread is None


def test_a_signal_handler_may_ask_while_it_interrupts_one_who_asks() -> None:
    """The handler runs between any two instructions of `after`."""
    tasks = BackgroundThread()
    ran: list[int] = []
    asked = 0

    def ask(*_: object) -> None:
        nonlocal asked
        asked += 1
        tasks.after(0, lambda: ran.append(1))

    before = signal.signal(signal.SIGALRM, ask)
    signal.setitimer(signal.ITIMER_REAL, 1e-4, 1e-4)
    try:
        for _ in range(20_000):
            ask()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    done = threading.Event()
    tasks.after(0, done.set)
    assert done.wait(PATIENCE)
    assert len(ran) == asked > 20_000


def test_a_signal_handler_starts_no_thread_while_one_is_starting(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine each handler waited for a thread of its own, and was interrupted by the next handler."""
    tasks, done = BackgroundThread(), threading.Event()
    made: list[threading.Thread] = []

    class Slow(threading.Thread):
        def start(self) -> None:
            made.append(self)
            super().start()
            if len(made) == 1:
                tasks.after(0, done.set)

        def is_alive(self) -> bool:
            return False

    monkeypatch.setattr(background, "threading", SimpleNamespace(**vars(threading) | {"Thread": Slow}))
    tasks.after(0, int)
    assert done.wait(PATIENCE)
    assert len(made) == 1
