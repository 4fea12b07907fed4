"""What the guard against signal handlers (`lifecycle`) knows of the running code. A forked child resets it."""

import threading
import weakref
from collections.abc import Callable
from typing import Final

from kafkalite.runtime import mutex

Action = Callable[[], object]


class MainThread:
    """The state of the only thread that runs signal handlers."""

    __slots__ = ("call", "ident", "wake")

    def __init__(self) -> None:
        self.ident = threading.main_thread().ident
        self.call: tuple[list[Action], bool] | None = None
        """The call in progress: the closes that are deferred until it ends, and whether it is resumable."""
        self.wake: Action | None = None
        """A function that interrupts the sleep of the call in progress."""


main: Final = MainThread()
registered_locks: Final[dict[int, "weakref.ref[mutex.RLock]"]] = {}
"""The locks whose holders defer every `close()`."""
