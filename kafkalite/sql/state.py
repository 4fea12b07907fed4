"""The state of a streaming query: a dictionary that knows which of its entries have changed.

A persistent query writes the changes to a compacted topic with each commit, and loads that topic when it starts.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

GROUP: Final = b"g"
"""The prefix of a group's key. Its value is an `aggregation.AggregateGroup`."""
ROW: Final = b"r"
"""The prefix of the key of a table's row that is part of the result. Its value is a `pipeline.TableRow`."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder().decode


class QueryState:
    """Entries by key. A value is a sequence of what msgpack can hold."""

    def __init__(self) -> None:
        self._entries: dict[bytes, Any] = {}
        self._was_saved: dict[bytes, bool] = {}
        """The keys that have changed since the last `take_changes`, and whether they existed then."""
        self.get: Callable[[bytes], Any] = self._entries.get

    def load(self, saved: Mapping[bytes, bytes]) -> None:
        """Add the last version of each entry that `take_changes` has returned."""
        self._entries.update((key, _decode(value)) for key, value in saved.items())

    def keys(self, prefix: bytes) -> Iterator[bytes]:
        """Yield the keys of one kind."""
        return (key for key in self._entries if key.startswith(prefix))

    def put(self, key: bytes, value: Any) -> None:
        """Set an entry. `None` removes it."""
        self._was_saved.setdefault(key, key in self._entries)
        if value is None:
            self._entries.pop(key, None)
        else:
            self._entries[key] = value

    def discard_changes(self) -> None:
        """Forget which entries have changed."""
        self._was_saved = {}

    def take_changes(self) -> dict[bytes, bytes | None]:
        """Return the records that bring the saved state up to date, and forget the changes."""
        entries = self._entries
        was_saved = self._was_saved
        self._was_saved = {}
        changed = (key for key, existed in was_saved.items() if existed or key in entries)
        return {key: _encode(entries[key]) if key in entries else None for key in changed}
