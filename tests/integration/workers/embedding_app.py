"""Programs that run a pool of tasks in a thread. Each prints "worker PID" once its pool has run a task."""

import asyncio
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
import warnings
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

from kafkalite.tasks import Tasks
from tests.integration.workers.worker_handlers import PATIENCE_S, directory

tasks = Tasks(directory() / "jobs.klite")


@tasks.task
def worker_pid() -> int:
    return os.getpid()


@tasks.task
def sleep(seconds: float, marker: str) -> None:
    Path(marker).touch()
    time.sleep(seconds)
    print("slept", flush=True)


def report_worker() -> int:
    pid = worker_pid.enqueue().get(timeout=PATIENCE_S)
    os.write(1, f"worker {pid}\n".encode())
    return pid


def in_thread(*, daemon: bool = False) -> threading.Thread:
    thread = threading.Thread(target=tasks.run, daemon=daemon)
    thread.start()
    report_worker()
    return thread


def in_daemon_thread() -> None:
    in_thread(daemon=True)


def in_executor() -> None:
    ThreadPoolExecutor().submit(tasks.run)
    report_worker()


def in_event_loop() -> None:
    async def main() -> None:
        running = asyncio.create_task(asyncio.to_thread(tasks.run))
        await asyncio.to_thread(report_worker)
        running.cancel()

    asyncio.run(main())


def in_child_process() -> None:
    multiprocessing.get_context("spawn").Process(target=in_thread).start()


def after_main_thread() -> None:
    def run_late() -> None:
        threading.main_thread().join()
        tasks.run()

    tasks.counts()
    threading.Thread(target=run_late).start()


def exit_during_task(seconds: float) -> None:
    logging.basicConfig()
    in_thread()
    marker = directory() / "began"
    sleep.enqueue(seconds, str(marker))
    while not marker.exists():
        time.sleep(0.01)


def stop_and_restart() -> None:
    tasks.stop()
    tasks.run()

    thread = in_thread()
    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    assert logging.root.handlers == []
    tasks.stop()
    thread.join()
    assert "tasks.dead-letters" not in tasks.store.topics()


def fork() -> None:
    warnings.simplefilter("ignore", DeprecationWarning)
    in_thread()
    child = os.fork()
    if child == 0:
        tasks.stop()
        tasks.close()
        sys.exit(0)
    assert os.waitpid(child, 0)[1] == 0
    report_worker()


def lose_exit_status() -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    in_thread()
    os.kill(report_worker(), signal.SIGKILL)
    report_worker()


def web_app() -> object:
    from fastapi import FastAPI  # Workers do not need it.

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        running = asyncio.create_task(asyncio.to_thread(tasks.run))
        await asyncio.to_thread(report_worker)
        yield
        if os.environ["CALLS_STOP"] == "True":
            tasks.stop()
            await running

    return FastAPI(lifespan=lifespan)


def wsgi_app() -> object:
    in_thread()
    return print  # No request arrives.
