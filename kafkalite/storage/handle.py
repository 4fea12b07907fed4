"""StoreHandle: one opening of a store.

All handles to one store in a process share its engine. Each is closed on its own, and may be read-only. Layers below
`Store` take a handle where a closed or read-only `Store` must refuse a call, though the engine could serve it.
"""

from pathlib import Path

from kafkalite.errors import ClosedError, StorePermissionError
from kafkalite.storage.engine import Engine


class StoreHandle:
    """The part of `Store` that the layers below it use."""

    def __init__(self, engine: Engine, *, read_only: bool) -> None:
        self._engine = engine
        self._read_only = read_only
        self._closed = False

    @property
    def path(self) -> Path:
        """The store's file or directory."""
        return self._engine.place.path

    @property
    def _name(self) -> str:
        """The store, as errors name it."""
        return str(self.path)

    def _use(self) -> None:
        """Raise `ClosedError` unless the store is open."""
        if self._closed:
            raise ClosedError(f"the store {self._name} is closed: open it again with kafkalite.connect()")

    def _use_to_write(self) -> None:
        """Raise `ClosedError` unless the store is open, `StorePermissionError` when it was opened for reading."""
        if self._closed or self._read_only:
            self._use()
            raise StorePermissionError(
                f"the store {self._name} was opened with read_only=True: open it without to write"
            )


def usable_engine(handle: StoreHandle) -> Engine:
    """The engine of a handle; raises `ClosedError` if the handle is closed."""
    handle._use()
    return handle._engine
