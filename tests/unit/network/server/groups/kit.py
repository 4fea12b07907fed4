"""A server for the tests of groups."""

import contextlib
from collections.abc import Iterator

import kafkalite
from kafkalite.api.store import engine_of


@contextlib.contextmanager
def serving(store: kafkalite.Store) -> Iterator[None]:
    """This process holds SERVER."""
    lock = engine_of(store).locks.server
    lock.take(0)
    lock.is_held = True
    yield
    lock.is_held = False
    lock.release()
