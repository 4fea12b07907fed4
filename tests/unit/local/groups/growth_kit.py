"""A group's member that follows a topic while partitions are added."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from queue import Queue
from typing import Any

from kafkalite import Record
from tests.unit.local.groups.kit import PATIENCE_S, Group


@contextmanager
def following(group: Group) -> Iterator[Queue[Record[Any, Any]]]:
    """The records of a group that a thread of its own reads forever, as they come."""
    received: Queue[Record[Any, Any]] = Queue()

    def read() -> None:
        with group:
            for record in group:
                received.put(record)

    thread = threading.Thread(target=read)
    thread.start()
    try:
        yield received
    finally:
        group.stop()
        thread.join(PATIENCE_S)
        assert not thread.is_alive()
