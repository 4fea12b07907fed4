"""The reader of one key, for topics with a key index: a backend returns the key's records page by page."""

from collections import deque
from collections.abc import Callable
from typing import TypeVar

from kafkalite.backend import Backend, Fetched, KeyPage, KeyRange, Range, Reader, Source
from kafkalite.errors import CorruptRecordError, ForkedError, KafkaliteError
from kafkalite.system import lifecycle
from kafkalite.system.wakeup import Wait

T = TypeVar("T")


class KeyReader:
    """A `Reader` that gets its first page at once, which fixes its end. If it follows, it then scans new records."""

    def __init__(
        self, backend: Backend, source: Source, wanted: KeyRange, *, follow: bool = False, wait: Wait | None = None
    ) -> None:
        self._backend = backend
        self._source = source
        self._key = wanted.key
        self._follow = follow
        self._wait = wait
        self._forks = lifecycle.forks
        self._follower: Reader | None = None
        self._set(backend.history(source, wanted))

    def _set(self, page: KeyPage) -> None:
        self._pending, self._page = deque(page.records), page

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`."""
        if self._forks != lifecycle.forks:
            raise ForkedError("this iterator belongs to the parent process: read again in the child")
        while not self._pending:
            partition, _, start, end, damage = self._page
            if damage:
                self._page = self._page._replace(damage=None)
                raise CorruptRecordError(damage)
            if start >= end:
                return self._following().take(decode, timeout)
            self._set(self._backend.history(self._source, KeyRange(self._key, lambda _: partition, start, end)))  # noqa: B023
        try:
            decoded = decode(self._pending[0])
        except KafkaliteError:
            self._pending.popleft()
            raise
        self._pending.popleft()
        return decoded

    def _following(self) -> Reader:
        if not self._follow:
            raise StopIteration
        if self._follower is None:
            rest = self._source._replace(ranges=[Range(self._page.partition, self._page.end, None)], only_key=self._key)
            self._follower = self._backend.reader([rest], follow=True, wait=self._wait)
        return self._follower
