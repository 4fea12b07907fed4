"""`connect`: opens a store for use with asyncio."""

import os
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from typing import Any, Unpack

from kafkalite.aio.store import Store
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

    A store is a file, a directory, a temporary store, or a connection to a kafkalite server or an Apache Kafka cluster.
    Durability and the other settings belong to the store, not to this handle: they are saved when the store is created,
    and must match when it is opened again.

    The store is opened in a thread, and errors are raised when the result is awaited or entered. If the task is
    canceled, the store is closed as soon as it has opened.

    Args:
        target: A path with a suffix ("shop.klite") is a single file. An existing directory, or a path that has no
            suffix or ends in a separator, is a directory store. ":memory:" is a private store that is deleted on close.
            "kafka://host:9092" is a connection; separate multiple brokers with commas.
        durability: With "commit", the default for a new store, records are on disk before they are acknowledged or
            visible. With "interval", a process crash loses nothing, and a power failure loses at most the last
            `flush_interval_ms`. With "none", the store is flushed on close. `None` accepts the store's setting.
        create: Whether to create the store if it does not exist. Its parent directory must exist, as for `sqlite3`.
        read_only: Whether to reject writes through this handle. Ignored for ":memory:". A store that this user
            may only read is opened that way in any case. One with several hard links can only be opened that way.
        config: Store settings by their dotted Kafka names. For `kafka://`, the connection settings instead, such as
            `security.protocol`, `sasl.username` and `sasl.password`.
        **settings: Store settings, such as `flush_interval_ms`, `segment_bytes` and `max_commit_bytes`. See "Store
            settings" in the settings reference.

    Returns:
        An awaitable and asynchronous context manager that produces the open store.

    Raises:
        StoreNotFoundError: The store does not exist and cannot be created.
        NotAStoreError: The path contains something other than a store.
        StoreSettingsError: A setting differs from the existing store's.
        StorePermissionError: The store's files are not accessible.
        StoreVersionError: The store was written in a newer format, or a process of another release has it open.
        StoreLocationError: The parent directory is missing, or the location is unsafe, such as a network file system.
        CorruptRecordError: The journal is damaged.
        ConfigError: A setting is unknown or invalid.
        KafkaTimeoutError: No broker could be reached.
        AuthenticationError: The credentials were rejected, or the broker's certificate is not trusted.
        UnsupportedError: The `kafka` extra is missing, or store settings were passed for Apache Kafka.
    """

    def open_store() -> sync.Store:
        return blocking_connect(
            target, durability=durability, create=create, read_only=read_only, config=config, **settings
        )

    return Connecting(open_store)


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
