"""Lists persistent queries, and runs each other query in its own process: `python -m kafkalite.console.query STORE`.

A query can then be stopped at any moment, and one that runs out of memory does not take down the console. Imports take
most of a second, so one process starts in advance and waits for a query on its standard input. It prints one JSON value
per line: an object with the columns, an array for each row, and an object with the outcome. A change to an updating
result is `{"key": …, "row": […]}`, where a null row removes the key. `{"kinds": […]}` precedes a row that shows whether
a column has numbers, times or labels. The process exits when its standard input closes, which also happens when the
console dies.

A statement first runs on a read-only connection. If it turns out to write, the outcome is `{"needs_confirmation":
true}`, and the page asks the user before it sends the statement again.
"""

import _thread
import asyncio
import contextlib
import json
import math
import os
import re
import sys
from asyncio.subprocess import Process
from collections.abc import AsyncGenerator, Mapping, Sequence
from datetime import date
from decimal import Decimal
from threading import Thread
from time import monotonic
from typing import Any, Final

import kafkalite
from kafkalite.api.query_result import change_of
from kafkalite.console.listing import FIRST_PAGE, Listing, Row
from kafkalite.errors import StorePermissionError, UnknownTopicError
from kafkalite.formats.row_text import as_text
from kafkalite.model import utc_time
from kafkalite.runtime.interpreter import helper_command

MAX_ROWS: Final = 1000
MAX_CHARACTERS: Final = 1000
"""The limit for one value."""
MAX_ERROR_CHARACTERS: Final = 5000
TIMEOUT_SECONDS: Final = 60.0
EXIT_SECONDS: Final = 0.5
"""How long a process may take to exit before it is killed."""
MAX_EXACT_INTEGER: Final = 2**53
"""JavaScript represents integers exactly up to this value."""
MAX_LINE_BYTES: Final = 1 << 26
CATALOG_TOPIC: Final = "_sql"
"""The topic of persistent queries. The module that defines its name needs the extra `sql`."""
NOT_CODE: Final = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.DOTALL)
WINDOW_CLAUSE: Final = re.compile(r"\bWINDOW\s+(TUMBLING|HOPPING)\s*\(", re.IGNORECASE)
WINDOW_COLUMN: Final = re.compile(r"\bwindow_?(start|end)\b", re.IGNORECASE)
READ_ONLY: Final = "the console is read-only: start it with --write to make changes"

Config = Mapping[str, str]
"""Connection settings. They may include a password, so they are passed on standard input and not as arguments."""


