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
MAX_ACKNOWLEDGEMENTS = 60_000
SIZE = Struct("<I")


def forked(work: Callable[[], str]) -> str:
    """What `work` gives in a forked child, or "error: …" with what it raised; "signal N" when that killed the child.

    A child that takes longer than `PATIENCE_S` seconds ends with SIGALRM. The caller has no store open.
    """
    with ForkedChild(work) as child:
        return child()


class ForkedChild:
    """`forked`, again and again: the child that answered "right" does the work once more, any other is replaced.

    For work that sees its cases on the disk: forking a process as large as a test's costs more than opening a store.
    """

    def __init__(self, work: Callable[[], str]) -> None:
        self._work = work
        self._child = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._end()

    def __call__(self) -> str:
        if not self._child:
            self._begin()
        self._ask.write(b"?")
        head = self._answer.read(SIZE.size)
        said = self._answer.read(*SIZE.unpack(head)).decode() if len(head) == SIZE.size else ""
        return said if said == "right" else self._end() or said

    def _begin(self) -> None:
        asked, ask = os.pipe()
        answer, answered = os.pipe()
        self._child = os.fork()
        if not self._child:
            os.close(ask)
            _serve(self._work, asked, answered)
        os.close(asked)
        os.close(answered)
        self._ask, self._answer = os.fdopen(ask, "wb", buffering=0), os.fdopen(answer, "rb")

    def _end(self) -> str:
        """Let the child go; "signal N" when one has killed it."""
        if not self._child:
            return ""
        self._ask.close()
        _, status = os.waitpid(self._child, 0)
        self._answer.close()
        self._child = 0
        return f"signal {os.WTERMSIG(status)}" if os.WIFSIGNALED(status) else ""


def _serve(work: Callable[[], str], asked: int, answered: int) -> None:
    """In the child: no word to the terminal, no way back into pytest."""
    try:
        faulthandler.disable()
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, 2)
        while os.read(asked, 1):
            signal.alarm(PATIENCE_S)
            try:
                said = work()
            except BaseException as error:
                said = f"error: {type(error).__name__}: {error}"
            signal.alarm(0)
            data = said.encode()[:MAX_ACKNOWLEDGEMENTS]
            os.write(answered, SIZE.pack(len(data)) + data)
    finally:
        os._exit(0)
