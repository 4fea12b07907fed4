"""Locks between threads that an interrupt cannot leave held. Use them wherever the application's main thread may run.

CPython 3.14 runs signal handlers after a `with` statement has called an `__enter__` in C, but before the block is
protected (https://github.com/python/cpython/issues/148874, fixed in 3.15). Ctrl-C then leaves one of `threading`'s
locks held. It runs no handler when a Python function returns, or when a `for` statement gets an item. So these classes
acquire the lock as an iterator's step, in a Python `__enter__`.

Their other methods, including `__exit__`, are the inner lock's own, because a Python function can be interrupted
before its first line. That lock is created through `threading`, which gevent may have patched.
"""

import threading
from collections.abc import Callable
from operator import attrgetter


class _Mutex:
    __slots__ = ("__exit__", "__weakref__", "_acquisitions", "acquire", "release")

    def __init__(self, inner: "threading.Lock | threading.RLock") -> None:
        self.acquire = inner.acquire
        self.release = inner.release
        self.__exit__: Callable[..., None] = inner.__exit__
        self._acquisitions = iter(inner.acquire, False)

    def __enter__(self) -> None:
        for _ in self._acquisitions:
            return


class Lock(_Mutex):
    """Like `threading.Lock`."""

    __slots__ = ("locked",)

    def __init__(self) -> None:
        inner = threading.Lock()
        super().__init__(inner)
        self.locked = inner.locked


class RLock(_Mutex):
    """Like `threading.RLock`."""

    __slots__ = ("is_native", "is_own")

    def __init__(self) -> None:
        inner = threading.RLock()
        super().__init__(inner)
        # `RLock` has no public way to ask for its owner. `threading.Condition` relies on this method too.
        self.is_own: Callable[[], bool] = attrgetter("_is_owned")(inner)
        """Returns whether the calling thread holds the lock."""
        self.is_native = type(inner).__module__ == "_thread"
        """Whether the lock is Python's own, rather than gevent's."""


class Condition(_Mutex):
    """Like `threading.Condition`, whose `with` block an interrupt can leave locked on any version of Python."""

    __slots__ = ("notify", "notify_all", "wait", "wait_for")

    def __init__(self) -> None:
        inner = threading.RLock()
        super().__init__(inner)
        condition = threading.Condition(inner)
        self.notify = condition.notify
        self.notify_all = condition.notify_all
        self.wait = condition.wait
        self.wait_for = condition.wait_for
