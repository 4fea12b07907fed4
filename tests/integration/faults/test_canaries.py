"""Canaries: a bug is injected on purpose, and the corresponding fault test must detect it.

Each bug is one that a careless change could introduce. It goes through the same sweep as the real fault test, but its
statistics are kept separate from those of the test run.
"""

import itertools
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from kafkalite.backend.operation import Operation
from kafkalite.backend.protocols import Commit
from kafkalite.errors import KafkaliteError
from kafkalite.local.writer import LocalWriter
from kafkalite.storage import flush
from kafkalite.storage.engine import Engine
from kafkalite.storage.flush import Flusher
from kafkalite.storage.journal import frame
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import disk
from kafkalite.system.clock import Deadline
from tests.integration.faults.errors_kit import sweep as sweep_errors
from tests.integration.faults.operations import WORKS
from tests.integration.faults.recovery_faults_kit import DAMAGES
from tests.integration.faults.recovery_faults_kit import sweep as sweep_recovery_faults
from tests.integration.faults.steps_kit import sweep as sweep_steps
from tests.integration.faults.world import Tasks, World
from tests.kit.faults import crash, failing, failing_flush, short
from tests.kit.ledger import LEDGER

EIO = 5
Break = Callable[[pytest.MonkeyPatch], None]


def flush_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Say that a flush was made."""
    monkeypatch.setattr(Journal, "flush", lambda self, start, end: None)


def believe_a_failed_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a failed flush, only flush again."""
    monkeypatch.setattr(Journal, "write_again", lambda self, start, end: None)


def overhear_a_failed_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """Continue as if it had not failed."""
    sound = Journal.flush

    def deaf(self: Journal, start: int, end: int) -> None:
        try:
            sound(self, start, end)
        except OSError:
            return

    monkeypatch.setattr(Journal, "flush", deaf)


def publish_before_the_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """Show to readers what a flush is only about to cover."""
    sound = Flusher._flush

    def shown(self: Flusher, start: int, end: int, deadline: Deadline, again: bool) -> None:
        self._change_positions(deadline, lambda now: now._replace(published=end))
        sound(self, start, end, deadline, again=again)

    monkeypatch.setattr(Flusher, "_flush", shown)


def forget_that_a_flush_began(monkeypatch: pytest.MonkeyPatch) -> None:
    """Note neither that one begins nor that it failed."""
    sound = Flusher._flush

    def unmarked(self: Flusher, start: int, end: int, deadline: Deadline, again: bool) -> None:
        self._page.set_flush_due(0)
        sound(self, start, end, deadline, again)

    monkeypatch.setattr(Flusher, "_flush", unmarked)
    monkeypatch.setattr(flush, "_with_failure", lambda positions, failure: positions)


def believe_a_short_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the rest."""
    monkeypatch.setattr(disk, "_write_rest", lambda fd, buffers, position, written: None)


def append_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Append an operation again that was appended before."""
    sound = Engine.commit_all

    def again(self: Engine, operations: Sequence[Operation], timeout: float | None = 60, waits: bool = True) -> None:
        for operation in operations:
            operation.is_done = False
        sound(self, operations, timeout, waits)

    monkeypatch.setattr(Engine, "commit_all", again)


def commit_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a commit of each batch of a commit."""
    sound = LocalWriter.commit_all

    def apart(self: LocalWriter, commits: Sequence[Commit], timeout: float | None) -> None:
        for commit in commits:
            parts = [Commit([append]) for append in commit.appends]
            for part in parts:
                sound(self, [part], timeout)
            commit.offsets = [offset for part in parts for offset in part.offsets]

    monkeypatch.setattr(LocalWriter, "commit_all", apart)


def acknowledge_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """Answer, and let the background thread append."""
    sound = LocalWriter.commit_all
    numbers = itertools.count()

    def later(self: LocalWriter, commits: Sequence[Commit], timeout: float | None) -> None:
        from kafkalite.system import background

        for commit in commits:
            commit.offsets = [next(numbers)] * len(commit.appends)
        background.after(0, lambda: sound(self, [Commit(commit.appends) for commit in commits], timeout))

    monkeypatch.setattr(LocalWriter, "commit_all", later)


def end_no_segment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Roll without an END frame."""
    sound = frame.encode_end

    def nothing(durable: int, previous: int, position: int) -> tuple[bytes, int]:
        end, chain = sound(durable, previous, position)
        return bytes(len(end)), chain

    monkeypatch.setattr(frame, "encode_end", nothing)


