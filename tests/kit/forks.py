"""Forked processes, for tests that need hundreds: a fork takes 3 ms, and starting an interpreter takes 150 ms.

The test's process is the parent and has no store open when it forks, so a child inherits nothing of the engine. Where
a fork itself is what is tested, or a process must share nothing, `tests.kit.procs` starts a new interpreter.

    child = fork(work, path, 3)          the fixture `fork` kills the children that still run when the test ends
    child.result()                       returns the result of `work`, or raises an error with its traceback
    child.kill()                         sends SIGKILL, and raises an error if the child has already exited

A `Board` is an array of integers that parent and children share. Each cell is written by one process, and survives
SIGKILL. A *fault point* is a named place where `disk` calls a hook, usually just before it changes the disk.
"""

import contextlib
import faulthandler
import gc
import mmap
import os
import pickle
import select
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.system import disk
from tests.kit import do_nothing

assert sys.platform != "win32" or not TYPE_CHECKING  # tests that use this module need "fork"

PATIENCE_S: Final = 60.0
"""A timeout that only a hang reaches, even on a slow machine."""
_CELL: Final = Struct("<q")
CELLS: Final = 512


class ChildFailedError(AssertionError):
    """A child raised an exception, or did not exit as the test expected."""


class Board:
    """Integers, initially 0, in memory that is shared with the processes that are forked later."""

    def __init__(self) -> None:
        self._map = mmap.mmap(-1, CELLS * _CELL.size)

    def __getitem__(self, cell: int) -> int:
        return int(_CELL.unpack_from(self._map, cell * _CELL.size)[0])

    def __setitem__(self, cell: int, number: int) -> None:
        _CELL.pack_into(self._map, cell * _CELL.size, number)


class Forked:
    """A child that runs `work(*arguments, **named)` and exits, without this process's exit hooks."""

    def __init__(self, work: Callable[..., object], *arguments: object, **named: object) -> None:
        self.status: int | None = None
        self._is_closed = False
        self._answer: tuple[bool, Any] | None = None
        """Either (True, the result of `work`) or (False, its traceback), once the child has sent it."""
        self._name = getattr(work, "__name__", str(work))
        self._answer_reader, answer_writer = os.pipe()
        self._trace_fd, trace_path = tempfile.mkstemp(prefix="kafkalite-trace-")
        Path(trace_path).unlink()

        # Ctrl-C is blocked until `_run_child` can catch it. Otherwise the child could unwind into pytest.
        original_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            self.pid = os.fork()
            if not self.pid:
                faulthandler.register(signal.SIGUSR1, file=self._trace_fd, all_threads=True)
                _run_child(answer_writer, partial(work, *arguments, **named), original_mask)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, original_mask)
        os.close(answer_writer)

    def is_running(self) -> bool:
        """Return whether the child has not exited. A stopped child counts as running."""
        return self.status is None and not self._exits_within(0)

    def wait(self, timeout: float = PATIENCE_S) -> int:
        """Wait for the child to exit, and return its status: 0, 1 after an exception, or negative for a signal."""
        if self.status is None and not self._exits_within(timeout):
            raise ChildFailedError(f"{self._name} in process {self.pid} did not end within {timeout:g} s{self.where()}")
        assert self.status is not None
        return self.status

    def result(self, timeout: float = PATIENCE_S) -> Any:
        """Return the result of `work`. Raises `ChildFailedError` if it raised, or if the child was killed."""
        # The answer is read first, because a child cannot exit while its answer does not fit into the pipe.
        self._receive_answer(timeout)
        status = self.wait(timeout)
        if self._answer is None:
            raise ChildFailedError(f"{self._name} in process {self.pid} ended with status {status}, without an answer")

        has_succeeded, answer = self._answer
        if not has_succeeded:
            raise ChildFailedError(f"{self._name} in process {self.pid} raised\n{answer}")
        return answer

    def kill(self) -> None:
        """Send SIGKILL, and wait for the exit. Raises `ChildFailedError` if the child had exited by itself."""
        self.signal(signal.SIGKILL)
        if self.wait() != -signal.SIGKILL:
            raise ChildFailedError(f"{self._name} ended before it was killed, with {self.result()!r}")

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, without waiting for its effect."""
        if self.status is None:
            os.kill(self.pid, number)

    def stop(self) -> None:
        """Send SIGSTOP, and wait until the child has stopped."""
        self.signal(signal.SIGSTOP)
        self.wait_stopped()

    def stop_outside_locks(self, store: Path) -> None:
        """Stop the child while it holds no lock that other processes need to open, read, write or flush the store.

        SIGSTOP can arrive within a commit, or inside LMDB's lock of the reader table, which has no timeout. So another
        process probes the locks. If the probe is blocked, the child is resumed, and stopped again after the probe.
        """
        for timeout_s in (1, 1, 2, 2, 5, 5, PATIENCE_S):
            self.stop()
            with contextlib.closing(Forked(_acquire_locks, store)) as probe:
                is_blocked = not probe._exits_within(timeout_s)
                if is_blocked:
                    self.resume()
                probe.result()
            if not is_blocked:
                return
        raise ChildFailedError(f"{self._name} held a lock of {store} each time it was stopped{self.where()}")

    def wait_stopped(self) -> None:
        """Wait until the child is stopped, whoever sends the signal. Raises `ChildFailedError` if it exits instead."""
        until(lambda: disk.process_state(self.pid) == "stopped" or not self.is_running(), f"{self._name} to stop")
        if not self.is_running():
            raise ChildFailedError(f"{self._name} ended instead of stopping, with {self.result()!r}")

    def resume(self) -> None:
        """Send SIGCONT."""
        self.signal(signal.SIGCONT)

    def close(self) -> None:
        """Kill the child if it still runs, and close its descriptors. A second call does nothing."""
        if self._is_closed:
            return
        self._is_closed = True
        self.signal(signal.SIGKILL)
        self.wait()
        os.close(self._answer_reader)
        os.close(self._trace_fd)

    def where(self) -> str:
        """Return the stacks of the child's threads, for the end of an error message. A stopped child reports none."""
        self.signal(signal.SIGUSR1)
        time.sleep(0.5)
        return "; it is at\n" + os.pread(self._trace_fd, 1 << 16, 0).decode()

    def _exits_within(self, timeout: float) -> bool:
        """Return whether the child exits in time, and set `status` if so."""
        deadline = time.monotonic() + timeout
        pause = 0.0002

        # This polls, because not every build of Python has `os.pidfd_open`.
        while True:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self.status = os.waitstatus_to_exitcode(status)
                return True
            if time.monotonic() >= deadline:
                return False
            time.sleep(pause)
            pause = min(2 * pause, 0.005)

    def _receive_answer(self, timeout: float) -> None:
        """Read the pipe until the child closes it, and set `_answer` if a complete answer has arrived."""
        if self._answer is not None:
            return

        poll = select.poll()
        poll.register(self._answer_reader, select.POLLIN)
        deadline = time.monotonic() + timeout
        data = b""
        while poll.poll(max(0.0, deadline - time.monotonic()) * 1000):
            part = os.read(self._answer_reader, 1 << 20)
            if not part:
                break
            data += part
        else:
            raise ChildFailedError(
                f"{self._name} in process {self.pid} did not answer within {timeout:g} s{self.where()}"
            )

        # A child that was killed leaves no answer, or only a part of one.
        with contextlib.suppress(EOFError, pickle.UnpicklingError):
            self._answer = pickle.loads(data)


