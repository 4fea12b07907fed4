"""Simulates a cleaner that moves batches between every unlocked lookup and its read: `pytest --moves N`.

A real cleaner cannot commit during a snapshot of the same process, and would change the sizes that tests assert. So
the index returns *former* positions instead, which are negative. A read there finds a missing segment, a hole or
other bytes, in turn. After N such reads, the thread's lookups return real positions, until it has read one.
"""

import contextlib
import itertools
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kafkalite.errors import CorruptRecordError
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import BYTE_MASK, NUMBER_SHIFT
from kafkalite.storage.snapshot import Snapshot

LOCKED = tuple(f"kafkalite.storage.{name}" for name in ("cleaner", "commit", "copy", "repair"))
"""The modules whose code holds the CLEANER or the WRITE lock, under which no batch moves."""


class _Thread(threading.local):
    failures = 0
    """The number of reads that have failed since the last successful one."""
    former_segment = 0
    """The negative segment number that the current lookup reports. Each lookup has a new one."""
    published = 0
    """During a lookup whose batches move, the position up to which the journal is visible to readers. Otherwise 0."""


def _caller_holds_lock() -> bool:
    modules = (frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_stack(sys._getframe()))
    return any(name.startswith(LOCKED) for name in modules)


class MovingBatches:
    """A pytest plugin, or with `installed` a context for one test."""

    def __init__(self, moves: int) -> None:
        self._moves = moves
        self.failed_reads = 0

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Make batches appear to move for the duration of the block."""
        thread = _Thread()
        with pytest.MonkeyPatch.context() as patch:
            self._patch_lookups(patch, thread)
            self._patch_reads(patch, thread)
            yield

    def _patch_lookups(self, patch: pytest.MonkeyPatch, thread: _Thread) -> None:
        """Make the index return former positions."""
        former_segments = itertools.count(-1, -1)
        real_read = Engine.read
        real_batch_row = index.batch_row
        real_published_batches = index.published_batches

        def look_up(snapshot: Snapshot, function: Callable[..., Any], *args: Any) -> Any:
            should_move = thread.failures < self._moves and not _caller_holds_lock()
            outer_published = thread.published
            thread.published = snapshot.positions.published if should_move else 0
            thread.former_segment = next(former_segments)
            try:
                return function(snapshot, *args)
            finally:
                thread.published = outer_published

        def former_row(row: index.BatchRow) -> index.BatchRow:
            if row.position >= thread.published:
                return row
            return row._replace(position=(thread.former_segment << NUMBER_SHIFT) | (row.position & BYTE_MASK))

        def published_batches(*args: Any) -> list[index.BatchRow]:
            return [former_row(index.BatchRow._make(fields)) for fields in real_published_batches(*args)]

        patch.setattr(index, "published_batches", published_batches)
        patch.setattr(Engine, "read", lambda engine, *args: real_read(engine, look_up, *args))
        patch.setattr(index, "batch_row", lambda *args: former_row(real_batch_row(*args)))

    def _patch_reads(self, patch: pytest.MonkeyPatch, thread: _Thread) -> None:
        """Make the journal fail at former positions."""
        real_read = Journal.read
        real_read_isolated = Journal.read_isolated

        def read(journal: Journal, position: int, length: int) -> bytes:
            if position >= 0:
                thread.failures = 0
                return real_read(journal, position, length)

            thread.failures += 1
            self.failed_reads += 1
            if self.failed_reads % 3 == 0:
                raise CorruptRecordError("the segment is missing")
            if self.failed_reads % 3 == 1:
                return bytes(length)
            return b"x" * length

        def read_isolated(journal: Journal, position: int, length: int) -> bytes:
            if position < 0:
                return read(journal, position, length)
            thread.failures = 0
            return real_read_isolated(journal, position, length)

        patch.setattr(Journal, "read_isolated", read_isolated)
        patch.setattr(Journal, "read", read)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self) -> Any:
        with self.installed():
            return (yield)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        # With pytest-xdist the count is 0, because the workers do not report theirs.
        if self.failed_reads:
            terminalreporter.write_line(f"{self.failed_reads} reads found that their batch had moved")
