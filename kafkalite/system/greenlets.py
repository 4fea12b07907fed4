"""gevent: after its monkey patching, threads are greenlets, which switch whenever one of them waits.

Patching replaces names in `threading`, `time` and `socket`, at any time after the import. So kafkalite looks them up
when it uses them. A lock that was created earlier stays native: it cannot tell greenlets apart, so its holder must not
switch (`clock.sleep`). A forked child opens its stores again, and so creates new locks.

This module imports gevent only if the application has patched the process.
"""

import contextlib
import sys
from collections.abc import Callable
from typing import Any, Final

from kafkalite.runtime import mutex


def is_patched(module: str = "threading") -> bool:
    """Return whether gevent has patched a module of the standard library."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not hasattr(monkey, "is_module_patched"):
        return False
    return bool(monkey.is_module_patched(module))


def is_active() -> bool:
    """Return whether the caller is a greenlet of the patched main thread. Other threads may never run an event loop."""
    return is_patched() and bool(sys.modules["gevent"].get_hub().main_hub)


def original(module: str, name: str) -> Any:
    """Return a function of a patched module as it was before."""
    return sys.modules["gevent.monkey"].get_original(module, name)


def late_lock() -> Callable[[], mutex.RLock]:
    """Return a function that returns one lock before patching, and another after it.

    Use it for a lock whose holder may wait, and that outlives the opening of a store.
    """
    locks: dict[bool, mutex.RLock] = {}
    return lambda: locks.setdefault(is_patched(), mutex.RLock())


_running: Final[set["GreenletWorker"]] = set()
"""The unfinished workers. A child keeps its parent's here: collecting a greenlet would run its `finally` blocks."""


class GreenletWorker:
    """Runs a function in a greenlet that behaves like a thread: it can be woken from anywhere, and a fork ends it.

    Unlike a patched `threading.Thread`, it starts without a switch, so the caller may hold any lock or be a finalizer.
    """

    def __init__(self, run: Callable[["GreenletWorker"], None]) -> None:
        import gevent.event  # noqa: PLC0415  (optional)
        import greenlet  # noqa: PLC0415

        hub = gevent.get_hub()
        self._run = run
        self._is_inherited = False

        # An async watcher may be triggered from any thread. It then sets the event from within the event loop.
        self._woken = gevent.event.Event()
        self._watcher = hub.loop.async_()
        self._watcher.start(self._woken.set)

        # gevent resumes a greenlet only through these two methods, so overriding them stops it in a forked child.
        overrides = {
            "switch": self._unless_inherited(greenlet.greenlet.switch),
            "throw": self._unless_inherited(greenlet.greenlet.throw),
        }
        greenlet_class = type("Greenlet", (greenlet.greenlet,), overrides)
        self._greenlet = greenlet_class(self._main, hub)

        _running.add(self)
        hub.loop.run_callback(self._greenlet.switch)

    def _unless_inherited(self, resume: Callable[..., object]) -> Callable[..., object]:
        """Wrap a method that resumes the greenlet, so that it does nothing after `abandon`."""

        def resume_unless_inherited(*arguments: object) -> object:
            if self._is_inherited:
                return None
            return resume(*arguments)

        return resume_unless_inherited

    def _main(self) -> None:
        try:
            self._run(self)
        finally:
            _running.discard(self)
            self._watcher.close()

    def is_alive(self) -> bool:
        return self in _running and not self._is_inherited

    def abandon(self) -> None:
        """Never resume the greenlet."""
        self._is_inherited = True

    def wake(self) -> None:
        """End the current or the next `wait`. Safe in any thread, and in a signal handler."""
        with contextlib.suppress(ValueError):  # The watcher is closed if the worker has finished.
            self._watcher.send()

    def wait(self, seconds: float) -> bool:
        """Let other greenlets run until `wake`, or return False after `seconds`. Only the worker itself calls this."""
        is_woken = self._woken.wait(seconds)
        self._woken.clear()
        return bool(is_woken)


class NativeThread:
    """Runs a function in a thread of the operating system, for a caller outside the patched main thread."""

    def __init__(self, run: Callable[[], None]) -> None:
        original("_thread", "start_new_thread")(run, ())

    def is_alive(self) -> bool:
        """Return True: the owner drops this object before the function returns."""
        return True


def forget() -> None:
    """Never resume the parent's workers in a forked child. They would repeat its commits and release its locks."""
    for worker in _running:
        worker.abandon()
