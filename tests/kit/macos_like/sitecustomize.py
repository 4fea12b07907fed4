"""Run by every Python under `.ci/macos-like`: remove what Python lacks on macOS, and make kafkalite choose `darwin`.

`sys.platform` remains "linux", because the standard library and compiled packages depend on it.
"""

import importlib
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any, Final

LINUX_ONLY: Final = {
    "os": "copy_file_range eventfd fdatasync getrandom getxattr listxattr memfd_create pidfd_open pipe2 posix_fadvise "
    "posix_fallocate removexattr sched_getaffinity sched_setaffinity setns setresgid setresuid setxattr splice unshare "
    "waitid O_DIRECT O_NOATIME O_PATH O_TMPFILE",
    "fcntl": "F_GETPIPE_SZ F_SETPIPE_SZ F_OFD_GETLK F_OFD_SETLK F_OFD_SETLKW",
    "time": "CLOCK_BOOTTIME CLOCK_TAI pthread_getcpuclockid",
    "_socket": "AF_NETLINK MSG_MORE SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED TCP_CORK TCP_KEEPIDLE TCP_QUICKACK "
    "TCP_USER_TIMEOUT",
    "select": "epoll",
    "_signal": "pidfd_send_signal sigtimedwait sigwaitinfo",
    "resource": "prlimit",
    "mmap": "MAP_POPULATE MADV_DONTFORK MADV_HUGEPAGE",
}
PAGE: Final = 16384

Execute = Callable[[ModuleType], None]


def choose_darwin(execute: Execute, module: ModuleType) -> None:
    importlib.import_module("ctypes")  # not while `sys.platform` is changed
    real, sys.platform = sys.platform, "darwin"
    try:
        execute(module)
    finally:
        sys.platform = real


def choose_spawn(execute: Execute, module: ModuleType) -> None:
    execute(module)
    module._default_context._default_context = module._concrete_contexts["spawn"]


def avoid_dev_shm(execute: Execute, module: ModuleType) -> None:
    execute(module)
    module.Arena._dir_candidates = []


CHANGES: Final = {
    "kafkalite.system.platform": choose_darwin,
    "multiprocessing.context": choose_spawn,
    "multiprocessing.heap": avoid_dev_shm,
}


class Finder:
    """Changes how these modules are executed."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        change = CHANGES.get(name)
        spec: Any = change and PathFinder.find_spec(name, path)
        if change and spec:
            execute = spec.loader.exec_module
            spec.loader.exec_module = lambda module: change(execute, module)
        return spec if isinstance(spec, ModuleSpec) else None


class Finders(list[Any]):
    """Keeps `Finder` first, before the one with which pytest rewrites the assertions of plugins."""

    def insert(self, index: Any, finder: Any) -> None:
        super().insert(max(index, 1), finder)


for module_name, names in LINUX_ONLY.items():
    for lacking in names.split():
        vars(importlib.import_module(module_name)).pop(lacking, None)
vars(sys.modules["mmap"]).update(PAGESIZE=PAGE, ALLOCATIONGRANULARITY=PAGE)
sys.meta_path = Finders([Finder, *sys.meta_path])
