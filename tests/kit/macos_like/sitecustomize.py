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
PAGE_SIZE: Final = 16384

Execute = Callable[[ModuleType], None]


def choose_darwin(execute: Execute, module: ModuleType) -> None:
    """Execute a module while `sys.platform` says "darwin"."""
    # The module needs ctypes, which must see the real platform when it is first imported.
    importlib.import_module("ctypes")

    real_platform = sys.platform
    sys.platform = "darwin"
    try:
        execute(module)
    finally:
        sys.platform = real_platform


def choose_spawn(execute: Execute, module: ModuleType) -> None:
    """Make "spawn" the default start method of `multiprocessing`, as it is on macOS."""
    execute(module)
    module._default_context._default_context = module._concrete_contexts["spawn"]


def avoid_dev_shm(execute: Execute, module: ModuleType) -> None:
    """Keep the shared memory of `multiprocessing` out of /dev/shm, which macOS does not have."""
    execute(module)
    module.Arena._dir_candidates = []


CHANGES: Final = {
    "kafkalite.system.platform": choose_darwin,
    "multiprocessing.context": choose_spawn,
    "multiprocessing.heap": avoid_dev_shm,
}


class Finder:
    """An import hook that executes each module in `CHANGES` through its function there."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        change = CHANGES.get(name)
        if change is None:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None:
            return None

        loader: Any = spec.loader
        execute = loader.exec_module
        loader.exec_module = lambda module: change(execute, module)
        return spec


class Finders(list[Any]):
    """A `sys.meta_path` that keeps `Finder` first, even before pytest's hook for the assertions of plugins."""

    def insert(self, index: Any, finder: Any) -> None:
        super().insert(max(index, 1), finder)


for module_name, names in LINUX_ONLY.items():
    namespace = vars(importlib.import_module(module_name))
    for linux_name in names.split():
        namespace.pop(linux_name, None)

# Without `sched_getaffinity`, `process_cpu_count` is another name of `cpu_count`.
vars(sys.modules["os"]).update(process_cpu_count=sys.modules["os"].cpu_count)
vars(sys.modules["mmap"]).update(PAGESIZE=PAGE_SIZE, ALLOCATIONGRANULARITY=PAGE_SIZE)
sys.meta_path = Finders([Finder, *sys.meta_path])
