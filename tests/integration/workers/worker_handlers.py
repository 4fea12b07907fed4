"""Handlers for worker processes. The module is quick to import, and the environment says where to record events.

Each event is a line that is appended to a file: "began VALUE PID .", "handled VALUE PID .". As in an `AckFile`, a line
counts only if it ends with a period. A write that crosses a page boundary is not atomic: a reader can see half of it,
and SIGKILL can tear it.
"""

import atexit
import ctypes
import os
import sys
import time
from pathlib import Path
from typing import Any

from tests.kit.procs import KILL, append

DIRECTORY = "KAFKALITE_TEST_DIRECTORY"
PATIENCE_S = 60


def directory() -> Path:
    return Path(os.environ[DIRECTORY])


def note(what: str, record: Any) -> None:
    _append_event(what, record.value.decode())


def _append_event(what: str, value: object) -> None:
    # The line break comes first, so that this line is separate from a torn one before it.
    line = f"\n{what} {value} {os.getpid()} ."
    with (directory() / "events").open("ab", buffering=0) as file:
        append(file.fileno(), line.encode())


def events() -> list[list[str]]:
    path = directory() / "events"
    if not path.exists():
        return []
    lines = path.read_bytes().splitlines()
    return [line.removesuffix(b" .").decode().split() for line in lines if line.endswith(b" .")]


def values(what: str) -> list[str]:
    return [value for kind, value, _ in events() if kind == what]


def handle(record: Any) -> None:
    note("began", record)
    note("handled", record)


def handle_and_note_the_end(record: Any) -> None:
    """The process takes a while to end."""
    atexit.register(note, "ended", record)
    atexit.register(time.sleep, 0.3)


def handle_slowly(record: Any) -> None:
    time.sleep(0.003)
    note("handled", record)


def handle_very_slowly(record: Any) -> None:
    """So slowly that a cluster moves partitions meanwhile."""
    time.sleep(0.05)
    note("handled", record)


def wait_for_another(record: Any) -> None:
    """Handle a record once two processes have begun with one."""
    note("began", record)
    patience = time.monotonic() + PATIENCE_S
    while len({pid for _, _, pid in events()}) < 2:
        assert time.monotonic() < patience
        time.sleep(0.005)
    note("handled", record)


def fail_at_bad(record: Any) -> None:
    note("began", record)
    if record.value == b"bad":
        raise ValueError("this one is bad")
    note("handled", record)


def fail_twice_at_bad(record: Any) -> None:
    note("began", record)
    if record.value == b"bad" and values("began").count("bad") <= 2:
        raise ValueError("not yet")
    note("handled", record)


def die_of_bad(record: Any) -> None:
    note("began", record)
    if record.value == b"bad":
        os.kill(os.getpid(), KILL)
    note("handled", record)


def exit_at_bad(record: Any) -> None:
    note("began", record)
    if record.value == b"bad":
        raise SystemExit(5)
    note("handled", record)


def wait_for_release(record: Any) -> None:
    note("began", record)
    patience = time.monotonic() + PATIENCE_S
    while not (directory() / "release").exists():
        assert time.monotonic() < patience
        time.sleep(0.005)
    note("handled", record)


def reset_at_bad(record: Any) -> None:
    """Of numbers: handle those that can be decoded at all."""
    _append_event("handled", record.value)


def take_long_at_slow(record: Any) -> None:
    """Longer than any lock or session in these tests, and without letting another thread run."""
    note("began", record)
    if record.value == b"slow":
        ctypes.PyDLL("kernel32").Sleep(4000) if sys.platform == "win32" else ctypes.PyDLL(None).sleep(4)
    note("handled", record)


def hang_at_bad(record: Any) -> None:
    note("began", record)
    if record.value == b"bad":
        time.sleep(PATIENCE_S)
    note("handled", record)


def wait_for_the_last(record: Any) -> None:
    """The record `slow` is not finished before the record `last`."""
    note("began", record)
    patience = time.monotonic() + PATIENCE_S
    while record.value == b"slow" and "last" not in values("handled"):
        assert time.monotonic() < patience
        time.sleep(0.005)
    note("handled", record)


def rewrite(path: str, record: Any) -> None:
    """Replace the record, and let compaction remove it."""
    import kafkalite

    with kafkalite.connect(path) as store:
        store.topic(record.topic).append(b"new", key=record.key)
        store.compact()
    note("handled", record)


def overtake_at_first(record: Any) -> None:
    """At the first record, retention removes the next ones, and their space is freed. The key is the store's path."""
    import kafkalite

    if record.offset == 0:
        with kafkalite.connect(record.key.decode()) as store:
            store.topic(record.topic).append_many([b"new".ljust(10_000)] * 400)
            store.compact()
    note("handled", record)
