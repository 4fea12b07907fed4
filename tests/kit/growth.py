"""Makes the index's map too small, so that write transactions are repeated."""

import itertools
from collections.abc import Callable
from typing import Any, Final

import lmdb
import pytest

from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index_map import IndexMap

TINY: Final = 1 << 16
"""A map of four pages on the platform with the largest pages."""


class _Transaction:
    """A write transaction that is aborted if `before_commit` raises."""

    def __init__(self, transaction: lmdb.Transaction, before_commit: Callable[[], None]) -> None:
        self._transaction = transaction
        self._before_commit = before_commit

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transaction, name)

    def __del__(self) -> None:
        # Cursors refer to the real transaction, which may therefore outlive this object.
        self._transaction.abort()

    def commit(self) -> None:
        # LMDB's context commits at its end, or aborts after an exception.
        with self._transaction:
            self._before_commit()


def repeat_every_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """In indexes that are opened from now on, every other write transaction finds the map full when it commits."""
    real_init = Index.__init__
    real_enlarge = IndexMap.enlarge
    seemingly_full_maps: set[IndexMap] = set()

    def open_index(self: Index, *arguments: Any, **options: Any) -> None:
        real_init(self, *arguments, **options)
        is_full = itertools.cycle((True, False))

        def before_commit() -> None:
            if next(is_full):
                seemingly_full_maps.add(self.map)
                raise lmdb.MapFullError("injected")

        def begin(_db: None = None, _parent: None = None, write: bool = False) -> Any:
            if write:
                return _Transaction(self.env.begin(write=True), before_commit)
            return self.env.begin()

        monkeypatch.setattr(self, "begin", begin)

    def enlarge(self: IndexMap) -> None:
        # An injected error does not enlarge the map, which would otherwise double with every write.
        if self in seemingly_full_maps:
            seemingly_full_maps.remove(self)
        else:
            real_enlarge(self)

    monkeypatch.setattr(Index, "__init__", open_index)
    monkeypatch.setattr(IndexMap, "enlarge", enlarge)
