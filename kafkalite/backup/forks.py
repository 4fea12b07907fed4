"""Refuses to use obstore in a forked child whose parent has used it.

obstore starts its threads at a process's first request, and never again. A child that is forked later does not have
them, so its requests would wait forever, also those for a directory.
"""

import _thread
from typing import Final

from obstore import put
from obstore.store import MemoryStore

from kafkalite.errors import ForkedError
from kafkalite.system import clock, disk, greenlets

POLL_SECONDS: Final = 0.004
MAX_POLLS: Final = 1000
"""The wait for obstore's threads is counted in polls, so that a process that was suspended does not give up early."""

_owner: int | None = None
"""The id of the process that is known to have obstore's threads."""


def check_usable() -> None:
    """Raise `ForkedError` unless obstore works in this process."""
    global _owner  # noqa: PLW0603  (the threads belong to the process)
    # The application may have used obstore itself, even before it imported this module. Only a trial reveals that.
    if _owner is None and _do_threads_respond():
        _owner = disk.process_id()
    if _owner != disk.process_id():
        raise ForkedError(
            "a continuous backup cannot be used in this process, because it was forked after its parent had used one, "
            "or had used the library obstore: back up and restore only in the parent or only after the fork, start "
            'the process with "spawn", or run `kafkalite backup` and `kafkalite restore` as commands'
        )


def _do_threads_respond() -> bool:
    """Return whether obstore completes a multipart upload to memory, whose parts it hands to its threads."""
    finished = []

    def upload() -> None:
        try:
            put(MemoryStore(), "trial", b"trial", use_multipart=True)
        finally:
            finished.append(True)

    # The upload may block forever, so it needs a native thread even under gevent.
    start_thread = _thread.start_new_thread
    if greenlets.is_patched():
        start_thread = greenlets.original("_thread", "start_new_thread")
    start_thread(upload, ())

    for _ in range(MAX_POLLS):
        if finished:
            return True
        clock.sleep(POLL_SECONDS)
    return False
