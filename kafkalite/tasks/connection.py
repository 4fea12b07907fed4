"""Opens an application's store on first use."""

import os
from collections import defaultdict
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from typing import Any

from kafkalite import connect
from kafkalite.config import ConfigMapping
from kafkalite.system.loop.threads import Threads
from kafkalite.tasks.task_store import TaskStore


class Connection:
    """Opens a `TaskStore` without a lock, which a fork could leave held. It can be pickled."""

    def __init__(self, location: str, config: ConfigMapping | None, prefix: str, result_ttl: timedelta) -> None:
        if "://" not in location and location != ":memory:":
            # The working directory may change. Unlike `Path`, this keeps a trailing slash, which means a directory.
            location = os.path.join(Path.cwd(), location)  # noqa: PTH118

        self.location = location
        self.config = config
        self.prefix = prefix
        self.result_ttl = result_ttl
        self.is_pinned = False
        """Whether `Tasks.close` must leave it open."""
        self._opened: dict[None, TaskStore] = {}
        """This has at most one item. `setdefault` decides which of several threads has opened the store."""
        self._threads_by_pid = defaultdict[int, Threads](Threads)

    @property
    def threads(self) -> Threads:
        """This process's threads for asyncio. In the loop's executor, an outage would also block name lookups."""
        return self._threads_by_pid[os.getpid()]

    @property
    def is_open(self) -> bool:
        """Whether the store has been opened."""
        return bool(self._opened)

    def __reduce__(self) -> tuple[Any, ...]:
        location = self.location
        if location == ":memory:":
            location = str(self.open().store.path)
        return Connection, (location, self.config, self.prefix, self.result_ttl)

    def open(self) -> TaskStore:
        """Return the open store."""
        if not self._opened:
            with ExitStack() as close_if_unused:
                store = close_if_unused.enter_context(connect(self.location, config=self.config))
                tasks = TaskStore(store, self.prefix, self.result_ttl)
                if self._opened.setdefault(None, tasks) is tasks:
                    close_if_unused.pop_all()
        return self._opened[None]

    def close(self) -> None:
        """Close the store if it is open."""
        threads = self._threads_by_pid.pop(os.getpid(), None)
        if threads is not None:
            threads.close()

        tasks = self._opened.pop(None, None)
        if tasks is not None:
            tasks.threads.close()
            tasks.store.close()
