"""The reader of one key, for topics with a key index: a backend returns the key's records page by page."""

from collections import deque
from collections.abc import Callable
from typing import TypeVar

from kafkalite.backend.protocols import Backend, Fetched, KeyPage, KeyRange, Source
from kafkalite.errors import CorruptRecordError, ForkedError, KafkaliteError
from kafkalite.system import forking

T = TypeVar("T")


class KeyReader:
    """A `Reader` of the records in a `KeyRange`.

    It fetches its first page at once, unless the caller passes one. That page fixes where the read ends: the `start`
    and `end` of a page delimit the offsets that remain after it.
    """

    def __init__(self, backend: Backend, source: Source, key_range: KeyRange, page: KeyPage | None = None) -> None:
        self._backend = backend
        self._source = source
        self.key = key_range.key
        self._forks = forking.forks

        if page is None:
            page = backend.history(source, key_range)
        self._set_page(page)

    def _set_page(self, page: KeyPage) -> None:
        # This is one statement, so that an interrupt neither skips nor repeats the page's records.
        self._pending, self.page = deque(page.records), page

    def _fetch_page(self, partition: int, start: int, end: int) -> None:
        key_range = KeyRange(self.key, partition_of=lambda _: partition, start=start, end=end)
        self._set_page(self._backend.history(self._source, key_range))

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:  # noqa: ARG002  (it never waits)
        """Return the next records, passed through `decode`. Raises StopIteration after the last page."""
        if self._forks != forking.forks:
            raise ForkedError("this iterator belongs to the parent process: read again in the child")

        while not self._pending:
            # `damage` says why the records between this page and `start` cannot be read.
            partition, _, start, end, damage = self.page
            if damage:
                # Report the damage only once, so that the next call continues after it.
                self.page = self.page._replace(damage=None)
                raise CorruptRecordError(damage)
            if start >= end:
                raise StopIteration
            self._fetch_page(partition, start, end)

        return take_first(self._pending, decode)


def take_first[T](pending: deque[Fetched], decode: Callable[[Fetched], T]) -> T:
    """Remove and decode the first records. After a decoding error, they are gone too. After Ctrl-C, they remain."""
    try:
        decoded = decode(pending[0])
    except KafkaliteError:
        pending.popleft()
        raise
    pending.popleft()
    return decoded
