"""Appends when the leader of a group commit is interrupted or killed, at every step."""

import contextlib
import sys
from collections.abc import Sequence
from pathlib import Path
from types import FrameType
from typing import Any, Self

import pytest

from kafkalite.backend.operation import Append, Operation
from kafkalite.storage import catalog_changes, commit, commit_group, tail
from kafkalite.storage.engine import Engine
from kafkalite.system import disk
from tests.kit.growth import repeat_every_write
from tests.unit.storage.commit_kit import FORTY, fill, read
from tests.unit.storage.kit import LOG, Fault, Killed, append, batch

COMMIT_FILES = {commit.__file__, commit_group.__file__, tail.__file__}


def settled(engine: Engine, operations: Sequence[Operation], names: Sequence[bytes]) -> None:
    """After an interrupt: let the owners of what is queued serve themselves; each record is there once, if done."""
    write = engine.locks.write
    for operation in operations[:-1]:
        write.holding(FORTY, engine.committer._append, [operation])
        assert operation.is_done
        assert operation.error is None
    assert list(engine.committer._queue) == []
    engine.flush()
    values = read(engine, "t")
    done = [name for operation, name in zip(operations, names, strict=True) if operation.is_done]
    assert values == done
    for operation, name in zip(operations, names, strict=True):
        if operation.is_done:
            assert values[operation.offsets[0]] == name


@pytest.mark.parametrize("rolls", [False, True])
def test_interrupt_at_every_step_loses_and_duplicates_nothing(engine: Engine, rolls: bool) -> None:
    came = 0
    for at in range(1, 40):
        catalog_changes.create_topic(engine, "t", 1, {})
        log_id = engine.topic("t").log_id(0)
        if rolls:
            fill(engine, 1000)
        names = [b"%d" % number * (1 + 2000 * rolls) for number in range(4)]
        operations = [append(name, log_id=log_id) for name in names]
        engine.committer._queue.extend(operations[:-1])
        with Fault(at, KeyboardInterrupt) as fault:
            try:
                engine.committer.submit([operations[-1]], FORTY)
            except KeyboardInterrupt:
                came += 1
        settled(engine, operations, names)
        catalog_changes.delete_topic(engine, "t")
        if len(fault.fault_points) < at:
            break
    assert came >= (4 if rolls else 2)


class Interrupt:
    """KeyboardInterrupt at the n-th moment in `commit.py` at which Python looks for signals; 0 only counts.

    Those are the entry of a function and the return from a call: after it has had its effect.
    """

    def __init__(self, at: int) -> None:
        self._at = at
        self.moments = 0
        self.where = "nowhere"

    def __enter__(self) -> Self:
        self._before = sys.getprofile()
        self._held = self._moment  # if it raises in a finalizer, Python 3.11 lets go of it and may then call it
        sys.setprofile(self._held)
        return self

    def __exit__(self, *_: object) -> None:
        sys.setprofile(self._before)

    def _moment(self, frame: FrameType, event: str, function: Any) -> None:
        if frame.f_code.co_filename in COMMIT_FILES and event in ("call", "c_return"):
            self.moments += 1
            if self.moments == self._at:
                self.where = f"{frame.f_code.co_name}, line {frame.f_lineno}, {event} {function}"
                raise KeyboardInterrupt


# Fails as long as an interrupt between the index' commit and `_mark_done` appends a group twice, and one right after
# `_queue.append` leaves an operation in the queue whose owner was told that it was interrupted.
@pytest.mark.parametrize("takes_all", [True, False])
@pytest.mark.usefixtures("regular_first_segment")
def test_interrupt_at_every_moment_loses_and_duplicates_nothing(engine: Engine, takes_all: bool) -> None:
    """With a decision in the queue a group takes only a part of it."""
    at = 1
    while True:
        catalog_changes.create_topic(engine, "t", 1, {})
        log_id = engine.topic("t").log_id(0)
        names = [b"%d" % number for number in range(3)]
        operations = [append(name, log_id=log_id) for name in names]
        if not takes_all:
            operations[1] = _decided(operations[1].appends)
        engine.committer._queue.extend(operations[:-1])

        with Interrupt(at) as interrupt, contextlib.suppress(KeyboardInterrupt):
            engine.committer.submit([operations[-1]], FORTY)

        try:
            settled(engine, operations, names)
        except AssertionError as error:
            raise AssertionError(f"interrupted in {interrupt.where}") from error

        catalog_changes.delete_topic(engine, "t")
        if interrupt.moments < at:
            break
        at += 1

    assert at > 50


def test_interrupt_during_map_growth_loses_and_duplicates_nothing(
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    path: Path,
) -> None:
    repeat_every_write(monkeypatch)
    test_interrupt_at_every_moment_loses_and_duplicates_nothing(request.getfixturevalue("engine"), False)


def _decided(appends: Sequence[Append]) -> Operation:
    return Operation(decide=lambda _: appends)


@pytest.mark.parametrize("rolls", [False, True])
def test_commit_killed_at_every_step_is_atomic(engine: Engine, rolls: bool) -> None:
    """What the killed one leaves is written over by the next; the engine stays, as another process' would."""
    appended: list[bytes] = []
    catalog_changes.create_topic(engine, "t", 2, {})

    def commit_both(at: int) -> None:
        if rolls:
            fill(engine, 1000)
        name = b"%d" % at * 1000
        operation = Operation([Append(LOG, batch(name)), Append(LOG + 1, batch(name))])
        try:
            with Fault(at, Killed):
                engine.commit(operation)
        finally:
            disk.on_fault_point = None
            engine.flush()
            if operation.is_done:
                appended.append(name)

    for at in range(1, 20):
        try:
            commit_both(at)
        except Killed:
            pass
        else:
            break
    assert at > 3
    assert read(engine, "t", 0) == read(engine, "t", 1) == appended
