"""A mapping for objects that must be unique while they are in use, and that are worth keeping a little longer."""

import weakref
from collections import deque


class Recent[K, V]:
    """Keeps the last `limit` values that were added, and any others for as long as something else refers to them."""

    def __init__(self, limit: int) -> None:
        self._values: weakref.WeakValueDictionary[K, V] = weakref.WeakValueDictionary()
        self._last: deque[V] = deque(maxlen=limit)
        """Strong references, which keep the newest values alive."""

    def __getitem__(self, key: K) -> V:
        return self._values[key]

    def get(self, key: K) -> V | None:
        """Return a key's value, or None if it never had one, or if that was garbage collected."""
        return self._values.get(key)

    def add(self, key: K, value: V) -> V:
        """Set a key's value, and return it."""
        self._values[key] = value
        self._last.append(value)
        return value

    def clear(self) -> None:
        """Forget all values."""
        self._values.clear()
        self._last.clear()
