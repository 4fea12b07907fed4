"""Small programs, and a way to close their store before each line that kafkalite runs."""

import contextlib
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

import kafkalite
from kafkalite.errors import KafkaliteError

PACKAGE = str(Path(kafkalite.__file__).parent)
VALUES = [b"0", b"1", b"2"]
Line = tuple[str, str, int]
"""File, function, number."""
Program = Callable[[kafkalite.Store, list[Any]], None]
"""Reads topic `t` to its end, and adds what it has processed to the list."""


def iterate(store: kafkalite.Store, seen: list[Any]) -> None:
    with store.consumer_group("g", ["t"]) as group:
        seen.extend(record.value for record in group.records(until="end"))


def copy(store: kafkalite.Store, seen: list[Any]) -> None:
    with store.consumer_group("g", ["t"], enable_auto_commit=False) as group:
        for _ in VALUES:
            with store.transaction(group) as transaction:
                for record in group.poll(timeout=0.001, max_records=2):
                    transaction.send("copy", record.value)
    seen[:] = [record.value for record in store.topic("copy").read()]
    assert seen == VALUES


def share(store: kafkalite.Store, seen: list[Any]) -> None:
    with store.share_group("g", ["t"]) as group:
        seen.extend(record.value for record in group.poll(timeout=0.001, max_records=1))
        seen.extend(record.value for record in group.records(until="end"))


def produce(store: kafkalite.Store, seen: list[Any]) -> None:
    with store.producer(linger_ms=3_600_000) as producer:
        for record in store.topic("t").read():
            producer.send("copy", record.value).result()
    seen.extend(record.value for record in store.topic("copy").read())


@contextlib.contextmanager
def before_each_line(call: Callable[[Line], object]) -> Iterator[None]:
    def trace(frame: FrameType, event: str, _: object) -> Any:
        if event == "line":
            call((frame.f_code.co_filename, frame.f_code.co_qualname, frame.f_lineno))
        return trace if frame.f_code.co_filename.startswith(PACKAGE) else None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(before)


def run(program: Program, path: Path, closes_at: Line | None = None) -> set[Line]:
    """Run a program until the store is closed, then again to its end; return the lines of the first run."""
    lines: set[Line] = set()
    seen: list[Any] = []

    def reach(line: Line) -> None:
        if line == closes_at and line not in lines:
            store.close()  # like a signal handler, a trace function is passed the frame that it interrupts
        lines.add(line)

    with kafkalite.connect(path, durability="none") as store:
        store.topic("t").append_many(VALUES)
        store.topic("copy")
        with contextlib.suppress(KafkaliteError), before_each_line(reach):
            program(store, seen)
    with kafkalite.connect(path) as again:
        program(again, seen)
        assert set(seen) == set(VALUES)
        assert again.check().ok
    path.unlink()
    return lines


def lines_of(program: Program, path: Path) -> list[Line]:
    """Return the lines of kafkalite that a program runs."""
    run(program, path)  # for its imports
    return sorted(run(program, path))


def close_at(program: Program, path: Path, line: Line) -> None:
    try:
        run(program, path, line)
    except BaseException as error:
        error.add_note(f"the store was closed at {line}")
        raise
