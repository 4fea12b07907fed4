"""`Topic.keys`: sorts and deserializes a backend's pages of keys."""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Any, cast

from kafkalite.api.batches import decode_records
from kafkalite.api.checked_reads import CheckedReader, OpenRead, ScanExtent
from kafkalite.api.enclosing import may_be_enclosed
from kafkalite.api.handle import TopicHandle
from kafkalite.backend.protocols import KeyListPage, Range
from kafkalite.errors import ConfigError, DeserializationError
from kafkalite.formats.serde.base import brief
from kafkalite.formats.serde.plain import BytesSerde, StrSerde
from kafkalite.formats.serde.spec import without_optional
from kafkalite.runtime.habits import refuse_pickling
from kafkalite.system import lifecycle


def check_prefix(topic: TopicHandle, prefix: object) -> None:
    """Raise `ConfigError` if there is a prefix, and the topic's keys are of a type that has none."""
    if prefix is not None and not isinstance(without_optional(topic.key_serde), (StrSerde, BytesSerde)):
        raise ConfigError(
            f"prefix={brief(prefix)} needs keys of type str or bytes, but topic {topic.name!r} was opened with "
            f"{topic.key_serde!r}: omit the prefix and filter the keys, or open the topic without key= to pass bytes"
        )


class KeyListReader:
    """A `Reader` of keys instead of records. Opening it reads the first page."""

    def __init__(self, topic: TopicHandle, prefix: bytes) -> None:
        self._topic = topic
        self._prefix = prefix
        self._page: KeyListPage | None = topic._backend.topics.keys(topic._state, prefix, b"")
        """The page that is read, and not taken yet."""
        self._ends = self._page.ends
        ranges = list(map(Range, range(len(self._ends)), self._page.starts, self._ends, strict=True))
        self.extent = ScanExtent(topic, ranges, self._page.position, len(ranges))
        self._next_start: bytes | None = None
        self._held_keys: list[bytes] = []
        """Keys that must wait, because a later page may have one that sorts before them."""

    def take(self, _decode: object, _timeout: float | None) -> Any:
        """Return an iterator of the next keys, which may be empty. This deserializes them itself."""
        topic = self._topic
        topic._handle.check_open()
        page = self._page
        if page is None:
            if self._next_start is None:
                raise StopIteration
            page = topic._backend.topics.keys(topic._state, self._prefix, self._next_start, self._ends)

        raw_keys = sorted(self._held_keys + page.keys)
        ready_count = len(raw_keys) if page.next_start is None else bisect_left(raw_keys, page.min_later_key)
        keys = self._deserialized(raw_keys[:ready_count])
        self._held_keys = raw_keys[ready_count:]
        self._next_start = page.next_start
        self._page = None
        return keys

    def _deserialized(self, raw_keys: list[bytes]) -> Iterator[Any]:
        try:
            return iter(self._topic.key_serde.deserialize_many(raw_keys))
        except DeserializationError:
            # Unlike a generator, `map` continues with the next key after its function has raised.
            return map(self._deserialize, raw_keys)

    def _deserialize(self, raw_key: bytes) -> Any:
        try:
            return self._topic.key_serde.deserialize(raw_key)
        except DeserializationError as error:
            raise DeserializationError(f"a key of topic {self._topic.name!r}: {error}") from error


class KeyIterator[K](Iterator[K]):
    """A blocking iterator of keys, whose read counts in each transaction that consumes it."""

    __reduce__ = refuse_pickling("reader")

    def __init__(self, topic: TopicHandle, read: OpenRead) -> None:
        self._topic = topic
        self._reader = CheckedReader(topic._backend, read)
        self._keys: Iterator[K] = iter(())

    def __repr__(self) -> str:
        return f"<iterator of keys from {self._topic!r}>"

    def __next__(self) -> K:
        if may_be_enclosed():
            self._reader.count()
        while True:
            for key in self._keys:  # This takes one key, without the cost of calling `next`.
                return key
            self._take_keys()

    @lifecycle.resumable
    def _take_keys(self) -> None:
        self._keys = cast("Iterator[K]", self._reader.take(decode_records, None))
