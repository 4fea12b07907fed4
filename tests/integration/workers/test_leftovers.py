"""What a canceled attempt leaves running is detected, and attributed to that attempt only."""

import asyncio
import multiprocessing
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future, ProcessPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from kafkalite import aio
from kafkalite.workers.leftovers import Leftovers

SPAWN = multiprocessing.get_context("spawn")
BLOCK = """
import os, time
os.mkdir({0!r})
while os.path.exists({0!r}):
    time.sleep(0.01)
"""
"""Code that creates a directory, and runs until that is removed. Windows cannot remove a file that is still open."""


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110  (nothing signals it)
            await asyncio.sleep(0.01)


async def to_thread(code: str) -> None:
    await asyncio.to_thread(int)  # The next call reuses this thread.
    await asyncio.to_thread(exec, code, {})


async def thread_of_a_thread(code: str) -> None:
    inner = threading.Thread(target=exec, args=(code, {}))
    threading.Thread(target=inner.start).start()


async def thread_of_an_executor_call(code: str) -> None:
    thread = threading.Thread(target=exec, args=(code, {}))
    await asyncio.get_running_loop().run_in_executor(None, thread.start)


async def process_executor(code: str) -> None:
    executor = ProcessPoolExecutor(1, SPAWN)
    try:
        await asyncio.get_running_loop().run_in_executor(executor, exec, code, {})
    finally:
        executor.shutdown(wait=False)


class ForeignExecutor(Executor):
    def submit(self, function: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        # With this name, the thread itself is not tracked.
        threading.Thread(target=lambda: future.set_result(function(*args, **kwargs)), name="kafkalite-test").start()
        return future


async def foreign_executor(code: str) -> None:
    await asyncio.get_running_loop().run_in_executor(ForeignExecutor(), exec, code, {})


async def anyio_thread(code: str) -> None:
    await pytest.importorskip("anyio.to_thread").run_sync(exec, code, {})


async def asgiref_thread(code: str) -> None:
    await pytest.importorskip("asgiref.sync").sync_to_async(exec, thread_sensitive=False)(code, {})


async def asyncio_subprocess(code: str) -> None:
    program = await asyncio.create_subprocess_exec(sys.executable, "-c", code)
    await asyncio.shield(program.wait())


async def spawned_process(code: str) -> None:
    SPAWN.Process(target=exec, args=(code, {})).start()


@pytest.mark.parametrize(
    "handler",
    [
        to_thread,
        thread_of_a_thread,
        thread_of_an_executor_call,
        process_executor,
        foreign_executor,
        anyio_thread,
        asgiref_thread,
        asyncio_subprocess,
        spawned_process,
    ],
)
def test_a_leftover_counts_for_its_attempt_until_it_ends(handler: Any, tmp_path: Path) -> None:
    running = tmp_path / "running"

    async def main() -> None:
        leftovers = Leftovers.track()
        attempt = asyncio.create_task(handler(BLOCK.format(str(running))))
        neighbor = Leftovers.track()
        await asyncio.to_thread(int)
        await until(running.exists)

        attempt.cancel()
        await asyncio.sleep(0.01)

        try:
            assert leftovers.any_running()
            assert not neighbor.any_running()
        finally:
            running.rmdir()
        await until(lambda: not leftovers.any_running())
        await until(lambda: len(asyncio.all_tasks()) == 1)

    asyncio.run(main())


def test_the_check_does_not_take_an_exit_status() -> None:
    async def main() -> int:
        leftovers = Leftovers.track()
        program = subprocess.Popen(args=[sys.executable, "-c", "raise SystemExit(3)"])  # noqa: ASYNC220
        await until(lambda: not leftovers.any_running())
        return program.wait()

    assert asyncio.run(main()) == 3


def test_idle_executors_and_kafkalites_threads_do_not_count(tmp_path: Path) -> None:
    async def main() -> None:
        leftovers = Leftovers.track()
        with ProcessPoolExecutor(1, SPAWN) as executor:
            await asyncio.get_running_loop().run_in_executor(executor, int)
            async with aio.connect(tmp_path / "store.klite") as store:
                topic = await store.topic("events")
                await topic.append(b"value")

                assert not leftovers.any_running()

    asyncio.run(main())
