"""Describes where a handler hangs, in the format of a traceback. The text is "" if that is unknown."""

import asyncio
import faulthandler
import gc
import itertools
import multiprocessing
import os
import re
import signal
import sys
import threading
import time
import traceback
from collections.abc import Iterable, Iterator
from pathlib import Path
from traceback import FrameSummary
from types import FrameType
from typing import Any, Final

from kafkalite.runtime import interrupts
from kafkalite.system import descriptors

HEADER: Final = "Stack (most recent call last):\n"
MAX_BYTES: Final = 6000
MAX_FRAME_CHARACTERS: Final = 1000
DUMP_SECONDS: Final = 0.3
"""How long the supervisor waits for a dump."""
QUIET_SECONDS: Final = 0.05
"""A dump has no end marker, so a pause of this length ends it."""

_PIPE_BYTES: Final = 1 << 16
_LIBRARY: Final = Path(threading.Thread.run.__code__.co_filename).parent
_PACKAGE: Final = Path(interrupts.reraise.__code__.co_filename).parents[1]
_MACHINERY: Final = (
    *(_LIBRARY / name for name in ("threading.py", "multiprocessing", "asyncio", "concurrent", "contextlib.py")),
    _PACKAGE / "workers",
    _PACKAGE / "tasks",
)
"""The code that calls handlers. These paths come from code objects, because `__file__` differs in a frozen program."""
_AWAIT_ATTRIBUTES: Final = {"cr_frame": "cr_await", "ag_frame": "ag_await", "gi_frame": "gi_yieldfrom"}
"""Where coroutines, async generators and generators have their frame, and what they wait for."""
_AWAIT_WRAPPERS: Final = {"async_generator_asend", "async_generator_athrow", "anext_awaitable", "coroutine_wrapper"}


def of_thread(thread_id: int) -> str:
    """Return the stack of a thread of this process, given its `threading.get_ident()`."""
    innermost_frame = sys._current_frames().get(thread_id)
    if innermost_frame is None:
        return ""
    frames = [_summarize(frame) for frame, _ in traceback.walk_stack(innermost_frame)]
    return _format(reversed(frames))


def of_task(task: asyncio.Task[Any]) -> str:
    """Return the awaits of a suspended task, continuing into a task that it waits for. Any thread may call this."""
    frames: list[FrameType] = []
    visited_tasks = set()
    next_task: asyncio.Task[Any] | None = task
    while next_task is not None and next_task not in visited_tasks:
        visited_tasks.add(next_task)
        frames.extend(_await_chain(next_task.get_coro()))
        if not frames:
            break
        next_task = _awaited_task(next_task, frames[-1])
    return _format(map(_summarize, frames))


def _await_chain(awaitable: Any) -> Iterator[FrameType]:
    """Yield the frame of a coroutine or generator, then that of what it awaits, and so on."""
    while True:
        while type(awaitable).__name__ in _AWAIT_WRAPPERS:
            # Only the garbage collector reveals what these objects wrap.
            awaitable = gc.get_referents(awaitable)[0]

        for frame_attribute, await_attribute in _AWAIT_ATTRIBUTES.items():
            if frame := getattr(awaitable, frame_attribute, None):
                yield frame
                awaitable = getattr(awaitable, await_attribute, None)
                break
        else:
            return


def _awaited_task(task: asyncio.Task[Any], innermost_frame: FrameType) -> asyncio.Task[Any] | None:
    """Return one unfinished task that this one waits for. asyncio has no public way to find it."""
    waiter = getattr(task, "_fut_waiter", None)
    candidates = [waiter, *getattr(waiter, "_children", ())]  # `gather` has children.
    if innermost_frame.f_globals.get("__name__") in ("asyncio.tasks", "asyncio.taskgroups"):
        variables = innermost_frame.f_locals
        candidates.append(variables.get("fut"))  # `wait_for`
        candidates.extend(variables.get("fs", ()))  # `wait`
        candidates.extend(getattr(variables.get("self"), "_tasks", ()))  # `TaskGroup`

    for candidate in candidates:
        if isinstance(candidate, asyncio.Task) and not candidate.done():
            return candidate
    return None