def follow_no_chain(monkeypatch: pytest.MonkeyPatch) -> None:
    """Take every frame that passes its check, whatever went before it."""

    def unchained(self: Journal, start: int, previous: int, end: int | None = None) -> Any:
        at = start
        for candidate in self.search(start):
            if candidate.position != at:
                return
            yield candidate
            at = candidate.end
            if candidate.kind == frame.END:
                return

    monkeypatch.setattr(Journal, "frames", unchained)


def accept_half_a_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Take frames whose COMMIT frame is missing."""
    monkeypatch.setattr(Frame, "is_commit", True)


BY_CRASHES = [
    (commit_one_by_one, "append over partitions", "commit", crash()),
    (acknowledge_first, "append", "commit", crash()),
]

BY_ERRORS = [
    (flush_nothing, "append", "commit", failing(EIO, lasting=False)),
    (believe_a_failed_flush, "append", "commit", failing_flush(EIO, lasting=False)),
    (believe_a_failed_flush, "flush", "none", failing_flush(EIO, lasting=True)),
    (overhear_a_failed_flush, "append", "commit", failing_flush(EIO, lasting=False)),
    (forget_that_a_flush_began, "append", "commit", failing_flush(EIO, lasting=False)),
    (publish_before_the_flush, "append", "commit", failing_flush(EIO, lasting=True)),
    (believe_a_short_write, "append", "commit", short(lasting=False)),
    (append_again, "send", "commit", failing_flush(EIO, lasting=False)),
]

BY_RECOVERY = [
    (end_no_segment, "roll"),
    (follow_no_chain, "stale frames"),
    (accept_half_a_commit, "torn commit"),
]


def name_of(value: object) -> str | None:
    return getattr(value, "__name__", None) or getattr(value, "name", None)


def noticed(sweep: Callable[[], object]) -> str:
    """What a sweep over a broken store says; it must not be silent."""
    with LEDGER.isolated(), pytest.raises((AssertionError, KafkaliteError, OSError)) as raised:
        sweep()
    return str(raised.value)


@pytest.mark.parametrize(("breakage", "work", "durability", "kind"), BY_CRASHES, ids=name_of)
def test_crash_tests_detect_the_injected_bug(
    breakage: Break, work: str, durability: str, kind: Any, scratch: Path, tasks: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(scratch, "directory", durability, tasks)
    (chosen,) = [candidate for candidate in WORKS if candidate.name == work]
    with monkeypatch.context() as broken:
        breakage(broken)
        said = noticed(lambda: (world.open(), sweep_steps(world, chosen, kind, work)))
    assert "Injector" not in said
    world.crash()


@pytest.mark.parametrize(("breakage", "work", "durability", "kind"), BY_ERRORS, ids=name_of)
def test_error_tests_detect_the_injected_bug(
    breakage: Break, work: str, durability: str, kind: Any, scratch: Path, tasks: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(scratch, "directory", durability, tasks)
    (chosen,) = [candidate for candidate in WORKS if candidate.name == work]
    world.open()
    with monkeypatch.context() as broken:
        breakage(broken)
        noticed(lambda: sweep_errors(world, chosen, kind, work))
    world.crash()


@pytest.mark.parametrize(("breakage", "damage"), BY_RECOVERY, ids=name_of)
def test_recovery_tests_detect_the_injected_bug(
    breakage: Break, damage: str, scratch: Path, tasks: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(scratch, "directory", "commit", tasks)
    world.open()
    with monkeypatch.context() as broken:
        breakage(broken)
        noticed(lambda: sweep_recovery_faults(world, DAMAGES[damage], (crash(), crash()), damage, broken))
    world.crash()
