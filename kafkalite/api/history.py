"""The reader of one key, for topics with a key index: a backend returns the key's records page by page."""

from collections import deque
from collections.abc import Callable
from typing import TypeVar

from kafkalite.backend import Backend, Fetched, KeyPage, KeyRange, Source
from kafkalite.errors import CorruptRecordError, ForkedError, KafkaliteError
from kafkalite.system import lifecycle

T = TypeVar("T")


class KeyReader:
    """A `Reader` that gets its first page at once, unless the caller has it. That page fixes its end."""

    def __init__(self, backend: Backend, source: Source, wanted: KeyRange, page: KeyPage | None = None) -> None:
        self._backend = backend
        self._source = source
        self.key = wanted.key
        self._forks = lifecycle.forks
        self._set(page or backend.history(source, wanted))

    def _set(self, page: KeyPage) -> None:
        self._pending, self.page = deque(page.records), page

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:  # noqa: ARG002  (it never waits)
        """Return the next records, passed through `decode`."""
        if self._forks != lifecycle.forks:
            raise ForkedError("this iterator belongs to the parent process: read again in the child")
        while not self._pending:
            partition, _, start, end, damage = self.page
            if damage:
                self.page = self.page._replace(damage=None)
                raise CorruptRecordError(damage)
            if start >= end:
                raise StopIteration
            self._set(self._backend.history(self._source, KeyRange(self.key, lambda _: partition, start, end)))  # noqa: B023
        try:
            decoded = decode(self._pending[0])
        except KafkaliteError:
            self._pending.popleft()
            raise
        self._pending.popleft()
        return decoded
