"""How to start another Python process, although `sys.executable` may not be Python, and modules may not be files.

    the program runs in                   a helper is started with
    Python, also from a zip file          that interpreter, and the same `sys.path`
    an embedding host, such as uWSGI      the interpreter of its environment
    a PyInstaller build                   the executable; `start_frozen` runs the helper instead of the application

Anything else raises `UnsupportedError`, because starting an unknown executable could start the application again.
"""

import os
import re
import runpy
import sys
from multiprocessing import spawn
from pathlib import Path
from typing import Any, Final

from kafkalite.errors import UnsupportedError

HELPERS: Final = {
    "kafkalite.console.query",
    "kafkalite.formats.protobuf.protoc",
    "kafkalite.storage.repair.check",
    "kafkalite.system.reaper",
}
"""The modules that run as scripts. A frozen program's arguments can select no other."""
_FLAG: Final = "--kafkalite-helper"
_PYTHON: Final = r"(?i)(platform-)?(python|pypy)([\d.][\w.-]*|w?(_d)?(\.exe)?)"
"""Matches the file name of an interpreter, such as `python3.13t` or `pythonw.exe`."""
_LAUNCHER: Final = (
    "import sys; from importlib.machinery import PathFinder; sys.path[:] = {path!a}; "
    "exec(PathFinder.find_spec({name!a}, {package!a}).loader.get_code({name!a}))"
)
"""The code that runs a helper. Unlike `-m`, it imports no parent package, so a small helper starts quickly."""
_diverted: Final[set[str]] = set()
"""The kinds of child process in which this frozen program skips its application: "helpers" and "workers".

It is empty unless the program is a PyInstaller build.
"""


def helper_command(name: str, *options: str) -> list[str]:
    """Return the command that runs one of `HELPERS`, with these options of Python. Raises `UnsupportedError`."""
    assert name in HELPERS
    if "helpers" in _diverted:
        return [sys.executable, _FLAG, name]

    package_name, _, _ = name.rpartition(".")
    package_path = list(sys.modules[package_name].__path__)
    search_path = [str(entry) for entry in sys.path if entry]
    kafkalite_parent = Path(__file__).parents[2]
    search_path.append(str(kafkalite_parent))

    launcher = _LAUNCHER.format(path=search_path, name=name, package=package_path)
    # `-P` keeps the working directory out of the path from which the launcher imports.
    return [_find_python(), *options, "-P", "-c", launcher]


def prepare_workers() -> None:
    """Make sure that `multiprocessing` starts workers, and not the application. Raises `UnsupportedError`.

    Normally, that means giving it a real interpreter. A PyInstaller build has none, so a worker runs the application's
    executable, and only the application's call of `freeze_support` turns that process into a worker.
    """
    if not _diverted:
        spawn.set_executable(_find_python())
    elif "workers" not in _diverted:
        raise UnsupportedError(
            "each worker would start this frozen application again: call multiprocessing.freeze_support() first under "
            '`if __name__ == "__main__":`'
        )


def start_frozen() -> None:
    """Run before the application in a PyInstaller build. In a helper's process, run the helper and exit."""
    _diverted.add("helpers")
    is_helper = len(sys.argv) > 2 and sys.argv[1] == _FLAG and sys.argv[2] in HELPERS
    if is_helper:
        # Drop the executable and the flag, so that the helper's name takes the place of a script's.
        del sys.argv[:2]
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
        sys.exit()

    def is_forking(argv: Any, original: Any = spawn.is_forking) -> Any:
        _diverted.add("workers")
        return original(argv)

    # A call of `is_forking` is the only sign that the application has called `multiprocessing.freeze_support`.
    spawn.is_forking = is_forking


def _find_python() -> str:
    """Return the path of a Python interpreter for this environment. Raises `UnsupportedError`."""
    if getattr(sys, "frozen", False):
        raise UnsupportedError(
            "this frozen program cannot start kafkalite's processes: build it with PyInstaller, in an environment "
            "where kafkalite is installed"
        )

    major, minor = sys.version_info[:2]
    relative_paths = (f"bin/python{major}.{minor}", "Scripts/python.exe", "python.exe")
    configured_executable = os.fsdecode(spawn.get_executable() or "")
    candidates = [Path(configured_executable)]
    for prefix in (sys.exec_prefix, sys.base_exec_prefix):
        candidates.extend(Path(prefix, relative_path) for relative_path in relative_paths)

    for candidate in candidates:
        if re.fullmatch(_PYTHON, candidate.name) and candidate.is_file():
            return str(candidate)
    raise UnsupportedError(
        f"sys.executable={sys.executable!r} is not Python, and {sys.exec_prefix} has no interpreter: pass the path of "
        "one to multiprocessing.set_executable()"
    )