class StackDumps:
    """Reads the stacks of a worker that cannot answer, because its handler holds the GIL. Windows cannot do that.

    The supervisor passes this object to the worker, as an argument of its process. On SIGURG, which is ignored by
    default, `faulthandler` writes the stacks of the newest 100 threads to a pipe. It reads them without a lock, which
    can crash a process whose threads are running Python code. So ask the worker itself first.
    """

    def __init__(self) -> None:
        descriptors.fill_standard()
        self._reader, self._writer = multiprocessing.Pipe(duplex=False)

    def __getstate__(self) -> dict[str, object]:
        return {"_writer": self._writer}

    def enable(self) -> None:
        """In the worker: answer the supervisor's requests from now on."""
        if sys.platform != "win32":
            # The duplicate outlives this object, and the programs that a handler starts do not inherit it.
            descriptors.fill_standard()
            with self._writer:
                fd = os.dup(self._writer.fileno())
            os.set_blocking(fd, False)  # A full pipe must not block the worker.
            faulthandler.register(signal.SIGURG, fd, all_threads=True, chain=True)

    def of_thread(self, pid: int, thread_id: int) -> str:
        """In the supervisor: return the stack of a worker's thread, given its `threading.get_ident()`."""
        frames: list[FrameSummary] = []
        if sys.platform != "win32":
            with interrupts.suppress(OSError):  # The worker may be gone.
                while self._read(0):
                    pass  # Discard a dump that came too late, or that someone else caused.
                os.kill(pid, signal.SIGURG)
                frames = self._receive_frames(thread_id)
        return _format(frames)

    def close(self) -> None:
        """In the supervisor: close the pipe."""
        self._reader.close()
        self._writer.close()

    def _receive_frames(self, thread_id: int) -> list[FrameSummary]:
        """Read a dump until it pauses and has this thread, or for `DUMP_SECONDS`. Return the thread's frames."""
        deadline = time.monotonic() + DUMP_SECONDS
        dump = ""
        while (seconds_left := deadline - time.monotonic()) > 0:
            text = self._read(min(QUIET_SECONDS, seconds_left))
            dump += text
            if not text and dump.endswith("\n") and _parse_dump(dump, thread_id):
                break
        return _parse_dump(dump, thread_id)

    def _read(self, timeout: float) -> str:
        if not self._reader.poll(timeout):
            return ""
        return os.read(self._reader.fileno(), _PIPE_BYTES).decode("ascii", "replace")


def _parse_dump(dump: str, thread_id: int) -> list[FrameSummary]:
    """Return a thread's frames, outermost first. A dump has a paragraph like this for each thread.

    Thread 0x00007f3a5c1fe6c0 (most recent call first):
      File "/app/shop.py", line 12 in convert
    """
    paragraph = re.search(rf"(?:Thread|Current thread) 0x0*{thread_id:x} .*\n((?:  .*\n)*)", dump)
    if paragraph is None:
        return []

    frames = []
    for path, line_number, name in re.findall(r'  File "(.*)", line (\d+) in (.*)', _unescape(paragraph[1])):
        frames.append(FrameSummary(path, int(line_number), name, lookup_line=False))
    return frames[::-1]


def _unescape(text: str) -> str:
    """Restore the characters outside ASCII, which `faulthandler` writes as escape sequences."""
    escape = r"\\(x[0-9a-f]{2}|u[0-9a-f]{4}|U000[0-9a-f]{5})"
    return re.sub(escape, lambda match: chr(int(match[1][1:], 16)), text)


def _summarize(frame: FrameType) -> FrameSummary:
    return FrameSummary(frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name, lookup_line=False)


def _is_machinery(frame: FrameSummary) -> bool:
    is_spawn_command = frame.filename == "<string>" and frame.name == "<module>"
    return is_spawn_command or any(map(Path(frame.filename).is_relative_to, _MACHINERY))


def _format(frames: Iterable[FrameSummary]) -> str:
    """Format frames, outermost first, omitting those that lead to the handler and those that exceed `MAX_BYTES`."""
    handler_frames = list(itertools.dropwhile(_is_machinery, frames))
    entries = traceback.format_list(handler_frames)
    if not entries:
        return ""

    text = b""
    for entry in reversed(entries):
        # A file name may contain surrogates, which could not be stored.
        encoded_entry = entry[:MAX_FRAME_CHARACTERS].rstrip().encode(errors="backslashreplace") + b"\n"
        if len(text) + len(encoded_entry) > MAX_BYTES:
            text = b"  ...\n" + text
            break
        text = encoded_entry + text
    return HEADER + text.decode()
