"""The functions that generated programs call, besides those of kafkalite and of the model."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from contextvars import Context, copy_context
from itertools import chain, groupby
from threading import Thread
from typing import Any, Final

import kafkalite
from kafkalite import aio
from kafkalite.errors import ConflictError, DeliveryError, TransactionStateError, UnknownTopicError
from kafkalite.runtime.noop import never
from tests.integration.stress.programs.model import InjectedError
from tests.integration.stress.programs.progress import TemporaryError
from tests.kit.manual_clock import ManualClock, until

_END: Final = object()
_clock: Final = ManualClock()
_until_exit: Final = ExitStack()


def names(*, is_asyncio: bool) -> dict[str, Any]:
    """Return the global names that all programs of one API have."""
    errors = (ConflictError, DeliveryError, InjectedError, TemporaryError, TransactionStateError, UnknownTopicError)
    tools = (asyncio, chain, groupby, suppress, append_in_another_thread)
    shared = {item.__name__: item for item in (*errors, *tools)}
    if is_asyncio:
        return shared | {"connect": aio.connect, "spend": _spend_async, "resume_in_new_contexts": _resume_in_tasks}
    return shared | {
        "connect": kafkalite.connect,
        "spend": _clock.advance,
        "resume_in_new_contexts": _resume_in_threads,
    }


def install_manual_clock() -> None:
    """Let `spend` pass minutes at once, with the background tasks that are due in them. This lasts until the exit."""
    _until_exit.enter_context(_clock.installed())
    # An event loop waits in real time, as for a linger time, so the clock also has to run by itself.
    Thread(target=until, args=(never, "the program ends"), daemon=True).start()


async def _spend_async(seconds: float) -> None:
    await asyncio.to_thread(_clock.advance, seconds)


def append_in_another_thread(target: str, topic: str, value: int, key: str) -> None:
    """Append as a writer that has its own connection, and that no transaction encloses."""

    def append() -> None:
        with kafkalite.connect(target) as store:
            store.topic(topic, key=str, value=int).append(value, key=key)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(Context().run, append).result()


def _resume_in_threads(generator: Iterator[None]) -> None:
    """Run each step in a new copy of the caller's context, as Starlette's `StreamingResponse` does."""
    with ThreadPoolExecutor(1) as thread:
        while thread.submit(copy_context().run, next, generator, _END).result() is not _END:
            pass


async def _resume_in_tasks(generator: AsyncIterator[None]) -> None:
    """Run each step in a task of its own, as `asyncio.wait_for(anext(generator), …)` does in Python 3.11."""
    while await asyncio.ensure_future(anext(generator, _END)) is not _END:
        pass
