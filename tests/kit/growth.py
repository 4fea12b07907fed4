"""Makes the index's map too small, so that write transactions are repeated."""

import contextlib
import itertools
from collections.abc import Iterator
from typing import Any, Final

import lmdb
import pytest

from kafkalite.storage.index.index import Index
from kafkalite.storage.index.index_map import IndexMap

TINY: Final = 1 << 16
"""A map of four pages on the platform with the largest pages."""


def repeat_every_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """In indexes that are opened from now on, every other write transaction finds the map full when it commits."""
    opening, enlarge = Index.__init__, IndexMap.enlarge
    injected: set[IndexMap] = set()

    def open_index(self: Index, *arguments: Any, **options: Any) -> None:
        opening(self, *arguments, **options)
        is_full = itertools.cycle((True, False))

        @contextlib.contextmanager
        def failing() -> Iterator[lmdb.Transaction]:
            with self.env.begin(write=True) as transaction:
                yield transaction
                if next(is_full):
                    injected.add(self.map)
                    raise lmdb.MapFullError("injected")

        def begin(_db: None = None, _parent: None = None, write: bool = False) -> Any:
            return failing() if write else self.env.begin()

        monkeypatch.setattr(self, "begin", begin)

    monkeypatch.setattr(Index, "__init__", open_index)
    monkeypatch.setattr(IndexMap, "enlarge", lambda self: injected.remove(self) if self in injected else enlarge(self))
