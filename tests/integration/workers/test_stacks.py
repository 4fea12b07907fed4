"""The stack at which a thread, a task or a whole worker hangs."""

import asyncio
import multiprocessing
import os
import re
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

from kafkalite.workers import stacks
from kafkalite.workers.time_limits import await_within
from tests.kit import procs

HOLD_THE_GIL = """
import re, threading
def größe():
    dumps.enable()
    pipe.send(threading.get_ident())
    re.match("(a+)+$", "a" * 99 + "b")
größe()
"""


def functions(stack: str) -> list[str]:
    return re.findall(r", line \d+, in (.*)", stack)


def own_stack() -> str:
    return stacks.of_thread(threading.get_ident())


def test_a_threads_stack_starts_at_the_handler() -> None:
    with ThreadPoolExecutor(1) as executor:
        stack = executor.submit(own_stack).result()

    assert stack.startswith("Stack (most recent call last):\n")
    assert functions(stack)[0] == "own_stack"
    assert "    return stacks.of_thread(threading.get_ident())\n" in stack


def test_a_stack_omits_the_frames_of_the_pool() -> None:
    async def handle() -> str:
        return own_stack()

    with ThreadPoolExecutor(1) as executor:
        awaited = executor.submit(asyncio.run, await_within(None, handle)).result()

    assert functions(str(awaited.value))[0] == "handle"


def test_a_deep_stack_keeps_its_innermost_frames() -> None:
    def descend(depth: int) -> str:
        if depth % 2:  # Equal lines would be collapsed.
            return descend(depth - 1)
        return descend(depth - 1) if depth else own_stack()

    stack = descend(300)

    assert 5000 < len(stack) < 6144
    assert "own_stack" in functions(stack)


def test_an_unknown_thread_has_no_stack() -> None:
    assert stacks.of_thread(1) == ""


async def in_task_group(coroutine: Any) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(coroutine)


AWAITS: dict[str, Any] = {
    "directly": lambda coroutine: coroutine,
    "task": asyncio.create_task,
    "gather": asyncio.gather,
    "wait_for": lambda coroutine: asyncio.wait_for(coroutine, 100),
    "wait": lambda coroutine: asyncio.wait([asyncio.create_task(coroutine)]),
    "task group": in_task_group,
}


@pytest.mark.parametrize("kind", AWAITS)
def test_a_tasks_stack_follows_its_awaits(kind: str) -> None:
    hangs = asyncio.Event()

    async def rows() -> AsyncIterator[None]:
        hangs.set()
        await asyncio.sleep(100)
        yield

    async def query() -> None:
        async for _ in rows():
            pass

    async def handler() -> None:
        await AWAITS[kind](query())

    async def main() -> str:
        task = asyncio.create_task(handler())
        await hangs.wait()
        return await asyncio.to_thread(stacks.of_task, task)

    names = functions(asyncio.run(main()))

    assert names[0] == "handler"
    assert names[-3:] == ["query", "rows", "sleep"]


@pytest.mark.gate
def test_a_worker_that_holds_the_gil_is_dumped() -> None:
    procs.need_signals()
    context = multiprocessing.get_context("spawn")
    reader, writer = context.Pipe(duplex=False)
    with reader, writer, closing(stacks.StackDumps()) as dumps:
        worker = context.Process(target=exec, args=(HOLD_THE_GIL, {"dumps": dumps, "pipe": writer}))
        worker.start()
        try:
            assert worker.pid is not None
            assert reader.poll(60)
            thread_id = reader.recv()

            samples = (functions(dumps.of_thread(worker.pid, thread_id)) for _ in range(100))

            assert ["größe", "match"] in samples
            assert dumps.of_thread(worker.pid, 1) == ""
            assert worker.is_alive()
        finally:
            worker.kill()
            worker.join()


def test_a_process_that_has_not_enabled_dumps_is_unharmed() -> None:
    with closing(stacks.StackDumps()) as dumps:
        assert dumps.of_thread(os.getpid(), threading.get_ident()) == ""
