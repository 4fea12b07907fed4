"""`memory_barrier()`: other processes see this thread's earlier reads and writes before its later ones.

Two processes that each write a word of shared memory and then read the other's word need this in between. Otherwise
both may read the old value, even on x86. Python has no fence, so this uses the system's:

    x86        Taking a lock runs an instruction with the prefix LOCK, which is a full barrier on this processor only.
               In C11, and on ARM, an earlier write and a later read may both move into the locked section, and swap.
    macOS      `OSMemoryBarrier`
    Windows    `FlushProcessWriteBuffers`
    Linux      C11's fence in GCC's libatomic, or else FUTEX_WAKE. Entering the kernel orders nothing by itself, but
               this call must order the caller's writes before it looks for waiters: see the barrier (B) in
               kernel/futex/waitwake.c. `membarrier` would skip its barrier in a process with one thread.
"""

import os
import sys
from _thread import RLock  # gevent replaces the other locks with Python code
from collections.abc import Callable
from functools import cache, partial
from typing import Final

from kafkalite.errors import UnsupportedError
from kafkalite.runtime import interrupts

_MEMORY_ORDER_SEQ_CST: Final = 5
_FUTEX_WAKE_PRIVATE: Final = 129
_FUTEX_CALLS: Final = {"aarch64": 98, "loongarch64": 98, "ppc64le": 221, "riscv64": 98, "s390x": 238, "x86_64": 202}
"""The number of the system call `futex` in a 64-bit process."""

if sys.platform == "win32":
    _MACHINE = "arm64" if "ARM" in sys.version else "x86_64"
else:
    _MACHINE = os.uname().machine


def _locked_instruction() -> None:
    # A new lock cannot be held by an interrupted call, or by a thread that a fork has left behind.
    RLock().acquire()


def _system_barrier() -> None:
    fence = _find_fence()
    fence()


@cache
def _find_fence() -> Callable[[], object]:
    """Return a function of the system that is a full barrier. With `PyDLL`, calling it does not release the GIL."""
    import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

    fence: Callable[[], object]
    if sys.platform == "win32":
        fence = ctypes.PyDLL("kernel32").FlushProcessWriteBuffers
    elif sys.platform == "darwin":
        fence = ctypes.PyDLL(None).OSMemoryBarrier
    else:
        try:
            fence = partial(ctypes.PyDLL("libatomic.so.1").atomic_thread_fence, _MEMORY_ORDER_SEQ_CST)
        except OSError, AttributeError:
            interrupts.reraise()
            fence = _futex_fence()
    return fence


def _futex_fence() -> Callable[[], object]:
    """Return a function that wakes a futex for which nobody waits. Raises `UnsupportedError`."""
    import ctypes  # noqa: PLC0415  (as above)

    is_64_bit = sys.maxsize > 1 << 32
    if is_64_bit and _MACHINE in _FUTEX_CALLS:
        number = ctypes.c_long(_FUTEX_CALLS[_MACHINE])
        futex = ctypes.pointer(ctypes.c_uint32())
        max_woken = 1
        wake = partial(ctypes.PyDLL(None).syscall, number, futex, _FUTEX_WAKE_PRIVATE, max_woken)
        if wake() == 0:
            return wake

    raise UnsupportedError(
        f"kafkalite has no memory barrier for this processor ({_MACHINE}) without libatomic: install that library "
        "(Debian, Ubuntu, Raspberry Pi OS: `sudo apt install libatomic1`; Alpine: `apk add libatomic`)"
    )


_IS_X86: Final = _MACHINE in ("x86_64", "i386", "i686")
memory_barrier: Callable[[], None] = _locked_instruction if _IS_X86 else _system_barrier
