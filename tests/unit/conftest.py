"""Unit tests run in one process, on a manual clock.

A test marked `real_time` uses the system's clocks, because an event loop or a Kafka client keeps its own time. Such a
test waits for events, never for a duration. Only the tests in `test_smoke.py` may start processes.
"""

import multiprocessing.process
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kafkalite.storage.repair import check
from tests.kit.manual_clock import ManualClock

HERE = Path(__file__).parent
REAL_TIME = [HERE / name for name in ("aio", "console", "registry", "network/client", "network/server")]
"""Directories whose tests all count as marked `real_time`."""


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.path.is_relative_to(HERE / "network/replication"):
        item.add_marker(pytest.mark.needs("replication"))


@pytest.fixture(autouse=True)
def manual_clock(request: pytest.FixtureRequest) -> Iterator[ManualClock | None]:
    """The clock of this test, or `None` for a test marked `real_time`."""
    if request.node.get_closest_marker("real_time") or any(map(request.path.is_relative_to, REAL_TIME)):
        yield None
        return
    manual = ManualClock()
    with manual.installed():
        yield manual


@pytest.fixture(autouse=True)
def no_processes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test that starts a process. `check` and `repair` may: they open a suspect index in a child."""
    popen = subprocess.Popen.__init__

    def refuse(*_: object, **__: object) -> None:
        pytest.fail("this test starts a process: move it to tests/integration")

    def only_for_check(*arguments: Any, **options: Any) -> None:
        start = popen if sys._getframe(2).f_globals is vars(check) else refuse  # the caller of `subprocess.run`
        start(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        if request.path.name != "test_smoke.py" and not request.node.get_closest_marker("full"):
            patch.setattr(os, "fork", refuse, raising=False)
            patch.setattr(multiprocessing.process.BaseProcess, "start", refuse)
            patch.setattr(subprocess.Popen, "__init__", only_for_check)
        yield
