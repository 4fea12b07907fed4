"""Simulates a cleaner that moves batches between every unlocked lookup and its read: `pytest --moves N`.

A real cleaner cannot commit during a snapshot of the same process, and would change the sizes that tests assert. So
the index returns *former* positions instead, which are negative. A read there finds a missing segment, a hole or
other bytes, in turn. After N such reads, the thread's lookups return real positions, until it has read one.
The accelerator keeps the positions of a key's records to itself, so it gets such a segment at the real position.
"""

import contextlib
import itertools
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kafkalite import accelerator
from kafkalite.errors import CorruptRecordError
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import BYTE_MASK, NUMBER_SHIFT
from kafkalite.storage.snapshot import Snapshot

LOCKED = tuple(f"kafkalite.storage.{name}" for name in ("cleaner", "commit", "copy", "repair"))
"""Code that holds CLEANER or WRITE: nothing moves under it."""


class _Thread(threading.local):
    failures = 0
    former_segment = 0
    published = 0
    """During a snapshot whose batches move, its published position."""


class MovingBatches:
    """A pytest plugin, or with `installed` a context for one test."""

    def __init__(self, moves: int) -> None:
        self._moves = moves
        self.failed_reads = 0

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        thread, segments = _Thread(), itertools.count(-1, -1)
        read_index, batch_row, read_journal = Engine.read, index.batch_row, Journal.read

        def look_up(snapshot: Snapshot, function: Callable[..., Any], *args: Any) -> Any:
            modules = (frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_stack(sys._getframe()))
            moves = thread.failures < self._moves and not any(name.startswith(LOCKED) for name in modules)
            outer, thread.published = thread.published, snapshot.positions.published if moves else 0
            thread.former_segment = next(segments)
            try:
                return function(snapshot, *args)
            finally:
                thread.published = outer

        def former_row(row: index.BatchRow) -> index.BatchRow:
            if row.position >= thread.published:
                return row
            return row._replace(position=thread.former_segment << NUMBER_SHIFT | row.position & BYTE_MASK)

        def read(journal: Journal, position: int, length: int) -> bytes:
            if position >= 0:
                thread.failures = 0
                return read_journal(journal, position, length)
            thread.failures += 1
            self.failed_reads += 1
            if not self.failed_reads % 3:
                raise CorruptRecordError("the segment is missing")
            return bytes(length) if self.failed_reads % 3 == 1 else b"x" * length

        def map_for_key(journal: Journal, position: int, checked: Any = Journal._checked) -> Any:
            found = checked(journal, position)
            if sys._getframe(1).f_code.co_name not in ("try_lookup", "_history_in_c"):
                return found
            if thread.failures >= self._moves:
                thread.failures = 0
                return found
            return found._replace(data=read(journal, -1, min(len(found.data), (position & BYTE_MASK) + 65536)))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Engine, "read", lambda engine, *args: read_index(engine, look_up, *args))
            patch.setattr(index, "batch_row", lambda *item: former_row(batch_row(*item)))
            if accelerator.is_enabled:
                find = accelerator.c.find_batches
                patch.setattr(
                    accelerator.c, "find_batches", lambda *args: (rows := find(*args)) and [*map(former_row, rows)]
                )
                patch.setattr(Journal, "_checked", map_for_key)
            patch.setattr(Journal, "read", read)
            yield

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self) -> Any:
        with self.installed():
            return (yield)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self.failed_reads:  # xdist's workers do not report theirs
            terminalreporter.write_line(f"{self.failed_reads} reads found that their batch had moved")
