"""The job objects with which `process_tree` works on Windows. A process's children belong to its job."""

import ctypes
import sys
from ctypes import wintypes
from typing import Any, Final

_JOB_OBJECT_TERMINATE: Final = 0x8
_JOB_OBJECT_LIMIT_BREAKAWAY_OK: Final = 0x800
_EXTENDED_LIMIT_INFORMATION: Final = 9
_LIMITS_WORDS: Final = 36
"""The size of `JOBOBJECT_EXTENDED_LIMIT_INFORMATION` on 64-bit Windows, in words of 32 bits."""
_AT_LIMIT_FLAGS: Final = 4
_CURRENT_PROCESS: Final = wintypes.HANDLE(-1)
_TERMINATED: Final = 0x10000
"""The exit status that `multiprocessing` gives to a process that it kills."""

_kernel32: Any = None
if sys.platform == "win32":
    _kernel32 = ctypes.WinDLL("kernel32")
    _kernel32.CreateJobObjectW.restype = wintypes.HANDLE
    _kernel32.OpenJobObjectW.restype = wintypes.HANDLE


def enter(own_pid: int) -> None:
    """Put this process into a new job, if Windows allows that. The handle stays open, to preserve the job's name."""
    job = wintypes.HANDLE(_kernel32.CreateJobObjectW(None, _name(own_pid)))
    if not job:
        return

    # Without this flag, a program that asks to break away from the job would fail to start.
    limits = (ctypes.c_uint32 * _LIMITS_WORDS)()
    limits[_AT_LIMIT_FLAGS] = _JOB_OBJECT_LIMIT_BREAKAWAY_OK
    _kernel32.SetInformationJobObject(job, _EXTENDED_LIMIT_INFORMATION, limits, ctypes.sizeof(limits))

    if not _kernel32.AssignProcessToJobObject(job, _CURRENT_PROCESS):
        _kernel32.CloseHandle(job)


def terminate(pid: int) -> None:
    """Kill all processes of the job that a process has entered, if there is one."""
    job = wintypes.HANDLE(_kernel32.OpenJobObjectW(_JOB_OBJECT_TERMINATE, False, _name(pid)))
    if job:
        _kernel32.TerminateJobObject(job, _TERMINATED)
        _kernel32.CloseHandle(job)


def _name(pid: int) -> str:
    return f"kafkalite-process-tree-{pid}"
