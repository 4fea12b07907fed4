"""The manual clock stands still, runs tasks when they are due, and skips the waits of kafkalite."""

import threading
import time

import kafkalite
from kafkalite.system import background, clock
from tests.kit.manual_clock import PATIENCE_S, ManualClock


def test_tasks_run_at_their_time_and_only_when_the_clock_advances() -> None:
    manual = ManualClock()
    ran = []
    with manual.installed():
        start = clock.now_ms()
        for seconds in (2, 0, 1):
            background.after(seconds, lambda: ran.append(clock.now_ms() - start))
        time.sleep(0.05)
        assert ran == []
        assert clock.now_ms() == start
        manual.advance(1.999)
        assert ran == [0, 1000]
        manual.jump(5)
        assert ran == [0, 1000]
        manual.advance(0)
        assert ran == [0, 1000, 6999]


def test_a_wait_for_records_skips_to_its_timeout() -> None:
    with ManualClock().installed(), kafkalite.connect(":memory:") as store:
        topic = store.topic("t")
        with store.share_group("g", topic) as group:
            start = clock.boot_ms()
            assert group.poll(timeout=600) == []
            assert clock.boot_ms() - start == 600_000


def test_a_task_that_is_left_runs_in_real_time() -> None:
    done = threading.Event()
    with ManualClock().installed():
        background.after(0.01, done.set)
    assert done.wait(PATIENCE_S)
