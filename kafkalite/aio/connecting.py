"""`connect`, which opens a store for the tasks of a loop."""

import os
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from typing import Any, Unpack

from kafkalite.aio.store import Store
from kafkalite.aio.threads import Threads, outcome
from kafkalite.api import store as sync
from kafkalite.api.connect import connect as blocking_connect
from kafkalite.config import ConfigMapping, StoreSettings
from kafkalite.model import Durability


def connect(
    target: str | os.PathLike[str],
    *,
    durability: Durability | None = None,
    create: bool = True,
    read_only: bool = False,
    config: ConfigMapping | None = None,
    **settings: Unpack[StoreSettings],
) -> "Connecting":
    """Open a store for the tasks of a loop: `async with aio.connect(…) as store`, or `store = await aio.connect(…)`.

    Arguments, settings and errors are those of `kafkalite.connect`. A thread opens the store.
    """

    def connected() -> sync.Store:
        return blocking_connect(
            target, durability=durability, create=create, read_only=read_only, config=config, **settings
        )

    return Connecting(connected)


class Connecting(Awaitable[Store], AbstractAsyncContextManager[Store]):
    """What `connect` returns: a store that opens when this is awaited or entered, once."""

    def __init__(self, connected: Callable[[], sync.Store]) -> None:
        self._connected = connected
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
        opening = threads.start(self._connected)
        try:
            return Store(await outcome(opening), threads)
        except BaseException:
            threads.start(lambda: _let_go(opening))
            threads.close()
            raise


def _let_go(opening: "Future[sync.Store]") -> None:
    """Close a store whose opening was cancelled, if it could be opened. Runs in a thread."""
    if opening.exception() is None:
        opening.result().close()