class PersistentQueries:
    """The operations on persistent queries."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store

    def queries(self, listing: Listing = FIRST_PAGE) -> Row:
        """List the persistent queries with their lag, counts and errors."""
        return listing.page_of(self._all(), "name")

    def drop_query(self, name: str, sql: str) -> None:
        """Drop a persistent query, if it still has the text that the user saw. Its target topic remains."""
        if any(query["name"] == name and query["sql"] != sql for query in self._all()):
            raise ValueError(f"query {name!r} was replaced in the meantime: cancel, and check it before you drop it")
        self._store.sql('DROP QUERY "{}"'.format(name.replace('"', '""')))

    def _all(self) -> list[Row]:
        try:
            self._store.topic(CATALOG_TOPIC, create=False)
        except UnknownTopicError:  # Without the topic there are no queries, and DuckDB need not be installed.
            return []
        result = self._store.sql("SHOW QUERIES")
        return [dict(zip(result.columns, row, strict=True)) for row in result]


class Queries:
    """Runs queries on a store. Use it from one event loop only."""

    def __init__(self, store: str, *, write: bool, config: Config | None = None) -> None:
        self._config = config
        self._arguments = [store, "write"] if write else [store]
        self._next: asyncio.Task[Process] | None = None
        self._children: list[Process] = []

    def prepare(self) -> None:
        """Start the process for the next query, unless it has been started."""
        if self._next is None:
            self._next = asyncio.create_task(self._start())

    async def _start(self) -> Process:
        pipe = asyncio.subprocess.PIPE
        child = await asyncio.create_subprocess_exec(
            *helper_command(__name__), *self._arguments, stdin=pipe, stdout=pipe, stderr=pipe, limit=MAX_LINE_BYTES
        )
        self._children = [*(other for other in self._children if other.returncode is None), child]
        return child

    async def _take(self) -> Process:
        """Return the prepared process if it is still alive, or else a new one."""
        prepared = self._next
        self._next = None
        child = await (prepared or self._start())
        if child.returncode is not None:
            child = await self._start()
        return child

    async def run(self, query: str, *, is_confirmed: bool = False) -> AsyncGenerator[str]:
        """Yield the lines that the process prints. Closing the iterator stops the process."""
        try:
            child = await self._take()
        except kafkalite.errors.UnsupportedError as error:
            yield json.dumps({"error": str(error)})
            return
        assert child.stdin is not None
        assert child.stdout is not None
        assert child.stderr is not None

        deadline: float | None = monotonic() + TIMEOUT_SECONDS
        try:
            child.stdin.write(json.dumps([query, self._config, is_confirmed]).encode() + b"\n")
            while True:
                timeout = None if deadline is None else deadline - monotonic()
                line = await asyncio.wait_for(child.stdout.readline(), timeout)
                if not line:
                    break
                yield line.decode().strip()
                if b'"is_endless": true' in line[:40]:  # A streaming query has no time limit.
                    deadline = None

            if await child.wait():
                stderr = (await child.stderr.read()).decode(errors="replace").strip().splitlines()
                reason = stderr[-1] if stderr else "it was killed, possibly because it ran out of memory"
                yield json.dumps({"error": f"the query failed: {reason}"})
        except TimeoutError:
            reason = f"timed out after {TIMEOUT_SECONDS:.0f} s: add a time range or a LIMIT, or use `kafkalite sql`"
            yield json.dumps({"error": reason})
        finally:
            await _stop(child)

    async def close(self) -> None:
        """Stop all processes, including those of canceled requests, before the event loop closes."""
        if self._next is not None:
            await asyncio.gather(self._next, return_exceptions=True)
            self._next = None
        await asyncio.gather(*map(_stop, self._children))


async def _stop(child: Process) -> None:
    """Stop a process by closing its input. Kill it if it does not exit in time."""
    if child.returncode is None:
        assert child.stdin is not None
        child.stdin.close()
        try:
            await asyncio.wait_for(child.wait(), EXIT_SECONDS)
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

    query, config, is_confirmed = json.loads(request)
    Thread(target=_interrupt_at_eof, args=(_detach_stdin(),), daemon=True).start()
    try:
        with kafkalite.connect(store, create=False, read_only=not (write and is_confirmed), config=config) as opened:
            result = opened.sql(query)
            code = NOT_CODE.sub(" ", query)
            is_windowed = result.is_endless and not is_confirmed and WINDOW_CLAUSE.search(code) is not None
            _print_rows(result, adds_window=is_windowed and not WINDOW_COLUMN.search(code))
    except kafkalite.KafkaliteError as error:
        if isinstance(error, StorePermissionError) and "read_only=True" in str(error):
            if write:
                _print({"needs_confirmation": True})
            else:
                _print({"error": READ_ONLY})
        else:
            _print({"error": _shortened(str(error), MAX_ERROR_CHARACTERS)})
    except KeyboardInterrupt:
        pass


def _detach_stdin() -> int:
    """Move standard input to another descriptor. On Windows, loading a library may wait for a pending read of it."""
    moved = os.dup(0)
    null_device = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null_device, 0)
    os.close(null_device)
    return moved


def _interrupt_at_eof(fd: int) -> None:
    os.read(fd, 1)
    _thread.interrupt_main()


def _print_rows(result: kafkalite.QueryResult, *, adds_window: bool) -> None:
    """Print a result. With `adds_window`, its rows differ only in their windows, so each starts with that."""
    extra = ["window_start"] if adds_window else []

    def print_columns(names: Sequence[str]) -> None:
        _print({"is_endless": result.is_endless, "columns": [*extra, *map(_cell, names)]})

    names = result.columns
    print_columns(names)
    kinds: list[str | None] = [None] * (len(extra) + len(names))
    is_truncated = False
    warning_count = 0
    for count, row in enumerate(result):
        if row.keys() != names:  # they were not known before this record
            names = row.keys()
            print_columns(names)
            kinds = [None] * (len(extra) + len(names))
        if count == MAX_ROWS and not result.is_endless:
            is_truncated = True
            break

        change = change_of(row)
        key = change.key
        values: Sequence[Any] = row
        if adds_window:
            window_start = _window_start(key) if key else key
            values = (window_start, *row)
        if None in kinds:
            known = [kind or _kind(value) for kind, value in zip(kinds, values, strict=True)]
            if known != kinds:
                kinds = known
                _print({"kinds": kinds})

        cells = None if change.deleted else [_cell(value) for value in values]
        if key is None:
            _print(cells)
        else:
            _print({"key": key.hex(), "row": cells})
        if result.is_endless and len(result.warnings) > warning_count:
            warning_count = len(result.warnings)
            _print({"warnings": result.warnings})
    _print({"is_truncated": is_truncated, "warnings": result.warnings})


def _window_start(key: bytes) -> date:
    group = json.loads(key)
    if isinstance(group, list):  # The start of the window is the last value of a group.
        return utc_time(group[-1])
    return utc_time(group)


def _kind(value: object) -> str | None:
    if value is None:
        return None
    if isinstance(value, int | float | Decimal) and not isinstance(value, bool):
        return "number"
    if isinstance(value, date):
        return "time"
    return "label"


def _print(value: object) -> None:
    sys.stdout.write(json.dumps(value) + "\n")
    sys.stdout.flush()


def _cell(value: Any) -> Any:
    """Convert a value for the page: a number if JavaScript can represent it exactly, or else text."""
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, int) and abs(value) < MAX_EXACT_INTEGER:
        return value
    if isinstance(value, float) and math.isfinite(value):
        return value
    return _shortened(as_text(value), MAX_CHARACTERS)


def _shortened(text: str, limit: int) -> str:
    if len(text) <= limit:
        return text
    return text[:limit] + "…"


if __name__ == "__main__":
    main(*sys.argv[1:])
