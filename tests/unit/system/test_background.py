"""The background thread: tasks run once and when due; the thread exits when idle and restarts."""

import logging
import threading
from functools import partial
from types import SimpleNamespace

import pytest

from kafkalite.system import background, clock
from kafkalite.system.background import BackgroundThread
from tests.unit.system.kit import PATIENCE

pytestmark = pytest.mark.real_time  # the manual clock replaces the scheduler that these tests are about


def test_tasks_run_in_the_order_in_which_they_are_due(monkeypatch: pytest.MonkeyPatch) -> None:
    ran: list[str] = []
    tasks = BackgroundThread()
    monkeypatch.setattr(clock, "monotonic", lambda: 0)
    for seconds, name in ((3600, "last"), (2400, "second"), (1200, "first")):
        tasks.after(seconds, partial(ran.append, name))
    for now, expected in ((1199, []), (2400, ["first", "second"]), (3600, ["first", "second", "last"])):
        monkeypatch.setattr(clock, "monotonic", lambda now=now: now)
        assert tasks.finish(PATIENCE)
        assert ran == expected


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


def test_thread_exits_when_idle_and_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(background, "IDLE_SECONDS", 0)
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


def test_task_may_schedule_another() -> None:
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


def test_a_signal_handler_starts_no_thread_while_one_is_starting(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine each handler waited for a thread of its own, and was interrupted by the next handler."""
    tasks = BackgroundThread()
    done = threading.Event()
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


def interrupt(_state: object) -> None:
    """Ctrl-C, just before a wait of `threading` takes its lock again."""
    raise KeyboardInterrupt


def test_ctrl_c_while_the_thread_starts_is_raised_as_such(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(_thread: threading.Thread) -> None:
        started = threading.Event()
        monkeypatch.setattr(started._cond, "_acquire_restore", interrupt)  # type: ignore[attr-defined]
        started.wait(0)

    tasks = BackgroundThread()
    done = threading.Event()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start)
        with pytest.raises(KeyboardInterrupt):
            tasks.after(0, done.set)
    assert tasks.finish(PATIENCE)
    assert done.is_set()


def test_ctrl_c_while_waiting_for_tasks_is_raised_as_such(monkeypatch: pytest.MonkeyPatch) -> None:
    tasks = BackgroundThread()
    proceed = threading.Event()
    interrupted = threading.Event()
    tasks.after(0, partial(proceed.wait, PATIENCE))
    monkeypatch.setattr(interrupted._cond, "_acquire_restore", interrupt)  # type: ignore[attr-defined]
    with monkeypatch.context() as patch:
        patch.setattr(threading, "Event", lambda: interrupted)
        with pytest.raises(KeyboardInterrupt):
            tasks.finish(0)
    proceed.set()
    assert tasks.finish(PATIENCE)
