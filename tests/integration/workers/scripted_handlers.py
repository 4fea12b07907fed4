"""Handlers that do what a record's value says, and lifespans. Events go where those of `worker_handlers` go."""

import asyncio
import atexit
import os
import signal
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from typing import Any

import kafkalite
from tests.integration.workers.worker_handlers import PATIENCE_S, directory, note, values
from tests.kit.procs import KILL


def _note(what: str, text: object) -> None:
    note(what, SimpleNamespace(value=str(text).encode()))


def blocking(record: Any) -> None:
    note("began", record)
    _act(record)
    note("handled", record)


def _act(record: Any) -> None:
    match record.value.partition(b"-")[0]:
        case b"bad":
            _note("failed", time.monotonic())
            raise ValueError("this one is bad")
        case b"later":
            _note("failed", time.monotonic())
            raise kafkalite.RetryAfter(0.3)
        case b"busy" if (count := values("began").count("busy")) < 9:
            raise ValueError("this one is bad") if count == 3 else kafkalite.Defer(0.01)
        case b"mixed":
            raise ExceptionGroup("tasks", [kafkalite.Defer(0.01), ValueError("this one is bad")])
        case b"never":
            raise kafkalite.DoNotRetry("no such address") from KeyError("x")
        case b"kill":
            os.kill(os.getpid(), KILL)
        case b"exit":
            raise SystemExit(5)
        case b"quit":
            sys.exit("bad config")
        case b"interrupt":
            raise KeyboardInterrupt
        case b"block":
            time.sleep(PATIENCE_S)


class _MuteError(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")

    @property
    def __notes__(self) -> list[str]:  # type: ignore[override]
        raise RuntimeError("no notes")


def odd_failures(record: Any) -> None:
    errors = {
        b"surrogate": ValueError("ann \ud83d"),
        b"mute": _MuteError(),
        b"huge": ValueError("é" * 10_000_000),
        b"later": kafkalite.RetryAfter(7200),
    }
    if record.value != b"a":
        raise errors.get(record.value, ValueError("this one is bad"))
    note("handled", record)


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110  (the condition is in a file)
        await asyncio.sleep(0.01)


async def concurrent(record: Any) -> None:
    note("began", record)
    match record.value.partition(b"-")[0]:
        case b"gate":
            await _until((directory() / "release").exists)
        case b"hang":
            try:
                await asyncio.sleep(PATIENCE_S)
            finally:
                note("canceled", record)
        case b"bystander":  # is in flight at the first crash, and at any other unless it runs alone
            await asyncio.sleep(PATIENCE_S if values("began").count(record.value.decode()) == 1 else 0.3)
        case b"kill" | b"exit" | b"block":
            await _until(lambda: "bystander-1" in values("began"))
        case b"slow":
            await asyncio.sleep(2.6)
        case _:
            await asyncio.sleep(record.offset % 5 / 200)
    _act(record)
    note("handled", record)


def returns_a_coroutine(record: Any) -> object:
    return concurrent(record)


def with_state(record: Any, state: str) -> None:
    _note("handled", state)


def lifespan() -> Iterator[str]:
    _note("opened", "plain")
    yield str(os.getpid())
    _note("closed", len(values("handled")))


def missing_sigterm() -> Iterator[None]:
    """Behave like a main thread that began to wait just after the signal arrived."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    yield
    _note("closed", "missed")


async def store_lifespan() -> AsyncIterator[Any]:
    async with kafkalite.aio.connect(directory() / "out.klite") as store:
        yield await store.topic("out"), asyncio.get_running_loop()
    _note("closed", "store")


def returns_async_context() -> Any:
    """Only a call shows that this lifespan is asynchronous, so the pool cannot refuse it before a worker starts."""
    return asynccontextmanager(store_lifespan)()


async def copy(record: Any, state: Any) -> None:
    topic, loop = state
    assert loop is asyncio.get_running_loop()
    await topic.append(record.value)


def failing_startup() -> Iterator[None]:
    _note("opened", "failing")
    raise ConnectionError("no database")
    yield


def outage() -> Iterator[None]:
    """The second to fourth workers exit before they join the group, as when they cannot reach the server."""
    _note("opened", "outage")
    if 2 <= len(values("opened")) <= 4:
        os._exit(1)
    yield


def failing_shutdown() -> Iterator[None]:
    yield
    raise ConnectionError("not flushed")


async def without_yield() -> None: ...


def exits_with_a_thread(record: Any) -> None:
    if record.value == b"exit":
        atexit.register(note, "atexit", record)
        threading.Thread(target=time.sleep, args=(600,)).start()
    blocking(record)


async def exits_together(record: Any) -> None:
    note("began", record)
    try:
        await _until(lambda: len(values("began")) == 3)
    finally:
        raise SystemExit(5)


class UnprintableError(Exception):
    def __str__(self) -> str:
        raise RuntimeError


async def fails_oddly(record: Any) -> None:
    note("began", record)
    match record.value:
        case b"thread":
            await asyncio.to_thread(time.sleep, 600)
        case b"cancel":
            asyncio.current_task().cancel()  # type: ignore[union-attr]
            await asyncio.sleep(0)
        case b"unprintable":
            raise UnprintableError
        case b"suppress":
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(600)
        case b"never":
            raise ExceptionGroup("", [KeyError("x"), ExceptionGroup("", [kafkalite.DoNotRetry("declined")])])
        case b"later":
            raise ExceptionGroup("", [kafkalite.RetryAfter(0.02), kafkalite.RetryAfter(0.07)])


async def noted_shutdown() -> AsyncIterator[None]:
    yield
    await asyncio.sleep(0)
    _note("closed", "noted")


def blocked_startup() -> Iterator[None]:
    try:
        _note("opened", "blocked")
        time.sleep(600)
        yield
    finally:
        _note("closed", "blocked")


async def waiting_startup() -> AsyncIterator[None]:
    try:
        asyncio.get_running_loop().call_later(0.01, _note, "opened", "waiting")
        await asyncio.sleep(600)
        yield
    finally:
        _note("closed", "waiting")


async def failing_background() -> AsyncIterator[None]:
    async def fail() -> None:
        await _until(lambda: bool(values("began")))
        raise ConnectionError("lost")

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(fail())
        yield
