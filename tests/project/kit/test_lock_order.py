"""The lock order checker detects violations."""

from itertools import permutations

import pytest

from kafkalite.storage.engine import Engine
from kafkalite.system import locks
from kafkalite.system.locks import CLEANER, TaskLock
from tests.kit import lock_order


def violations() -> list[str]:
    return [violation.partition(":")[0] for violation in lock_order.take_violations()]


def test_the_order_is_the_documented_one() -> None:
    assert f"in the order {', '.join(lock_order.ORDER)}, and" in " ".join(str(locks.__doc__).lower().split())


def test_only_the_wrong_order_is_reported(engine: Engine) -> None:
    def hold(name: str = "", *inner: str) -> None:
        if name == "cleaner":
            with TaskLock(engine.place.file, CLEANER, timeout=60):
                hold(*inner)
        elif name:
            getattr(engine.locks, name).holding(60, hold, *inner)

    names = ["recover", "cleaner", "flush", "spare", "write"]
    for outer, inner in permutations(names, 2):
        hold(outer, inner)
        is_wrong = names.index(outer) > names.index(inner)
        assert violations() == [f"the {inner} lock is acquired under the {outer} lock"] * is_wrong


def test_a_thread_that_waits_for_itself_fails_immediately(engine: Engine) -> None:
    first, second = (TaskLock(engine.place.file, CLEANER, timeout=3600) for _ in range(2))
    with first, pytest.raises(AssertionError, match="which it holds"), second:
        pass
    assert violations() == ["this thread waits for the cleaner lock, which it holds"]
