"""Changes to the steps by which a writer connects the tables of readers. They affect only commits in Python."""

import threading
from collections.abc import Callable
from typing import Final

from kafkalite.storage.index.reader_tables import ReaderTables

NAMES: Final = ("before-step-2", "after-step-2", "before-step-3", "during-step-3", "after-step-3")


class Trap:
    """Holds a commit of this process at a step, so that the test can kill or pause the process there."""

    def __init__(self, on_trapped: Callable[[], None]) -> None:
        self._on_trapped = on_trapped
        self._armed_step = ""
        self._released = threading.Event()
        protect_readers = ReaderTables.protect_readers
        announce = ReaderTables.announce

        def protect_readers_with_traps(tables: ReaderTables) -> None:
            self._reach(tables, "before-step-2")
            protect_readers(tables)
            self._reach(tables, "after-step-2")

        def announce_with_traps(tables: ReaderTables, number: int) -> None:
            self._reach(tables, "before-step-3")
            if self._armed_step == "during-step-3":
                # Only the writer's own table and one other get the number.
                for words, committed, *_ in tables.views[:2]:
                    words[committed] = number
                self._reach(tables, "during-step-3")
            announce(tables, number)
            self._reach(tables, "after-step-3")

        ReaderTables.protect_readers = protect_readers_with_traps
        ReaderTables.announce = announce_with_traps

    def arm(self, step: str) -> None:
        self._released = threading.Event()
        self._armed_step = step

    def release(self) -> None:
        self._released.set()

    def _reach(self, tables: ReaderTables, step: str) -> None:
        is_shared_store = len(tables.views) > 1  # The process also opens its backups.
        if step == self._armed_step and is_shared_store:
            self._armed_step = ""
            released = self._released
            self._on_trapped()
            released.wait()


def remove_step_2() -> None:
    ReaderTables.protect_readers = lambda _tables: None