def _acquire_locks(path: Path) -> None:
    """Acquire and release each lock that is needed to open, read, write and flush a store."""
    with kafkalite.connect(path, create=False) as store:
        store.topics()
        for lock in (engine_of(store).locks.write, engine_of(store).locks.flush):
            lock.holding(2 * PATIENCE_S, do_nothing)


def _run_child(answer_writer: int, work: Callable[[], object], original_mask: set[int | signal.Signals]) -> None:
    """Call `work`, send its outcome to the parent, and exit.

    This never returns or raises, no matter when a signal arrives, because the child would continue as a second pytest.
    """
    answer: tuple[bool, object] = (False, "it was interrupted while it ended")
    try:
        try:
            # A garbage collection would otherwise copy the memory of all that earlier tests left in the parent.
            gc.freeze()
            signal.pthread_sigmask(signal.SIG_SETMASK, original_mask)
            answer = (True, work())
        except BaseException:
            answer = (False, traceback.format_exc())

        with open(answer_writer, "wb") as pipe:
            pickle.dump(answer, pipe)
    finally:
        # Nothing may be called before `_exit`, because a signal handler could raise there.
        os._exit(0 if answer[0] else 1)


def results(children: Sequence[Forked], timeout: float = PATIENCE_S) -> list[Any]:
    """Return the result of each child. Raises as soon as one fails, because the others may be waiting for it."""

    def all_exited_or_any_failed() -> bool:
        return all(not child.is_running() for child in children) or any(child.status for child in children)

    until(all_exited_or_any_failed, f"{len(children)} children to end", timeout)

    failures_first = sorted(children, key=lambda child: not child.status)
    for child in failures_first:
        child.result(timeout)
    return [child.result(timeout) for child in children]


def until(condition: Callable[[], object], description: str, timeout: float = PATIENCE_S) -> None:
    """Poll until `condition()` is true. Raises `AssertionError` with the description after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {timeout:g} s for {description}")
        time.sleep(0.001)


def die_at(number: int, name_file: Path) -> Callable[[], int]:
    """Kill this process at its `number`-th fault point from now on, after writing that point's name to `name_file`.

    Returns a function that reports how many fault points the process has reached.
    """
    count = 0

    def hook(name: str) -> None:
        nonlocal count
        count += 1
        if count == number:
            name_file.write_text(name)
            os.kill(os.getpid(), signal.SIGKILL)

    disk.on_fault_point = hook
    return lambda: count


def signal_at(name: str, number: signal.Signals, *, after: Callable[[], object] = do_nothing) -> None:
    """Send this process a signal when it next reaches the fault point `name`. `after()` is called when it resumes."""

    def hook(fault_point: str) -> None:
        if fault_point == name:
            disk.on_fault_point = None
            os.kill(os.getpid(), number)
            after()

    disk.on_fault_point = hook
