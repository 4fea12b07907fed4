"""Waits for a condition that appends to some topics of a local store make true, without reading their records."""

from collections.abc import Callable, Iterable
from typing import Any

from kafkalite.api.store import Store, engine_of
from kafkalite.api.topic import Topic
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import Interest


class Watch:
    """Watches the partitions that these topics have now. Reuse it, because it keeps its wake-up pipe between waits."""

    def __init__(self, store: Store, topics: Iterable[Topic[Any, Any]]) -> None:
        self._engine = engine_of(store)
        self.interest = Interest(log_id for topic in topics for log_id in topic._state.log_ids)

    def position(self) -> int:
        """Return a number that changes whenever a commit to the store becomes visible."""
        return self._engine.positions().published

    @lifecycle.resumable
    def wait_until(self, is_ready: Callable[[], bool], deadline: Deadline) -> None:
        """Sleep until the deadline, or until `is_ready()`, which is called after each append, and once a second."""
        self._engine.check_open()
        self._engine.wakeup.wait(self.interest, is_ready, deadline)
