"""Helpers for the tests of `kafkalite.aio`: an event loop for each test, and a deliberately slow disk."""

import asyncio
import functools
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kafkalite import aio
from kafkalite.api.store import engine_of
from kafkalite.system import disk

PATIENCE = 60.0

Test = Callable[..., Awaitable[None]]


def in_loop(test: Test) -> Callable[..., None]:
    """A test that is a coroutine, in a loop of its own that nothing may outlive."""

    @pytest.mark.real_time
    @functools.wraps(test)
    def run(*arguments: Any, **named: Any) -> None:
        asyncio.run(_alone(test(*arguments, **named)))

    return run


async def _alone(test: Awaitable[None]) -> None:
    await asyncio.wait_for(test, PATIENCE)
    left = asyncio.all_tasks() - {asyncio.current_task()}
    assert not left, left


async def soon(is_so: Callable[[], bool]) -> None:
    """Return when it is so."""
    end = time.monotonic() + PATIENCE
    while not is_so():
        assert time.monotonic() < end
        await asyncio.sleep(0.001)


async def turns(count: int) -> None:
    """Let the loop turn that often."""
    for _ in range(count):
        await asyncio.sleep(0)


def ours() -> list[str]:
    """The threads that work for loops."""
    return [thread.name for thread in threading.enumerate() if thread.name.startswith("kafkalite-aio")]


def assert_few_threads(limit: int) -> None:
    """Readers add a pool of four to the `limit`, but only if they happen to find the index in use by another thread."""
    names = ours()
    reader_count = sum(name.startswith("kafkalite-aio-reads") for name in names)
    assert reader_count <= 4
    assert len(names) - reader_count <= limit


def sockets(store: aio.Store) -> list[str]:
    """The sockets of those who wait for this store."""
    return [path.name for path in run_directory(store).glob("*.wake")]


def run_directory(store: aio.Store) -> Path:
    return engine_of(store._sync).place.run


async def values(topic: aio.Topic[Any, Any], **how: Any) -> list[Any]:
    return [record.value async for record in topic.read(**how)]


class Gate:
    """Holds the thread that comes to a fault point of the disk, until it is opened."""

    def __init__(self, fault_point: str) -> None:
        self.fault_point = fault_point
        self.reached = threading.Event()
        self._open = threading.Event()

    def on_fault_point(self, name: str) -> None:
        if name == self.fault_point:
            assert threading.current_thread() is not threading.main_thread(), f"the loop itself does {name!r}"
            self.reached.set()
            assert self._open.wait(PATIENCE), "the loop stood still"

    def open(self) -> None:
        self._open.set()


@contextmanager
def held(fault_point: str) -> Iterator[Gate]:
    """A disk whose fault point waits until the test lets it continue; from any thread but the loop's."""
    gate = Gate(fault_point)
    disk.on_fault_point = gate.on_fault_point
    try:
        yield gate
    finally:
        gate.open()
        disk.on_fault_point = None
