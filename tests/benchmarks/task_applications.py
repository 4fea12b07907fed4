"""Runs an application with tasks, and its workers. Unlike those of `queues`, it imports nothing of the benchmarks."""

import contextlib
import os
import runpy
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.benchmarks.measuring import PROJECT
from tests.benchmarks.peers import PATIENCE_S

# huey imports redis if that is installed, which it would not be for a user of SQLite.
HUEY_WITHOUT_REDIS: Final = """
import runpy, sys
sys.modules["redis"] = None
runpy.run_module("huey.bin.huey_consumer", run_name="__main__")
"""


class Application(NamedTuple):
    source: str
    """The module `app`. It defines `close`, and around a task functions such as `enqueue` and `get_result`."""
    command: tuple[str, ...]
    """The arguments of `python` that run the command line."""
    worker_arguments: str


@contextlib.contextmanager
def loaded(application: Application, directory: Path) -> Iterator[dict[str, Any]]:
    """Write the application's module, run it in this process, and yield its names."""
    path = directory / "app.py"
    path.write_text(application.source)
    names = runpy.run_path(str(path), run_name="app")
    try:
        yield names
    finally:
        names["close"]()


def start(application: Application, directory: Path, arguments: str) -> subprocess.Popen[bytes]:
    """Start the application's command line. Its output goes to the file `log`."""
    environment = os.environ | {"PYTHONPATH": str(PROJECT)}
    # An installed package has bytecode, so its commands do not compile their modules each time.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)

    command = [sys.executable, *application.command, *arguments.split()]
    with (directory / "log").open("wb") as log:
        return subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log, start_new_session=True)


@contextlib.contextmanager
def workers(application: Application, directory: Path) -> Iterator[None]:
    """Run the application's workers. They may still be starting when the block begins."""
    with start(application, directory, application.worker_arguments) as pool:
        try:
            yield
        finally:
            pool.send_signal(signal.SIGINT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                pool.wait(PATIENCE_S)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pool.pid, signal.SIGKILL)
