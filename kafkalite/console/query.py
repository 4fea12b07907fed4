"""Runs each query in a process of its own: `python -m kafkalite.console.query STORE`.

So a query can be ended at any moment, and one that needs too much memory does not end the console. A process takes most
of a second to import what it needs. So one process does that in advance, and waits for a query on its standard input.
It prints JSON, one value a line: first an object with the columns, then an array for each row, last an object that says
how it ended. It ends when its standard input does, which is when the console is gone.
"""

import _thread
import asyncio
import contextlib
import json
import math
import sys
from asyncio.subprocess import Process
from collections.abc import AsyncIterator, Mapping
from datetime import datetime
from threading import Thread
from time import monotonic
from typing import Any, Final

import kafkalite
from kafkalite.console.shown import for_json

MOST_ROWS: Final = 1000
MOST_CHARACTERS: Final = 1000
"""Of one value."""
MOST_SECONDS: Final = 60.0
ENDING_SECONDS: Final = 0.5
"""How long a process may take to end by itself."""
EXACT: Final = 2**53
"""JavaScript's numbers are exact up to here."""
LONGEST_LINE: Final = 1 << 26

Config = Mapping[str, str]
"""Connection settings. They may include a password, so they are passed on standard input and not as arguments."""


class Queries:
    """Runs queries over a store. One loop uses it."""

    def __init__(self, store: str, *, write: bool, config: Config | None = None) -> None:
        self._config = config
        self._arguments = ["-P", "-m", __name__, store, *(["write"] if write else [])]
        self._next: asyncio.Task[Process] | None = None
        self._children: list[Process] = []

    def prepare(self) -> None:
        """Start the process for the next query, unless it is there."""
        if self._next is None:
            self._next = asyncio.create_task(self._start())

    async def _start(self) -> Process:
        pipe = asyncio.subprocess.PIPE
        child = await asyncio.create_subprocess_exec(
            sys.executable, *self._arguments, stdin=pipe, stdout=pipe, stderr=pipe, limit=LONGEST_LINE
        )
        self._children = [*(other for other in self._children if other.returncode is None), child]
        return child

    async def _take(self) -> Process:
        """The process that was prepared, if the system has not ended it, or else a new one."""
        prepared, self._next = self._next, None
        child = await (prepared or self._start())
        return child if child.returncode is None else await self._start()

    async def run(self, query: str) -> AsyncIterator[str]:
        """The lines that the process prints. Closing the iterator ends the process."""
        child = await self._take()
        assert child.stdin is not None
        assert child.stdout is not None
        assert child.stderr is not None
        deadline: float | None = monotonic() + MOST_SECONDS
        try:
            child.stdin.write(json.dumps([query, self._config]).encode() + b"\n")
            while line := await asyncio.wait_for(
                child.stdout.readline(), None if deadline is None else deadline - monotonic()
            ):
                yield line.decode().strip()
                if b'"is_endless": true' in line[:40]:
                    deadline = None
            if await child.wait():
                said = (await child.stderr.read()).decode(errors="replace").strip().splitlines()
                reason = said[-1] if said else "the system ended it; perhaps it needed too much memory"
                yield json.dumps({"error": f"the query did not end well: {reason}"})
        except TimeoutError:
            reason = f"ended after {MOST_SECONDS:.0f} s: give a time or a LIMIT, or use `kafkalite sql`"
            yield json.dumps({"error": reason})
        finally:
            await _end(child)

    async def close(self) -> None:
        """Stop all processes, including those of canceled requests, before the event loop closes."""
        if self._next is not None:
            await self._next
            self._next = None
        await asyncio.gather(*map(_end, self._children))


async def _end(child: Process) -> None:
    """End a process. Its input ends first: one that is ending by itself is not killed."""
    if child.returncode is None:
        assert child.stdin is not None
        child.stdin.close()
        try:
            await asyncio.wait_for(child.wait(), ENDING_SECONDS)
        except TimeoutError:
            child.kill()
            await child.wait()


def main(store: str, write: str = "") -> None:
    """Wait for a query, run it, and print its rows."""
    with contextlib.suppress(kafkalite.KafkaliteError), kafkalite.connect(":memory:") as opened:
        opened.sql("SELECT 1")  # imports what queries need
    request = sys.stdin.buffer.readline()
    if not request:
        return
    query, config = json.loads(request)
    Thread(target=_end_with_the_console, daemon=True).start()
    try:
        with kafkalite.connect(store, create=False, read_only=not write, config=config) as opened:
            _print_rows(opened.sql(query))
    except kafkalite.StorePermissionError as error:
        _print({"error": str(error) if write else "the console is read-only: start it with --write to run INSERT"})
    except kafkalite.KafkaliteError as error:
        _print({"error": str(error)})
    except KeyboardInterrupt:
        pass


def _end_with_the_console() -> None:
    raw: Any = sys.stdin.buffer
    raw.raw.read(1)  # the buffer has a lock, which the end of the interpreter needs
    _thread.interrupt_main()


def _print_rows(result: kafkalite.QueryResult) -> None:
    names = result.columns
    _print({"is_endless": result.is_endless, "columns": names})
    for count, row in enumerate(result):
        if not names:  # they were not known before the first record
            names = row.columns
            _print({"is_endless": True, "columns": names})
        if count == MOST_ROWS and not result.is_endless:
            _print({"is_cut": True})
            return
        _print([_cell(value) for value in row])
    _print({"is_cut": False})


def _print(value: object) -> None:
    sys.stdout.write(json.dumps(value) + "\n")
    sys.stdout.flush()


def _cell(value: Any) -> Any:
    """A value for the page: numbers that it can show exactly, and texts."""
    if value is None or isinstance(value, bool):
        return value
    if (isinstance(value, int) and abs(value) < EXACT) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, datetime):
        text = value.isoformat(sep=" ")
    elif isinstance(value, bytes):
        text = value.decode("utf-8", "backslashreplace")
    elif isinstance(value, dict | list):
        text = json.dumps(for_json(value), ensure_ascii=False, default=str)
    else:
        text = str(value)
    return text if len(text) <= MOST_CHARACTERS else text[:MOST_CHARACTERS] + "…"


if __name__ == "__main__":
    main(*sys.argv[1:])
