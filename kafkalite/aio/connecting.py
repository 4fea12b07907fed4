"""`connect`: opens a store for use with asyncio."""

import os
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from typing import Any, Unpack

from kafkalite.aio.store import Store
from kafkalite.aio.twins import complete_docstring
from kafkalite.api import store as sync
from kafkalite.api.connect import connect as blocking_connect
from kafkalite.config import ConfigMapping, StoreSettings
from kafkalite.model import Durability
from kafkalite.system.loop.threads import Threads, outcome


def connect(
    target: str | os.PathLike[str],
    *,
    durability: Durability | None = None,
    create: bool = True,
    read_only: bool = False,
    config: ConfigMapping | None = None,
    **settings: Unpack[StoreSettings],
) -> "Connecting":
    """Open a store for asyncio: `async with aio.connect(...) as store`, or `store = await aio.connect(...)`.

    The rest is as in `kafkalite.connect`.

    The store is opened in a thread, and errors are raised when the result is awaited or entered. If the task is
    canceled, the store is closed as soon as it has opened.

    Returns:
        An awaitable and asynchronous context manager that produces the open store.
    """

    def open_store() -> sync.Store:
        return blocking_connect(
            target, durability=durability, create=create, read_only=read_only, config=config, **settings
        )

    return Connecting(open_store)


complete_docstring(connect, blocking_connect)


class Connecting(Awaitable[Store], AbstractAsyncContextManager[Store]):
    """The result of `connect`. Await it or enter it once to open the store."""

    def __init__(self, connected: Callable[[], sync.Store]) -> None:
        """`connected` opens the blocking store. It is called in a thread."""
        self._open_store = connected
        self._store: Store | None = None

    def __await__(self) -> Generator[Any, None, Store]:
        return self._open().__await__()

    async def __aenter__(self) -> Store:
        self._store = await self._open()
        return self._store

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self._store is not None:
            await self._store.__aexit__(kind, error, traceback)

    async def _open(self) -> Store:
        threads = Threads()
        opening = threads.start(self._open_store)
        try:
            return Store(await outcome(opening), threads)
        except BaseException:
            # A cancellation does not stop the thread, which may still open a store that no task receives.
            threads.start(lambda: _close_abandoned(opening))
            threads.close()
            raise


def _close_abandoned(opening: "Future[sync.Store]") -> None:
    """Wait for an abandoned attempt to open a store, and close the store if it succeeds. Runs in a thread."""
    if opening.exception() is None:
        opening.result().close()
