"""Passes `Tasks.stop` on to the share groups of an application's pools, which exist only while those run."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from kafkalite.system import forking

if TYPE_CHECKING:
    from kafkalite import ShareGroup


class Stopper:
    """A request to stop, which lasts until the pools have returned. Signal handlers use it, so it has no lock."""

    def __init__(self) -> None:
        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        self.is_requested = False
        self._groups: set[ShareGroup[Any, Any]] = set()

    def stop(self) -> None:
        """Stop the running pools, or else the next one."""
        self.is_requested = True
        for group in list(self._groups):
            group.stop()

    @contextmanager
    def watching(self, group: "ShareGroup[Any, Any]") -> Iterator[None]:
        """Stop a group if that is requested before or during the block."""
        self._groups.add(group)
        try:
            if self.is_requested:
                group.stop()
            yield
        finally:
            self._groups.discard(group)
            if not self._groups:
                self.is_requested = False
