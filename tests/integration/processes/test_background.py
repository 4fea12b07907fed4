"""Integration tests that extend `tests/unit/system/test_background.py`."""

import signal
import threading

from kafkalite.system.background import BackgroundThread
from tests.unit.system.kit import PATIENCE


def test_signal_handler_may_schedule_a_task_while_it_interrupts_scheduling() -> None:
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
