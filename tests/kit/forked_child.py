"""Work that may crash or hang, done in a forked child."""

import faulthandler
import os
import signal
import sys
from collections.abc import Callable
from struct import Struct
from typing import TYPE_CHECKING, Self

assert sys.platform != "win32" or not TYPE_CHECKING  # tests that use this module need "fork"

PATIENCE_S = 60
MAX_ANSWER_BYTES = 60_000
SIZE = Struct("<I")
"""The length that precedes each answer in the pipe."""
STDERR_FD = 2


def forked(work: Callable[[], str]) -> str:
    """Call `work` in a forked child. Return its result, "error: …" if it raises, or "signal N" if the child is killed.

    A child that takes longer than `PATIENCE_S` seconds is killed by SIGALRM. The caller must have no store open.
    """
    with ForkedChild(work) as child:
        return child()


class ForkedChild:
    """A callable that repeats `forked(work)`. A child that answers "right" is reused, and any other is replaced.

    This suits work that reads its cases from the disk. Forking a process as large as a test's costs more than opening
    a store.
    """

    def __init__(self, work: Callable[[], str]) -> None:
        self._work = work
        self._pid = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_child()

    def __call__(self) -> str:
        if not self._pid:
            self._start_child()
        self._requests.write(b"?")
        answer = self._read_answer()
        if answer == "right":
            return answer

        cause_of_death = self._stop_child()
        return cause_of_death or answer

    def _read_answer(self) -> str:
        """Return the child's next answer, or "" if it has died."""
        header = self._answers.read(SIZE.size)
        if len(header) != SIZE.size:
            return ""
        (size,) = SIZE.unpack(header)
        return self._answers.read(size).decode()

    def _start_child(self) -> None:
        request_reader, request_writer = os.pipe()
        answer_reader, answer_writer = os.pipe()
        self._pid = os.fork()
        if not self._pid:
            # With this descriptor open, the child would not notice when the parent closes the pipe.
            os.close(request_writer)
            _serve(self._work, request_reader, answer_writer)

        os.close(request_reader)
        os.close(answer_writer)
        self._requests = os.fdopen(request_writer, "wb", buffering=0)
        self._answers = os.fdopen(answer_reader, "rb")

    def _stop_child(self) -> str:
        """Make the child exit, and wait for it. Return "signal N" if a signal has killed it, or else ""."""
        if not self._pid:
            return ""
        self._requests.close()
        _, status = os.waitpid(self._pid, 0)
        self._answers.close()
        self._pid = 0

        if os.WIFSIGNALED(status):
            return f"signal {os.WTERMSIG(status)}"
        return ""


def _serve(work: Callable[[], str], request_reader: int, answer_writer: int) -> None:
    """In the child, answer each request by calling `work`. Standard error is discarded.

    This function never returns, because the child would continue as a second pytest.
    """
    try:
        faulthandler.disable()
        null_fd = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null_fd, STDERR_FD)

        while os.read(request_reader, 1):
            signal.alarm(PATIENCE_S)
            try:
                answer = work()
            except BaseException as error:
                answer = f"error: {type(error).__name__}: {error}"
            signal.alarm(0)

            data = answer.encode()[:MAX_ANSWER_BYTES]
            os.write(answer_writer, SIZE.pack(len(data)) + data)
    finally:
        os._exit(0)
